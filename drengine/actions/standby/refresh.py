"""Replace the keys of a standby HSM by those of the living one, and go back where that fails.

A restore replaces everything in its target. So each request reads the standby's tags first: once a
takeover has begun, nothing is restored into it.

A catch-up does the same with the last backup of an HSM that is lost. It compares with the inventory
instead of the HSM, and accepts the mark of a takeover that switched nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Final

from drengine.actions.action import (
    Absent,
    Busy,
    Present,
    ProbeResult,
    StepContext,
    Undecidable,
    Verified,
    known_operation,
)
from drengine.actions.backups.backup import BACKUP, RESTORE, CheckRestore, RestoreHsm, grown_old
from drengine.actions.backups.living import BACK_UP_LIVING, CHECK_LIVING, BackUpLiving, OfLivingHsm
from drengine.actions.hsm.failback import key_versions
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.storage import writable
from drengine.actions.lookup.target import living_tag, refuse_if_superseded, target_hsm, was_sent
from drengine.actions.regions.region_lost import observe_answer
from drengine.actions.standby.catch_up import PROVE_KEYS, caught_up, needed_versions
from drengine.actions.standby.mark import is_catch_up
from drengine.actions.standby.refresh_facts import observe_standby_users
from drengine.errors import AzureError, GuardError
from drengine.model.backup_folders import folder_time_ms
from drengine.model.canonical import JsonObject, digest
from drengine.model.catalogue import Irreversible, Needs, Parameter
from drengine.model.cloud import HsmResource, Operation, OperationStatus
from drengine.model.findings import block, counted, named, ok
from drengine.model.run import NOT_NEEDED, StepStatus
from drengine.model.standby import StandbyState, standby_of
from drengine.model.times import utc_seconds


async def _standby(ctx: StepContext) -> HsmResource:
    """Return the standby as it is now: a list of HSMs may show earlier tags.

    Raises:
        GuardError: it does not exist.
    """
    if (hsm := await target_hsm(ctx)) is None:
        text = f"{ctx.target.name} does not exist in {ctx.inputs['resource_group']}"
        raise GuardError(f"{text}; nothing was sent", hint="Build a new standby.")
    return hsm


def _planned_state(ctx: StepContext) -> str:
    """Return the state in which the standby may be restored into."""
    was_marked = (ctx.plan.get("standby") or {}).get("state") == StandbyState.TAKEN_OVER
    return StandbyState.TAKEN_OVER if was_marked else StandbyState.READY


class _OfStandby(OfLivingHsm):
    """An action on the standby of the living HSM."""

    async def hsm(self, ctx: StepContext) -> HsmResource:
        """Return the standby, if it is one and no one may use it.

        Raises:
            GuardError: it is the standby of another HSM, or a takeover has begun.
        """
        hsm = await _standby(ctx)
        refuse_if_superseded(hsm, ctx.holder, living_tag(ctx.root))
        standby = standby_of(hsm)
        if standby is None or standby.source.lower() != ctx.source.name.lower():
            why = f"{hsm.name} is not the standby of {ctx.source.name}"
        elif standby.state != _planned_state(ctx):
            why = f"{hsm.name} is marked as {standby.state or 'nothing'}: consumers may use it"
        else:
            return hsm
        raise GuardError(f"{why}; nothing was sent", hint="Build a new standby.")


class BackUpStandby(_OfStandby, BackUpLiving):
    """Back up what the standby holds: a failed refresh goes back to it."""


class CheckStandby(_OfStandby, CheckRestore):
    """Let the service check the living HSM's backup against the standby."""


async def _versions_digest(ctx: StepContext) -> str:
    """Return a digest of every key version that the standby has."""
    return _digest_of(await key_versions(ctx.cloud.hsm(ctx.target.uri)))


def _digest_of(versions: Iterable[tuple[str, str]]) -> str:
    return digest(sorted(map(list, versions)))


def _moved_on(ctx: StepContext, hsm: HsmResource) -> str:
    """Return what has become of the standby since the plan, so that nothing may be restored."""
    standby = standby_of(hsm)
    if standby is None:
        return ""
    if standby.state == StandbyState.TAKEN_OVER != _planned_state(ctx):
        return "a takeover has begun: consumers may use it"
    planned = (ctx.plan.get("standby") or {}).get("refreshed_at", standby.refreshed_at)
    if standby.refreshed_at != planned:
        return f"it was refreshed since the plan was made, with keys of {standby.refreshed_at}"
    return ""


def _updating(hsm: HsmResource) -> str:
    """Return why a restore has to wait: Azure may be marking the HSM for a takeover."""
    is_updating = hsm.provisioning_state.lower() == "updating"
    return f"{hsm.name} is Updating: a takeover may have begun" if is_updating else ""


