"""Replace the keys of a standby HSM by those of the living one, and go back where that fails.

A restore replaces everything in its target. So each request reads the standby's tags first: once a
takeover has begun, nothing is restored into it.

A catch-up does the same with the last backup of an HSM that is lost. It compares with the inventory
instead of the HSM, and accepts the mark of a takeover that switched nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace
from typing import Any, Final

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


async def _read_standby(ctx: StepContext) -> HsmResource:
    """Read the standby by itself, because the list of all HSMs may show outdated tags.

    Raises:
        GuardError: the standby does not exist.
    """
    hsm = await target_hsm(ctx)
    if hsm is None:
        text = f"{ctx.target.name} does not exist in {ctx.inputs['resource_group']}"
        raise GuardError(f"{text}; nothing was sent", hint="Build a new standby.")
    return hsm


def _planned_state(ctx: StepContext) -> str:
    """Return the state in which the standby may be restored into."""
    was_marked = (ctx.plan.get("standby") or {}).get("state") == StandbyState.TAKEN_OVER
    return StandbyState.TAKEN_OVER if was_marked else StandbyState.READY


class _StandbyAction(OfLivingHsm):
    """An action on the standby of the production HSM."""

    async def hsm(self, ctx: StepContext) -> HsmResource:
        """Return the target, after checking that it is the source's standby, in the planned state.

        Raises:
            GuardError: it is the standby of another HSM, or a takeover has begun.
        """
        hsm = await _read_standby(ctx)
        refuse_if_superseded(hsm, ctx.holder, living_tag(ctx.root))
        standby = standby_of(hsm)
        if standby is None or standby.source.lower() != ctx.source.name.lower():
            why = f"{hsm.name} is not the standby of {ctx.source.name}"
        elif standby.state != _planned_state(ctx):
            why = f"{hsm.name} is marked as {standby.state or 'nothing'}: consumers may use it"
        else:
            return hsm
        raise GuardError(f"{why}; nothing was sent", hint="Build a new standby.")


class BackUpStandby(_StandbyAction, BackUpLiving):
    """Back up the standby's keys, so that they can be restored if the refresh fails."""


class CheckStandby(_StandbyAction, CheckRestore):
    """Let the service check the production HSM's backup against the standby before a restore."""


async def _versions_digest(ctx: StepContext) -> str:
    """Return a digest of every key version that the standby has."""
    return _digest_of(await key_versions(ctx.cloud.hsm(ctx.target.uri)))


def _digest_of(versions: Iterable[tuple[str, str]]) -> str:
    return digest(sorted(map(list, versions)))


def _change_since_plan(ctx: StepContext, hsm: HsmResource) -> str:
    """Return the change since the plan that forbids a restore into the standby; empty if none."""
    standby = standby_of(hsm)
    if standby is None:
        return ""
    was_planned_taken_over = _planned_state(ctx) == StandbyState.TAKEN_OVER
    if standby.state == StandbyState.TAKEN_OVER and not was_planned_taken_over:
        return "a takeover has begun: consumers may use it"
    planned = (ctx.plan.get("standby") or {}).get("refreshed_at", standby.refreshed_at)
    if standby.refreshed_at != planned:
        return f"it was refreshed since the plan was made, with keys of {standby.refreshed_at}"
    return ""


def _why_wait(hsm: HsmResource) -> str:
    """Return why a restore has to wait, or empty: an update may be marking a takeover."""
    is_updating = hsm.provisioning_state.lower() == "updating"
    return f"{hsm.name} is Updating: a takeover may have begun" if is_updating else ""


def _may_have_restored(ctx: StepContext) -> bool:
    """Whether this step has sent a restore that the service did not refuse."""
    return ctx.sends > ctx.refused


