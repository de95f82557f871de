"""Take a living HSM back to a backup of its own, and find the one from before a restore.

The run did not create this HSM, so no tag says that it may be changed: a person does, who has seen
what the HSM would lose. What it holds is backed up first.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    DiscoverySpec,
    FactSpec,
    Kept,
    PastRun,
    ProbeResult,
    StepContext,
    Undecidable,
    Verified,
)
from drengine.actions.backups.backup import (
    BACKUP,
    CHECK_RESTORE,
    RESTORE,
    BackUpHsm,
    CheckRestore,
    OfOneHsm,
    RestoreHsm,
    folders_if_listed,
)
from drengine.actions.discovery import LATEST, NAME_THE_FOLDER, discover_backup
from drengine.actions.hsm.failback import key_versions
from drengine.actions.key_use.key_users import gap_task
from drengine.actions.key_use.losing import users_of_lost
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.storage import (
    RESTORE_RIGHTS,
    az_options,
    only_hsm_reaches,
    storage_of,
    writable,
)
from drengine.actions.lookup.target import key_parts, living_tag, refuse_if_superseded, was_sent
from drengine.errors import AzureError, GuardError, InputError, NotAuthorized
from drengine.model.backup_folders import folder_prefix, folder_time_ms, is_folder_of
from drengine.model.canonical import JsonObject, digest
from drengine.model.catalogue import Irreversible, Needs, Parameter
from drengine.model.cloud import HsmResource, KeyVersion, Operation, OperationState, find_named
from drengine.model.findings import block, ok
from drengine.model.gather import each
from drengine.model.run import WORK_LEFT
from drengine.model.times import instant_ms, utc_seconds, utc_text

_AT_ONCE: Final = 24
_RESTORES: Final = ("hsm.restore", "living.restore")
_NAMED: Final = 20
"""So many keys are named in the work that is left; the approved facts have them all."""


def _own(ctx: StepContext) -> StepContext:
    """Return the context in which the HSM's backups are those of the HSM itself."""
    return replace(ctx, inputs={**ctx.inputs, "source_hsm": ctx.target.name})


async def living_hsm(ctx: StepContext) -> HsmResource:
    """Return the HSM that the inputs name.

    Raises:
        GuardError: there is none of that name.
    """
    hsm = find_named(await ctx.cloud.hsms.all(), ctx.target.name)
    if hsm is None:
        text = f"{ctx.target.name} is in no subscription that you can read"
        raise GuardError(f"{text}; nothing was sent", hint="Was it deleted? drengine recover")
    return hsm


async def discover_own_or_other(ctx: StepContext) -> dict[str, Any]:
    """Resolve a backup: one from before a restore where the runbook asks for that."""
    asks = {"restored_at", "restored_by"} & ctx.values.keys()
    return await (discover_earlier if asks else discover_backup)(ctx)


async def discover_earlier(ctx: StepContext) -> dict[str, Any]:
    """Find the backup of an HSM that was taken before a restore into it.

    The journal of the run that restored names it. Without one it is the newest that is older than
    the restore.

    Raises:
        InputError: it is not known when the restore was, or there is no backup from before it.
    """
    hsm, run = str(ctx.values["source_hsm"]), str(ctx.values.get("restored_by") or "")
    by_run = _of_run(ctx.past_run(run), hsm) if run else {}
    restored_ms = by_run.get("restored_ms") or instant_ms(ctx.values.get("restored_at"))
    if restored_ms is None:
        raise InputError(
            f"looking for the backup of {hsm} before the restore: it is not known when that was",
            hint="Give its time, --input incident_at=2026-11-22T03:00:00Z, or the run of drengine"
            " that restored, --input restored_by=RUN",
        )
    given = {name: ctx.values.get(name) for name in ("container_url", "storage_sas")}
    ctx = replace(ctx, inputs={**ctx.inputs, **given})
    folder = str(ctx.values.get("folder") or LATEST)
    try:
        folders = await ctx.cloud.storage.list_folders(await storage_of(ctx), folder_prefix(hsm))
    except AzureError as error:
        if not await only_hsm_reaches(ctx, error):
            raise
        if folder == LATEST and not by_run:
            error.hint = NAME_THE_FOLDER
            raise
        folders = ()
    older = [one for one in folders if is_folder_of(hsm, one) and _time_ms(one) < restored_ms]
    if folder == LATEST:
        folder = by_run.get("folder") or max(older, key=_time_ms, default="")
    if not folder:
        raise InputError(
            f"{given['container_url']} has no backup of {hsm} from before"
            f" {utc_seconds(restored_ms)}; nothing was sent",
            hint="Look in other containers. Its backups: " + (", ".join(folders[-5:]) or "none"),
        )
    facts = await discover_backup(replace(ctx, values={**ctx.values, "folder": folder}))
    newer = sorted(one for one in older if _time_ms(one) > _time_ms(folder))
    found = {
        "restored_at": utc_text(restored_ms),
        "keys_before": by_run.get("keys"),
        "newer": newer,
    }
    return {
        **facts,
        **found,
        "found_by": f"the journal of run {run}" if by_run else "the time of the restore",
    }


