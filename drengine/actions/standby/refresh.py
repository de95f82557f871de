"""Replace a standby's keys with those of the production HSM, and go back if that fails.

The facts come first: the reasons not to refresh, and the changes that a person must approve. Then
come the actions. A restore replaces everything in its target, so each request first reads the
standby's tags: once a takeover has begun, nothing is restored into it.

A catch-up does the same with the last backup of a lost HSM. It compares with the inventory instead
of the HSM, and accepts the mark of a takeover that switched nothing.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Busy,
    FactSpec,
    Present,
    ProbeResult,
    StepContext,
    Undecidable,
    Verified,
    probe_recorded_operation,
)
from drengine.actions.backups.backup_and_restore import (
    BACKUP,
    RESTORE,
    CheckRestore,
    RestoreHsm,
    check_backup_age,
)
from drengine.actions.backups.restore_in_place import (
    BACK_UP_LIVING,
    CHECK_LIVING,
    BackUpLiving,
    OfLivingHsm,
)
from drengine.actions.hsm.failback import key_versions, observe_key_difference
from drengine.actions.key_use.key_users import find_users, raise_if_transient
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.replacement import read_replacement
from drengine.actions.lookup.storage import with_writable_container
from drengine.actions.lookup.target import (
    refuse_if_superseded,
    run_holder_tag,
    target_hsm,
    was_sent,
)
from drengine.actions.regions.region_lost import observe_hsm_response
from drengine.actions.shapes.standby_facts import RefreshChanges, StandbyConsumers
from drengine.actions.standby.catch_up import PROVE_KEYS, catch_up_findings, versions_in_use
from drengine.actions.standby.mark import is_catch_up
from drengine.common.canonical_json import JsonObject, digest
from drengine.common.errors import AzureError, GuardError
from drengine.common.gather import each, gather
from drengine.common.text import format_count, format_names
from drengine.common.times import HOUR_MS, instant_ms, utc_seconds, utc_text
from drengine.engine.state.operations import Operation, OperationStatus
from drengine.engine.state.run import NOT_NEEDED, StepStatus
from drengine.estate.azure_resources import HsmResource, HsmTrace, KeyVersion, key_entry
from drengine.estate.backup_folders import folder_time_ms
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import LISTED, as_consumer
from drengine.estate.differences.keys import VersionId, compare_keys
from drengine.estate.differences.replacement import ReplacementHsm
from drengine.estate.differences.roles import Role
from drengine.estate.hsm.standby import Standby, StandbyState, standby_of
from drengine.estate.inventory import Inventory, KeyEntry
from drengine.runbook.types.catalogue import ApprovalScope, Irreversible, Needs, Parameter
from drengine.runbook.types.findings import block, ok

_BACKUP: Final = "standby.backup"
_REFRESH: Final = "standby.refresh"
_MARK: Final = "standby.mark"
_PROOF: Final = "proof.copy"
_VERIFICATION_FAILED: Final = "DR-S003"
_PLAN_AGAIN: Final = "If no takeover has begun, plan again."
_FOLDER: Final = Parameter("folder", "the backup folder of the production HSM", type="string")
_RENEWED_BY: Final = RESTORE.spec.parameters[1]

_METRIC_DELAY_MS: Final = 5 * 60_000
"""The newest minutes of a metric are not aggregated yet: they come without a value, or as 0.