class RestoreStandby(_StandbyAction, RestoreHsm):
    """A restore into the standby."""

    async def hsm(self, ctx: StepContext) -> HsmResource:
        """Return the standby, if it is as it was when the plan was made.

        Raises:
            GuardError: a takeover has begun, or another run has refreshed it.
            AzureError: its tags may be about to change.
        """
        hsm = await super().hsm(ctx)
        if why := _change_since_plan(ctx, hsm):
            raise GuardError(
                f"restoring into {hsm.name}: {why}; nothing was sent", hint=_PLAN_AGAIN
            )
        if why := _why_wait(hsm):
            hint = "It is tried again by itself."
            text = f"{why}; nothing was sent"
            raise AzureError(text, hint=hint, transient=True, retry_after_seconds=15)
        return hsm


class RefreshStandby(RestoreStandby):
    """Restore the production HSM's new backup into the standby."""

    stays = (
        "the standby has the keys from before the refresh, unless mark-standby is done, a"
        " takeover has begun or the production HSM is lost: then it keeps the new ones"
    )

    async def before(self, ctx: StepContext) -> JsonObject:
        """Record the standby's key versions, so that a restore can be recognised by its effect."""
        standby_keys = await key_versions(ctx.cloud.hsm(ctx.target.uri))
        state: dict[str, Any] = {"versions": _digest_of(standby_keys), "count": len(standby_keys)}
        if is_catch_up(ctx):
            state["needed"] = needed_versions(ctx, standby_keys)
        return state

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Poll the recorded job; without one, check whether the standby has the backup's keys."""
        if operation_result := await known_operation(ctx, self):
            return operation_result
        stale = grown_old(ctx)
        if stale is not None:
            return stale
        if not _may_have_restored(ctx):
            why = _why_wait(await _read_standby(ctx))
            if why:
                return Busy(why, 15_000)
        if ctx.intent_at_ms is None:
            return Absent("this run has not sent a restore")
        try:
            standby_keys = await key_versions(ctx.cloud.hsm(ctx.target.uri))
            lacking = await self._missing_versions(ctx, standby_keys)
        except AzureError as error:
            if error.transient:
                return Busy(f"the keys cannot be compared: {error.message}", 15_000)
            raise
        if _digest_of(standby_keys) != ctx.before.get("versions") and not lacking:
            return Present({}, "its key versions changed, and are those of the backup")
        return Undecidable("its key versions do not tell whether it was restored into")

    async def _missing_versions(
        self, ctx: StepContext, standby_keys: Collection[tuple[str, str]]
    ) -> list[str]:
        """Return the source's key versions that predate the backup and that the standby lacks."""
        taken_ms = folder_time_ms(str(ctx.values["folder"])) or 0
        if is_catch_up(ctx):
            recorded = inventory_if_any(ctx).get("keys") or ()
            creation_times = {(key["name"], key["version"]): key.get("created") for key in recorded}
        else:
            keys = await key_versions(ctx.cloud.hsm(ctx.source.uri))
            creation_times = {version_id: key.created for version_id, key in keys.items()}
        return sorted(
            "/".join(version_id)
            for version_id, created in creation_times.items()
            if version_id not in standby_keys and 1000 * (created or 0) < taken_ms
        )

    async def verify(self, ctx: StepContext) -> Verified:
        """List both HSMs' keys: every version from before the backup must be on the standby."""
        standby_keys = await key_versions(ctx.cloud.hsm(ctx.target.uri))
        lacking = await self._missing_versions(ctx, standby_keys)
        if is_catch_up(ctx):
            return Verified(tuple(caught_up(ctx, standby_keys, lacking)))
        if lacking:
            text = (
                f"{ctx.target.name} lacks {counted(len(lacking), 'key version')}: {named(lacking)}"
            )
            return Verified((block("refreshed-keys", text),))
        count_before = f" ({ctx.before['count']} before)" if "count" in ctx.before else ""
        taken = utc_seconds(folder_time_ms(str(ctx.values["folder"])) or 0)
        text = f"{ctx.target.name} has {counted(len(standby_keys), 'key version')}{count_before}:"
        text += f" all that {ctx.source.name} had at {taken}"
        return Verified((ok("refreshed-keys", text),))