def _time_ms(folder: str) -> int:
    return folder_time_ms(folder) or 0


def _of_run(past: PastRun, hsm: str) -> dict[str, Any]:
    """Return the backup that a run took before its restore, and how many keys there were.

    Raises:
        InputError: it restored nothing, or into another HSM.
    """
    steps = [past.by_action[name] for name in _RESTORES if name in past.by_action]
    restore = next((step for step in steps if was_sent(step)), None)
    if restore is None or restore.intent_at_ms is None:
        raise InputError(
            f"run {past.state.run} has sent no restore; nothing was sent",
            hint="Name the run that restored, or the time of the restore: --input incident_at=TIME",
        )
    sent_ms = restore.intent_at_ms
    folders = [str(step.outputs.get("folder") or "") for step in past.state.steps.values()]
    taken = [one for one in folders if 0 < _time_ms(one) < sent_ms]
    own = [one for one in taken if is_folder_of(hsm, one)]
    if not own:
        others = f"; it has the backup {taken[-1]}" if taken else ""
        raise InputError(
            f"run {past.state.run} took no backup of {hsm} before its restore{others}",
            hint="Check the name of the HSM and the run; nothing was sent.",
        )
    return {
        "folder": max(own, key=_time_ms),
        "restored_ms": sent_ms,
        "keys": restore.before.get("keys"),
    }


async def observe_earlier(ctx: StepContext) -> dict[str, Any]:
    """What the HSM holds now, and what it would lose and get back by the earlier backup.

    A backup cannot be read. What is known of it: no key in it is younger, and the inventory names
    those that there were.
    """
    trace = await find_hsm(ctx, ctx.target.name)
    live, deleted = trace.live, trace.deleted
    planned: Mapping[str, Any] = ctx.plan.get("backup") or {}
    facts: dict[str, Any] = {
        "name": ctx.target.name,
        "exists": live is not None,
        "activation": live.activation_status if live else "",
        "regions": list(live.regions) if live else [],
        "soft_deleted": deleted is not None,
        "found_by": planned.get("found_by", ""),
        "restored_at": planned.get("restored_at", ""),
    }
    if trace.why_unknown:
        return facts | {"unknown": trace.why_unknown}
    if live is None or live.activation_status != "Active":
        return facts
    try:
        return facts | await _compared(ctx)
    except AzureError as error:
        if error.transient:
            raise
        return facts | {"unread": error.message}


@dataclass(frozen=True, slots=True)
class _Difference:
    """The key versions that an HSM has now, and those of its earlier backup.

    Attributes:
        then: what is known to be in the backup; `is_known`: whether that is all of it.
    """

    now: Mapping[tuple[str, str], KeyVersion]
    then: set[tuple[str, str]]
    is_known: bool
    lost: set[tuple[str, str]]

    @property
    def partly_lost(self) -> set[str]:
        """The keys that lose some versions and keep others."""
        staying = {name for name, _ in self.then | (self.now.keys() - self.lost)}
        return {name for name, _ in self.lost} & staying


async def _difference(ctx: StepContext) -> _Difference:
    planned = ctx.plan.get("backup") or {}
    now = await key_versions(ctx.cloud.hsm(ctx.target.uri), at_once=_AT_ONCE)
    taken = int(planned.get("taken_at_ms") or 0) // 1000
    keys = inventory_if_any(ctx).get("keys")
    if planned.get("keys_before") == 0:  # by the journal of the run that restored: it was empty
        keys = []
    known = {(str(key["name"]), str(key["version"])): key.get("created") or 0 for key in keys or ()}
    then = {place for place, created in known.items() if created <= taken}
    lost = {
        place
        for place, key in now.items()
        if (key.created or 0) > taken or (keys is not None and place not in then)
    }
    return _Difference(now, then, keys is not None, lost)