Source: github.com/Azure/azure-libraries-for-net/issues/499
"""

_SOON_MS: Final = 24 * HOUR_MS
"""A key that expires before the next refresh could ask a person counts as expired."""


async def observe_refresh(ctx: StepContext) -> dict[str, Any]:
    """Read the reasons not to refresh: the standby is in use, or the production HSM has an outage.

    `answers` and `why` say whether the production HSM responds, and `outages` are those in about
    the last hour. If either HSM isn't found, `answers` is false and nothing more is read.
    """
    source, hsm = await gather(ctx.cloud.hsms.find(ctx.source.name), target_hsm(ctx))
    elsewhere = None if hsm else await ctx.cloud.hsms.find(ctx.target.name)
    standby = (standby_of(hsm) if hsm else None) or Standby("", "", "")
    facts = {
        "standby": ctx.target.name,
        "source": ctx.source.name,
        "exists": hsm is not None,
        "other_group": elsewhere.resource_group if elsewhere else "",
        "standby_of": standby.source,
        "state": standby.state,
    }
    if hsm is None or source is None:
        why = "it is in no subscription that you can read"
        return {**facts, "answers": False, "why": why, "outages": [], "users": []}
    if replacement := await _find_replacement(ctx, source, standby):
        facts["replaced"] = replacement.describe()
    end_ms = ctx.now_ms - _METRIC_DELAY_MS
    since, until = utc_text(end_ms - HOUR_MS), utc_text(end_ms)
    return {
        **facts,
        **await observe_hsm_response(ctx),
        "outages": list(await ctx.cloud.subscription.outages(source.id, since, until)),
        **await observe_standby_users(ctx),
    }


async def _find_replacement(
    ctx: StepContext, source: HsmResource, standby: Standby
) -> ReplacementHsm | None:
    """Return the source if it may not be the HSM whose keys the standby has.

    A refresh has no inventory, so the standby's keys take its place. Nothing is read if the source
    was created before the last refresh.
    """
    refreshed_ms = instant_ms(standby.refreshed_at)
    if refreshed_ms is None or (instant_ms(source.created_at) or 0) <= refreshed_ms:
        return None
    keys = await key_versions(ctx.cloud.hsm(ctx.target.uri))
    at_refresh: Inventory = {
        "taken_at": standby.refreshed_at,
        "hsm": {"name": source.name, "created_at": standby.refreshed_at},
        "keys": [key_entry(key) for key in keys.values()],
    }
    return await read_replacement(ctx.cloud, HsmTrace(source), at_refresh, with_rebuilds=True)


async def observe_standby_users(ctx: StepContext) -> StandbyConsumers:
    """Return the names of the standby's consumers, and the scopes that could not be searched."""
    users = await standby_users(ctx)
    return {"users": sorted(users.names), "unread": list(users.unread)}


async def standby_users(ctx: StepContext) -> KeyUsers:
    """Return the consumers that take their key from the standby now.

    A key that is only linked is not in use: each refresh links the standby's keys. Unknown
    principals are not reported here, because the standby's role assignments are the source's.

    Raises:
        AzureError: the network or throttling kept something from being read, except in a catch-up.
    """
    # The inventory is the source's. Its users are candidates only if their key can be read now.
    recorded = inventory_if_any(ctx)
    readable = [
        consumer
        for consumer in recorded.get("consumers") or ()
        if as_consumer(consumer).type in LISTED
    ]
    inventory: Inventory = {**recorded, "consumers": readable}
    users = await find_users(ctx.cloud, ctx.where, ctx.target.name, inventory=inventory)
    if not is_catch_up(ctx):  # in an incident a region may stay silent, and the gate shows that
        raise_if_transient(users)
    # A recorded protector doesn't show what a stopped instance uses now.
    unknown = [
        f"the protector of {stopped.instance.name}, which is stopped"
        for stopped in users.stopped
        if not stopped.instance.key_id
    ]
    return replace(
        users.protected_by_hsm(),
        unread=(*users.unread, *unknown),
        consumers=tuple(
            consumer
            for consumer in users.consumers
            if not consumer.key_uri or ctx.target.holds(consumer.key_uri)
        ),
    )


async def observe_refresh_changes(ctx: StepContext) -> RefreshChanges:
    """Read what the production HSM lost since the last refresh, and who became an administrator.

    The standby still shows the state of the production HSM at that time. `vanished` are the key
    versions that only the standby has, and `weakened` describes those that can do less now. If an
    HSM can't be read, `unread` says why, and these entries and `administrators` are absent.
    """
    difference, users = await gather(observe_key_difference(ctx), observe_standby_users(ctx))
    facts: RefreshChanges = {
        "source": difference["source"],
        "target": difference["target"],
        "unread": difference["unread"],
        "standby_users": users["users"],
        "standby_unread": users["unread"],
    }
    if difference["unread"]:
        return facts
    added = {
        principal
        for principal, role, scope in difference["roles_only_source"]
        if Role(scope, role, principal).is_administrator
    }
    return {
        **facts,
        "vanished": difference["only_target"],
        "weakened": await _weakened_versions(ctx),
        "administrators": sorted(added),
    }