class GoBack(RestoreStandby):
    """Restore the standby's own backup if a refresh did not finish."""

    def _why_not_needed(self, ctx: StepContext) -> str:
        """Return why the journal shows that there is nothing to undo; empty if there may be."""
        mark_step = ctx.by_action.get(_MARK)
        if mark_step is not None and mark_step.status is StepStatus.SUCCEEDED:
            return "the refresh was done"
        if not was_sent(ctx.by_action.get(_REFRESH)):
            return "nothing was restored into it"
        return ""

    async def _why_keep_new_keys(self, ctx: StepContext) -> str:
        """Return why the standby keeps its new keys; empty if it doesn't.

        It keeps them if the production HSM is lost, because a takeover needs them.
        """
        if ctx.by_action[_REFRESH].status is not StepStatus.SUCCEEDED:
            return ""
        proof = ctx.by_action.get(_PROOF) or ctx.by_action.get(PROVE_KEYS.spec.name)
        if proof is not None and (proof.error or {}).get("code") == _VERIFICATION_FAILED:
            return ""  # the new keys failed their proof
        if _may_have_restored(ctx):
            return ""  # the new keys may have been replaced already
        if is_catch_up(ctx):
            return f"{ctx.source.name} is lost, and these are its newest keys"
        if not (await observe_answer(ctx))["answers"]:
            return f"{ctx.source.name} does not answer, and these are its new keys"
        return ""

    def _digest_before_refresh(self, ctx: StepContext) -> str:
        refresh_step = ctx.by_action[_REFRESH]
        return str(refresh_step.before.get("versions") or "")

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Read the journal, then compare the standby's key versions with those from before."""
        if why := self._why_not_needed(ctx):
            return Present({NOT_NEEDED: why}, why, by_anyone=True)
        if operation_result := await known_operation(ctx, self):
            return operation_result
        hsm = await _read_standby(ctx)
        if why := _change_since_plan(ctx, hsm) or await self._why_keep_new_keys(ctx):
            return Present({"kept": why}, why, by_anyone=True)
        why = _why_wait(hsm)
        if why and not _may_have_restored(ctx):
            return Busy(why, 15_000)
        refresh_failed = ctx.by_action[_REFRESH].status is StepStatus.FAILED
        has_old_versions = await _versions_digest(ctx) == self._digest_before_refresh(ctx)
        if has_old_versions and (refresh_failed or ctx.intent_at_ms):
            why = "it has the key versions from before the refresh"
            return Present({"kept": ""}, why, by_anyone=True)
        if not _may_have_restored(ctx):
            users = (await observe_standby_users(ctx))["users"]
            if users:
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
        backup_step = ctx.by_action.get(_BACKUP)
        return str(backup_step.outputs.get("folder") or "") if backup_step else ""

    def manual(self, ctx: StepContext) -> str:
        values = {"folder": self.folder(ctx) or "FOLDER"}
        return super().manual(replace(writable(ctx), values=values))

    async def verify(self, ctx: StepContext) -> Verified:
        """Compare the key versions with those from before, unless the standby keeps what it has."""
        if why := self._why_not_needed(ctx) or ctx.outputs[ctx.step].get("kept"):
            return Verified((ok("went-back", f"{ctx.target.name} keeps its keys: {why}"),))
        if await _versions_digest(ctx) == self._digest_before_refresh(ctx):
            text = f"{ctx.target.name} has the keys from before the refresh"
            return Verified((ok("went-back", text),))
        text = f"{ctx.target.name} has not the keys from before the refresh"
        return Verified((block("went-back", text),))


_BACKUP: Final = "standby.backup"
_REFRESH: Final = "standby.refresh"
_MARK: Final = "standby.mark"
_PROOF: Final = "proof.copy"
_VERIFICATION_FAILED: Final = "DR-S003"
_PLAN_AGAIN: Final = "If no takeover has begun, plan again."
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