class RestoreStandby(_OfStandby, RestoreHsm):
    """A restore into the standby."""

    async def hsm(self, ctx: StepContext) -> HsmResource:
        """Return the standby, if it is as it was when the plan was made.

        Raises:
            GuardError: a takeover has begun, or another run has refreshed it.
            AzureError: its tags may be about to change.
        """
        hsm = await super().hsm(ctx)
        if why := _moved_on(ctx, hsm):
            raise GuardError(f"restoring into {hsm.name}: {why}; nothing was sent", hint=_AGAIN)
        if why := _updating(hsm):
            hint = "It is tried again by itself."
            text = f"{why}; nothing was sent"
            raise AzureError(text, hint=hint, transient=True, retry_after_seconds=15)
        return hsm


class RefreshStandby(RestoreStandby):
    """Restore the living HSM's new backup into the standby."""

    stays = (
        "the standby has the keys from before the refresh, unless mark-standby is done, a"
        " takeover has begun or the production HSM is lost: then it keeps the new ones"
    )

    async def before(self, ctx: StepContext) -> JsonObject:
        """Note the standby's key versions, to know a restore by its effect."""
        there = await key_versions(ctx.cloud.hsm(ctx.target.uri))
        needed = {"needed": needed_versions(ctx, there)} if is_catch_up(ctx) else {}
        return {"versions": _digest_of(there), "count": len(there), **needed}

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Ask the recorded job; without one, look whether the versions of the backup are there."""
        if known := await known_operation(ctx, self):
            return known
        if (old := grown_old(ctx)) is not None:
            return old
        if ctx.sends <= ctx.refused and (why := _updating(await _standby(ctx))):
            return Busy(why, 15_000)
        if ctx.intent_at_ms is None:
            return Absent("this run has not sent a restore")
        try:
            there = await key_versions(ctx.cloud.hsm(ctx.target.uri))
            lacking = await self._lacking(ctx, there)
        except AzureError as error:
            if error.transient:
                return Busy(f"the keys cannot be compared: {error.message}", 15_000)
            raise
        if _digest_of(there) != ctx.before.get("versions") and not lacking:
            return Present({}, "its key versions changed, and are those of the backup")
        return Undecidable("its key versions do not tell whether it was restored into")

    async def _lacking(self, ctx: StepContext, there: Collection[tuple[str, str]]) -> list[str]:
        """Return the versions of the source HSM that are older than the backup and not there."""
        taken_ms = folder_time_ms(str(ctx.values["folder"])) or 0
        if is_catch_up(ctx):
            recorded = inventory_if_any(ctx).get("keys") or ()
            source = {(key["name"], key["version"]): key.get("created") for key in recorded}
        else:
            keys = await key_versions(ctx.cloud.hsm(ctx.source.uri))
            source = {place: key.created for place, key in keys.items()}
        return sorted(
            "/".join(place)
            for place, created in source.items()
            if place not in there and 1000 * (created or 0) < taken_ms
        )

    async def verify(self, ctx: StepContext) -> Verified:
        """List both HSMs' keys: every version from before the backup must be on the standby."""
        there = await key_versions(ctx.cloud.hsm(ctx.target.uri))
        lacking = await self._lacking(ctx, there)
        if is_catch_up(ctx):
            return Verified(tuple(caught_up(ctx, there, lacking)))
        if lacking:
            text = (
                f"{ctx.target.name} lacks {counted(len(lacking), 'key version')}: {named(lacking)}"
            )
            return Verified((block("refreshed-keys", text),))
        had = f" ({ctx.before['count']} before)" if "count" in ctx.before else ""
        taken = utc_seconds(folder_time_ms(str(ctx.values["folder"])) or 0)
        text = f"{ctx.target.name} has {counted(len(there), 'key version')}{had}:"
        text += f" all that {ctx.source.name} had at {taken}"
        return Verified((ok("refreshed-keys", text),))