async def _compared(ctx: StepContext) -> dict[str, Any]:
    found = await _difference(ctx)
    used = await _protectors(ctx, {place: key.created or 0 for place, key in found.now.items()})
    return {
        "keys_before_restore": (ctx.plan.get("backup") or {}).get("keys_before"),
        "keys_now": len(found.now),
        "keys_then": len(found.then) if found.is_known else None,
        "would_be_lost": _shown(found.lost),
        "would_come_back": _shown(found.then - found.now.keys()),
        "lost_protectors": sorted(uri for uri, place in used.items() if place in found.lost),
        "unsure_protectors": []
        if found.is_known
        else sorted(uri for uri, place in used.items() if place not in found.lost),
    }


async def observe_earlier_users(ctx: StepContext) -> dict[str, Any]:
    """What uses the key versions that the earlier backup lacks, and the gaps in that answer."""
    if not (await observe_earlier(ctx)).get("would_be_lost"):
        return {"users": [], "gaps": [], "partly_lost": []}
    found = await _difference(ctx)
    users = await users_of_lost(ctx, ctx.target, found.now, found.lost)
    return {**users, "partly_lost": sorted(found.partly_lost)}


def _shown(places: set[tuple[str, str]]) -> list[str]:
    return sorted("/".join(place) for place in places)


async def _protectors(
    ctx: StepContext, there: Mapping[tuple[str, str], int]
) -> dict[str, tuple[str, str]]:
    """Return which keys of the HSM protect databases now, each with its name and version there.

    SQL has them in the letter case in which they were typed, and may have no version.
    """
    members = [one for group in ctx.plan.get("groups") or () for one in group["members"]]
    uris = await each(partial(_protector, ctx), members)
    places: dict[tuple[str, str], tuple[str, str]] = {}
    for name, version in sorted(there, key=lambda place: there[place]):
        places[name.lower(), version.lower()] = places[name.lower(), ""] = name, version
    found = {}
    for uri in filter(ctx.target.holds, uris):
        name, version = key_parts(uri)
        if place := places.get((name.lower(), version.lower())):
            found[uri] = place
    return found


async def _protector(ctx: StepContext, member: Mapping[str, Any]) -> str:
    """Return the key that protects an instance now; that of the plan if it cannot be read."""
    try:
        return (await ctx.cloud.sql.protector(str(member["id"]))).uri
    except AzureError as error:
        if error.transient:
            raise
        return str((member.get("protector") or {}).get("uri") or "")


class OfLivingHsm(OfOneHsm):
    """An action on an HSM that lived before the run."""

    async def hsm(self, ctx: StepContext) -> HsmResource:
        """Return the HSM that the inputs name, if it is this host's turn."""
        hsm = await living_hsm(ctx)
        refuse_if_superseded(hsm, ctx.holder, living_tag(ctx.root))
        return hsm


class BackUpLiving(OfLivingHsm, BackUpHsm):
    """Back up what the HSM holds before it is replaced."""

    async def before(self, ctx: StepContext) -> JsonObject:
        """Note its newest backup: after a lost answer only a newer one can be this run's."""
        folders = await folders_if_listed(ctx, 0)
        return {} if folders is None else {"newest_folder": ["", *folders][-1]}


class CheckLiving(OfLivingHsm, CheckRestore):
    """Let the service check the earlier backup against the HSM that it is of."""

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """PUT the check, where the HSM has one."""
        return await super().start(_own(ctx))


class RestoreLiving(OfLivingHsm, RestoreHsm):
    """Restore an earlier backup of the HSM into itself."""

    async def before(self, ctx: StepContext) -> JsonObject:
        """Note the keys that are there, and name those that go."""
        seen = await observe_earlier(ctx)
        try:
            names = await ctx.cloud.hsm((await self.hsm(ctx)).uri).key_names()
        except NotAuthorized:  # the restore that went wrong may have taken the role away
            return {}
        lost = {one.partition("/")[0] for one in seen.get("would_be_lost") or ()}
        partly = (await _difference(ctx)).partly_lost if lost else set()
        return {
            "keys": len(names),
            "names": digest(sorted(names)),
            "lost": sorted(lost - partly)[:_NAMED],
            "partly_lost": sorted(partly)[:_NAMED],
            # The restore replaces the role assignments, so a later search can't find these gaps.
            "gaps": (await observe_earlier_users(ctx))["gaps"][:_NAMED],
        }

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Look as for any restore; one that failed, and changed no key, may be sent again."""
        found = await super().probe(_own(ctx))
        if not isinstance(found, Undecidable) or "names" not in ctx.before:
            return found
        try:
            names = sorted(await ctx.cloud.hsm((await self.hsm(ctx)).uri).key_names())
        except NotAuthorized:
            return found
        if ctx.operation and digest(names) == ctx.before["names"]:
            status = await self.poll(ctx, ctx.operation)
            if status.state is OperationState.FAILED:
                return Absent(
                    "the restore failed, and the keys have the names that they had before"
                )
        return found

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        return await super().start(_own(ctx))

    async def verify(self, ctx: StepContext) -> Verified:
        """List the keys; the journal of the earlier run may say how many there were."""
        hsm = await self.hsm(ctx)
        outputs = {
            "lost_keys": list(ctx.before.get("lost") or ()),
            "partly_lost_keys": list(ctx.before.get("partly_lost") or ()),
            "uri": hsm.uri,
            "storage": az_options(writable(ctx), RESTORE_RIGHTS),
        }
        if gaps := ctx.before.get("gaps"):
            outputs[WORK_LEFT] = [gap_task(gap) for gap in gaps]
        before = (ctx.plan.get("backup") or {}).get("keys_before")
        if before is None or inventory_if_any(ctx):
            return replace(await super().verify(ctx), outputs=outputs)
        there = len(await ctx.cloud.hsm(hsm.uri).key_names())
        text = f"{there} keys are listed, and there were {before} before the restore that failed"
        found = ok("restored-keys", text) if there == before else block("restored-keys", text)
        return Verified((found,), outputs, {"found": there, "expected": before})

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Keep it: what was there before is in the backup that the run has taken."""
        return Kept(
            f"{ctx.target.name} keeps what {ctx.values['folder']} holds. What was there before is"
            " in the backup that this run took: to go back to that, plan again with this run as"
            " restored_by"
        )