async def _weakened_versions(ctx: StepContext) -> list[str]:
    """Describe the key versions that can do less on the production HSM than on the standby.

    Such a version was disabled, expires soon, isn't valid yet, or allows fewer operations.
    """
    source, target = ctx.cloud.hsm(ctx.source.uri), ctx.cloud.hsm(ctx.target.uri)
    source_keys, standby_keys = await gather(key_versions(source), key_versions(target))
    hsm = await target_hsm(ctx)
    standby = standby_of(hsm) if hsm else None
    refreshed_ms = (instant_ms(standby.refreshed_at) if standby else None) or 0

    async def lost_operations(version_id: tuple[str, str]) -> set[str]:
        # A listing doesn't include the operations, so each version that has changed is read.
        if 1000 * (source_keys[version_id].updated or 0) <= refreshed_ms:
            return set()
        current, earlier = await gather(source.version(*version_id), target.version(*version_id))
        return set(earlier.key_ops if earlier else ()) - set(current.key_ops if current else ())

    common = compare_keys(standby_keys.values(), source_keys.values()).common
    descriptions = []
    for version_id, operations in zip(common, await each(lost_operations, common), strict=True):
        name, version = version_id
        losses = _describe_losses(
            source_keys[version_id], standby_keys[version_id], operations, ctx.now_ms
        )
        descriptions += [f"{name}/{version[:8]} {loss}" for loss in losses]
    return descriptions


def _describe_losses(
    current: KeyVersion, earlier: KeyVersion, lost_operations: set[str], now_ms: int
) -> Iterator[str]:
    """Yield a phrase for each way in which a key version can do less than at the last refresh.

    `current` is the version on the production HSM, and `earlier` the same one on the standby. A
    changed expiry counts only if it is at most 24 hours away.
    """
    if earlier.enabled and not current.enabled:
        yield "is disabled"
    if current.exp and current.exp != earlier.exp and 1000 * current.exp <= now_ms + _SOON_MS:
        yield f"expires at {utc_seconds(1000 * current.exp)}"
    if current.nbf and current.nbf != earlier.nbf and 1000 * current.nbf > now_ms:
        yield f"is valid only from {utc_seconds(1000 * current.nbf)}"
    if lost_operations:
        yield f"lost {', '.join(sorted(lost_operations))}"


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
    """Return the state tag that the standby must have for a restore into it.

    That is ready, unless the plan of a catch-up found it already tagged as taken over.
    """
    planned = ctx.plan.get("standby")
    was_marked = planned and planned.get("state") == StandbyState.TAKEN_OVER
    return StandbyState.TAKEN_OVER if was_marked else StandbyState.READY


class _StandbyAction(OfLivingHsm):
    """An action on the standby of the production HSM."""

    async def hsm(self, ctx: StepContext) -> HsmResource:
        """Return the target, after checking that it is the source's standby, in the planned state.

        Raises:
            GuardError: it doesn't exist, isn't the source's standby, or a takeover has begun.
            HandedOver: another host has continued this run.
        """
        hsm = await _read_standby(ctx)
        refuse_if_superseded(hsm, ctx.holder, run_holder_tag(ctx.root))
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
    """Return what forbids a restore into the standby: a takeover or a refresh since the plan.

    The result is empty if there was neither, and also for an HSM without standby tags.
    """
    standby = standby_of(hsm)
    if standby is None:
        return ""
    was_planned_taken_over = _planned_state(ctx) == StandbyState.TAKEN_OVER
    if standby.state == StandbyState.TAKEN_OVER and not was_planned_taken_over:
        return "a takeover has begun: consumers may use it"
    planned = ctx.plan.get("standby")
    if planned and standby.refreshed_at != planned.get("refreshed_at", standby.refreshed_at):
        return f"it was refreshed since the plan was made, with keys of {standby.refreshed_at}"
    return ""