class GoBack(RestoreStandby):
    """Restore the standby's own backup where a refresh did not come to its end."""

    def _why_not(self, ctx: StepContext) -> str:
        """Return why the standby keeps what it has, by the journal; empty if it goes back."""
        marked = ctx.by_action.get(_MARK)
        if marked is not None and marked.status is StepStatus.SUCCEEDED:
            return "the refresh was done"
        return "" if was_sent(ctx.by_action.get(_REFRESH)) else "nothing was restored into it"

    async def _why_keep(self, ctx: StepContext) -> str:
        """Return why the new keys stay where the living HSM is lost: a takeover needs them."""
        proof = ctx.by_action.get(_PROOF) or ctx.by_action.get(PROVE_KEYS.spec.name)
        is_refuted = proof is not None and (proof.error or {}).get("code") == _READ_BACK_WRONG
        is_restored = ctx.by_action[_REFRESH].status is StepStatus.SUCCEEDED
        if not is_restored or is_refuted or ctx.sends > ctx.refused:
            return ""
        if is_catch_up(ctx):
            return f"{ctx.source.name} is lost, and these are its newest keys"
        is_alive = (await observe_answer(ctx))["answers"]
        return "" if is_alive else f"{ctx.source.name} does not answer, and these are its new keys"

    def _earlier(self, ctx: StepContext) -> str:
        restored = ctx.by_action[_REFRESH]
        return str(restored.before.get("versions") or "")

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Read the journal, then compare the standby's key versions with those from before."""
        if why := self._why_not(ctx):
            return Present({NOT_NEEDED: why}, why, by_anyone=True)
        if known := await known_operation(ctx, self):
            return known
        hsm = await _standby(ctx)
        if why := _moved_on(ctx, hsm) or await self._why_keep(ctx):
            return Present({"kept": why}, why, by_anyone=True)
        if ctx.sends <= ctx.refused and (why := _updating(hsm)):
            return Busy(why, 15_000)
        failed = ctx.by_action[_REFRESH].status is StepStatus.FAILED
        if await _versions_digest(ctx) == self._earlier(ctx) and (failed or ctx.intent_at_ms):
            why = "it has the key versions from before the refresh"
            return Present({"kept": ""}, why, by_anyone=True)
        if ctx.sends <= ctx.refused and (users := (await observe_standby_users(ctx))["users"]):
            why = f"it is in use by {named(users)}"  # a takeover may have failed to mark it
            return Present({"kept": why}, why, by_anyone=True)
        if ctx.intent_at_ms is None:
            return Absent("it has other key versions than before the refresh")
        return Undecidable("its key versions are not those from before the refresh")

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        del status
        return {"kept": ""}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        return await super().start(writable(ctx))

    def folder(self, ctx: StepContext) -> str:
        """Return the backup that this run took of the standby."""
        taken = ctx.by_action.get(_BACKUP)
        return str(taken.outputs.get("folder") or "") if taken else ""

    def manual(self, ctx: StepContext) -> str:
        values = {"folder": self.folder(ctx) or "FOLDER"}
        return super().manual(replace(writable(ctx), values=values))

    async def verify(self, ctx: StepContext) -> Verified:
        """Compare the key versions with those from before, unless the standby keeps what it has."""
        if why := self._why_not(ctx) or ctx.outputs[ctx.step].get("kept"):
            return Verified((ok("went-back", f"{ctx.target.name} keeps its keys: {why}"),))
        if await _versions_digest(ctx) == self._earlier(ctx):
            text = f"{ctx.target.name} has the keys from before the refresh"
            return Verified((ok("went-back", text),))
        text = f"{ctx.target.name} has not the keys from before the refresh"
        return Verified((block("went-back", text),))


_BACKUP: Final = "standby.backup"
_REFRESH: Final = "standby.refresh"
_MARK: Final = "standby.mark"
_PROOF: Final = "proof.copy"
_READ_BACK_WRONG: Final = "DR-S003"
_AGAIN: Final = "If no takeover has begun, plan again."
_FOLDER: Final = Parameter("folder", "the backup folder of the production HSM", type="string")
_RENEWED_BY: Final = RESTORE.spec.parameters[1]

ACTIONS: Final = (
    BackUpStandby(
        replace(
            BACK_UP_LIVING.spec,
            name=_BACKUP,
            title="Back up what the standby holds",
            parameters=BACKUP.spec.parameters,
            outlasts="the standby's own backup is in the container",
            needs=Needs(("target_hsm", "resource_group", "source_hsm", "container_url")),
            reads=("hsm.standby", "storage_sas", "target_container_url"),
        )
    ),
    CheckStandby(
        replace(
            CHECK_LIVING.spec,
            name="standby.check_backup",
            title="Run Azure's pre-restore check of the production HSM's backup",
            parameters=(_FOLDER,),
            needs=Needs(("target_hsm", "resource_group", "source_hsm", "container_url")),
            reads=("backup.resolve", "hsm.standby", "storage_sas"),
        )
    ),
    RefreshStandby(
        replace(
            RESTORE.spec,
            name=_REFRESH,
            title="Restore the production HSM's backup into the standby",
            in_production="replaces the keys of a standby",
            parameters=(_FOLDER, _RENEWED_BY),
            brings_key_back=False,
            outlasts=RefreshStandby.stays,
            marks_living=True,
            recovers=False,
            irreversible=Irreversible(
                "a restore replaces all keys and role assignments of the standby"
            ),
            needs=Needs(("target_hsm", "resource_group", "source_hsm", "container_url")),
            reads=(
                "backup.resolve",
                "hsm.standby",
                "inventory",
                "storage_sas",
                "target_container_url",
            ),
        )
    ),
    GoBack(
        replace(
            RESTORE.spec,
            name="standby.go_back",
            title="Go back to the standby's own backup",
            in_production="replaces the keys of a standby",
            parameters=(_RENEWED_BY,),
            outputs=("kept",),
            brings_key_back=False,
            outlasts="the standby has the keys from before the refresh",
            marks_living=True,
            recovers=False,
            irreversible=Irreversible(
                "a restore replaces all keys and role assignments of the standby"
            ),
            needs=Needs(("target_hsm", "resource_group", "source_hsm", "container_url")),
            reads=(
                "backup.resolve",
                "hsm.standby",
                "inventory",
                "storage_sas",
                "target_container_url",
            ),
        )
    ),
)