BACK_UP_LIVING: Final = BackUpLiving(
    replace(
        BACKUP.spec,
        name="living.backup",
        title="Back up the HSM's current content",
        parameters=(),
        outlasts="a backup of the production HSM is in its container, like its others",
        needs=Needs(("target_hsm", "container_url")),
        reads=("storage_sas", "target_container_url"),
    )
)

CHECK_LIVING: Final = CheckLiving(
    replace(
        CHECK_RESTORE.spec,
        name="living.check_backup",
        title="Run Azure's pre-restore check of an earlier backup of the production HSM",
        parameters=(Parameter("folder", "the earlier backup folder of this HSM", type="string"),),
        needs=Needs(("target_hsm", "container_url")),
        reads=("backup.resolve", "source_hsm", "storage_sas"),
    )
)

RESTORE_LIVING: Final = RestoreLiving(
    replace(
        RESTORE.spec,
        name="living.restore",
        title="Restore an earlier backup of the production HSM into itself",
        in_production="replaces the keys of an HSM that is in use",
        parameters=(
            Parameter("folder", "the earlier backup folder of this HSM", type="string"),
            *RESTORE.spec.parameters[1:],
        ),
        outputs=("lost_keys", "partly_lost_keys", "uri", "storage"),
        quoted_outputs=("storage",),
        outlasts="the HSM existed before this run, and keeps the content of its earlier backup",
        marks_living=True,
        irreversible=Irreversible("a restore replaces all keys and role assignments of the HSM"),
        needs=Needs(("target_hsm", "container_url")),
        reads=(
            "backup.resolve",
            "inventory",
            "source_hsm",
            "sqlmi.groups",
            "storage_sas",
            "target_container_url",
        ),
    )
)

ACTIONS: Final = (BACK_UP_LIVING, CHECK_LIVING, RESTORE_LIVING)

FACTS: Final = (
    FactSpec(
        "earlier",
        observe_earlier,
        needs=Needs(("target_hsm",)),
        reads=("backup.resolve", "inventory", "sqlmi.groups"),
    ),
    FactSpec(
        "earlier-users",
        observe_earlier_users,
        needs=Needs(("target_hsm",)),
        reads=("backup.resolve", "inventory", "sqlmi.groups"),
    ),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        "backup.resolve",
        discover_own_or_other,
        (
            Parameter("source_hsm", "whose backups", type="string"),
            Parameter("container_url", "where they are", type="string"),
            Parameter(
                "target_container_url",
                "where the restore point goes, if elsewhere",
                required=False,
                type="string",
            ),
            Parameter(
                "region_lost_with",
                "the HSM whose region is lost, if any",
                required=False,
                type="string",
            ),
            Parameter("folder", "`latest` or a folder's name", type="string"),
            Parameter("storage_sas", "reference to a SAS", required=False, type="string"),
            Parameter("inventory", "compare with what it recorded", required=False, type="object"),
            Parameter(
                "written_off", "instances that are not asked", required=False, type="string_list"
            ),
            Parameter(
                "restored_at",
                "`latest` is the last one before that restore",
                required=False,
                type="string",
            ),
            Parameter(
                "restored_by",
                "`latest` is the one that this run took before",
                required=False,
                type="string",
            ),
        ),
    ),
)