def _why_wait(hsm: HsmResource) -> str:
    """Return why a restore must wait while the HSM is being updated; empty if it isn't.

    The update may be a takeover that is setting the standby's tags.
    """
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
            GuardError: it doesn't exist or isn't the source's standby, a takeover has begun, or
                another run has refreshed it.
            HandedOver: another host has continued this run.
            AzureError: transient; it is being updated, so its tags may be about to change.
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
            state["needed"] = versions_in_use(ctx, standby_keys)
        return state

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Poll the recorded job; without one, check whether the standby has the backup's keys.

        After a request without a known outcome, it is `Present` only if the key versions have
        changed and none from before the backup is missing, and otherwise `Undecidable`. It is
        `Stale` if the pre-restore backup is too old for a restore.
        """
        if operation_result := await probe_recorded_operation(ctx, self):
            return operation_result
        stale = check_backup_age(ctx)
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
        self, ctx: StepContext, standby_keys: Mapping[VersionId, KeyVersion]
    ) -> list[str]:
        """Return the source's key versions that predate the backup and that the standby lacks.

        Each is NAME/VERSION. In a catch-up the source is lost, so its versions are the inventory's.
        """
        backup_ms = folder_time_ms(str(ctx.values["folder"])) or 0
        source_keys: Iterable[KeyEntry | KeyVersion]
        if is_catch_up(ctx):
            source_keys = inventory_if_any(ctx).get("keys") or ()
        else:
            source_keys = (await key_versions(ctx.cloud.hsm(ctx.source.uri))).values()
        keys = compare_keys(source_keys, standby_keys.values())
        return sorted(
            "/".join(version_id)
            for version_id in keys.missing
            if 1000 * (keys.recorded[version_id].get("created") or 0) < backup_ms
        )

    async def verify(self, ctx: StepContext) -> Verified:
        """List both HSMs' keys: every version from before the backup must be on the standby.

        In a catch-up, only an empty standby or the loss of a version that is in use blocks.
        """
        standby_keys = await key_versions(ctx.cloud.hsm(ctx.target.uri))
        lacking = await self._missing_versions(ctx, standby_keys)
        if is_catch_up(ctx):
            return Verified(tuple(catch_up_findings(ctx, standby_keys, lacking)))
        if lacking:
            text = (
                f"{ctx.target.name} lacks {format_count(len(lacking), 'key version')}:"
                f" {format_names(lacking)}"
            )
            return Verified((block("refreshed-keys", text),))
        count_before = f" ({ctx.before['count']} before)" if "count" in ctx.before else ""
        taken = utc_seconds(folder_time_ms(str(ctx.values["folder"])) or 0)
        text = (
            f"{ctx.target.name} has {format_count(len(standby_keys), 'key version')}{count_before}:"
        )
        text += f" all that {ctx.source.name} had at {taken}"
        return Verified((ok("refreshed-keys", text),))


class GoBack(RestoreStandby):
    """Restore the pre-restore backup if a refresh did not finish."""

    def _why_not_needed(self, ctx: StepContext) -> str:
        """Return why the journal shows that there is nothing to undo; empty if there may be."""
        mark_step = ctx.by_action.get(_MARK)
        if mark_step is not None and mark_step.status is StepStatus.SUCCEEDED:
            return "the refresh was done"
        if not was_sent(ctx.by_action.get(_REFRESH)):
            return "nothing was restored into it"
        return ""

    async def _why_keep_new_keys(self, ctx: StepContext) -> str:
        """Return why the standby keeps the keys of a successful restore; empty if it doesn't.

        It keeps them if the production HSM is lost or doesn't respond, because a takeover needs
        them. It doesn't if they failed their proof, or this step may already have replaced them.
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
        if not (await observe_hsm_response(ctx))["answers"]:
            return f"{ctx.source.name} does not answer, and these are its new keys"
        return ""

    def _digest_before_refresh(self, ctx: StepContext) -> str:
        """Return the digest of the standby's key versions that the refresh step recorded first."""
        refresh_step = ctx.by_action[_REFRESH]
        return str(refresh_step.before.get("versions") or "")

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Read the journal, then compare the standby's key versions with those from before.

        `Present` means that no restore is to be sent: the refresh finished or restored nothing, the
        standby has its old key versions, or it keeps its present keys. The output `kept` has the
        reason for the last case, such as a takeover, a consumer or a lost production HSM.
        """
        if why := self._why_not_needed(ctx):
            return Present({NOT_NEEDED: why}, why, by_anyone=True)
        if operation_result := await probe_recorded_operation(ctx, self):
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
                # A takeover may have failed to mark it.
                why = f"it is in use by {format_names(users)}"
                return Present({"kept": why}, why, by_anyone=True)
        if ctx.intent_at_ms is None:
            return Absent("it has other key versions than before the refresh")
        return Undecidable("its key versions are not those from before the refresh")

    def outputs_of(self, status: OperationStatus) -> JsonObject:
        del status
        return {"kept": ""}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """Restore the pre-restore backup, from the container that the run writes backups to.

        `RestoreStandby.hsm` first refuses a standby that has changed since the plan was made.
        """
        return await super().start(with_writable_container(ctx))

    def folder(self, ctx: StepContext) -> str:
        """Return the backup that this run took of the standby."""
        backup_step = ctx.by_action.get(_BACKUP)
        return str(backup_step.outputs.get("folder") or "") if backup_step else ""

    def manual(self, ctx: StepContext) -> str:
        values = {"folder": self.folder(ctx) or "FOLDER"}
        return super().manual(replace(with_writable_container(ctx), values=values))

    async def verify(self, ctx: StepContext) -> Verified:
        """Compare the key versions with those from before, unless the standby keeps what it has."""
        if why := self._why_not_needed(ctx) or ctx.outputs[ctx.step].get("kept"):
            return Verified((ok("went-back", f"{ctx.target.name} keeps its keys: {why}"),))
        if await _versions_digest(ctx) == self._digest_before_refresh(ctx):
            text = f"{ctx.target.name} has the keys from before the refresh"
            return Verified((ok("went-back", text),))
        text = f"{ctx.target.name} has not the keys from before the refresh"
        return Verified((block("went-back", text),))


ACTIONS: Final = (
    BackUpStandby(
        replace(
            BACK_UP_LIVING.spec,
            name=_BACKUP,
            title="Take the pre-restore backup of the standby",
            parameters=BACKUP.spec.parameters,
            outlasts="the pre-restore backup is in the container",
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
            needs_own_target=False,
            in_production="replaces the keys of a standby",
            parameters=(_FOLDER, _RENEWED_BY),
            brings_key_back=False,
            outlasts=RefreshStandby.stays,
            marks_living=True,
            recovers=False,
            approval_scope=ApprovalScope.PLANNED_WORK,
            irreversible=Irreversible(
                "a restore replaces all keys and role assignments of the standby"
            ),
            needs=Needs(("target_hsm", "resource_group", "source_hsm", "container_url")),
            reads=(
                "backup.resolve",
                "consumers.of",
                "hsm.standby",
                "inventory",
                "sqlmi.groups",
                "storage_sas",
                "target_container_url",
            ),
        )
    ),
    GoBack(
        replace(
            RESTORE.spec,
            name="standby.go_back",
            title="Go back to the pre-restore backup",
            needs_own_target=False,
            in_production="replaces the keys of a standby",
            parameters=(_RENEWED_BY,),
            outputs=("kept",),
            brings_key_back=False,
            outlasts="the standby has the keys from before the refresh",
            marks_living=True,
            recovers=False,
            approval_scope=ApprovalScope.PLANNED_WORK,
            irreversible=Irreversible(
                "a restore replaces all keys and role assignments of the standby"
            ),
            needs=Needs(("target_hsm", "resource_group", "source_hsm", "container_url")),
            reads=(
                "backup.resolve",
                "consumers.of",
                "hsm.standby",
                "inventory",
                "sqlmi.groups",
                "storage_sas",
                "target_container_url",
            ),
        )
    ),
)

FACTS: Final = (
    FactSpec(
        "refresh",
        observe_refresh,
        needs=Needs(("target_hsm", "resource_group", "source_hsm")),
        reads=("hsm.standby", "inventory"),
    ),
    FactSpec(
        "refresh-changes",
        observe_refresh_changes,
        needs=Needs(("target_hsm", "resource_group", "source_hsm")),
        reads=("hsm.standby", "inventory"),
    ),
    FactSpec(
        "standby-users",
        observe_standby_users,
        needs=Needs(("target_hsm",)),
        reads=("hsm.standby", "inventory"),
    ),
)
