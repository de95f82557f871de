"""Send the repairs of a vault that people have approved: its undelete, its keys and permissions.

A cause that the gate didn't show may be an intended revocation, so the gate then asks again. What
only people can repair is left to the later steps, so that it delays no other consumer.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, cast

from drengine.actions.access.approved import stored_outputs
from drengine.actions.access.batches import (
    SETTLING,
    choose_batch,
    describe_batch,
    send_key_repair,
    sent_requests,
)
from drengine.actions.access.due_repairs import describe_repairs
from drengine.actions.access.read_access import with_validations
from drengine.actions.action import (
    Absent,
    Action,
    Busy,
    Present,
    ProbeResult,
    StepContext,
    Verified,
)
from drengine.actions.hsm.create import list_refusing_policies
from drengine.actions.hsm.grants import ROLE_SETTLE_MS
from drengine.actions.lookup.target import quick_spec
from drengine.actions.rules.undelete import list_exemption_commands
from drengine.actions.shapes.vault_repair import VaultChange
from drengine.actions.vault_repair.await_vault import wait_for_people
from drengine.actions.vault_repair.diagnose_vault import (
    LATER_STATE,
    NEEDS_VAULT,
    OWN_ACCESS,
    observe_repairs,
    observe_state,
    read_chains,
    recover_command,
    vault_in,
)
from drengine.actions.vault_repair.plan_vault_repairs import (
    add_repairs,
    changes_grants,
    find_approved,
    identify_grant,
    is_applied,
    list_permissions,
    list_unproved,
    list_without_grant,
    to_change,
)
from drengine.actions.vault_repair.vault_operator import (
    DATA_ACTIONS,
    MANAGER_ACTIONS,
    advise_on_access,
    find_obstacle,
    list_own_access,
)
from drengine.azure.ports import Keys
from drengine.common.azure_ids import group_of
from drengine.common.canonical_json import JsonObject
from drengine.common.errors import AzureError
from drengine.common.gather import send_each
from drengine.common.text import format_count, format_names
from drengine.engine.state.operations import Operation
from drengine.estate.access.chain import AccessCause, CauseKind, Diagnosis, advise_people
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.occurrence import DueRepair
from drengine.estate.access.reading import AccessReading, Barrier, key_name
from drengine.estate.access.unproved_grants import list_unproved_consumers, with_subscriptions
from drengine.estate.access.vault_reading import DeletedVault
from drengine.estate.recovery.purpose import DIAGNOSES_VAULT, REPAIRS_VAULT
from drengine.runbook.types.catalogue import ApprovalScope, Permissions
from drengine.runbook.types.findings import block, ok

_RULE: Final = "vault-repair"
_OF_CERTIFICATE: Final = "KeyManagedByKeyVault"
_ONE_AT_A_TIME: Final = "vault_policy"  # parallel changes of a vault conflict


@dataclass
class _RemainingWork:
    """The present causes, by what the step does about them.

    Attributes:
        due: the approved requests that can be sent now.
        blocked: for the other approved ones, what someone must do first.
        unproved: the grants that a group may make needless. They join a request, but cause none.
        settling: SQL's refusals, which may end once a change has taken effect.
    """

    reading: AccessReading
    due: list[tuple[AccessCause, VaultChange]] = field(default_factory=list)
    blocked: list[tuple[AccessCause, str]] = field(default_factory=list)
    unapproved: list[AccessCause] = field(default_factory=list)
    unproved: list[AccessCause] = field(default_factory=list)
    settling: list[AccessCause] = field(default_factory=list)


class RepairVault(Action):
    """Remove what keeps consumers from a vault's keys. Each send removes causes of one kind.

    Source: PUT {vault} with `createMode: recover`, PUT {vault}/accessPolicies/add,
    PUT {key}/providers/Microsoft.Authorization/roleAssignments/{name}, and an HSM's key requests.
    """

    stays = "consumers need their key"

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Return `Absent` if a request is due, and `Present` if `verify` can take over.

        Raises:
            Waiting: this account can't send an approved request.
        """
        if ctx.is_in_doubt:
            pending = _list_pending(ctx, await read_chains(ctx))
            return Absent(format_names(pending)) if pending else Present({}, "its causes are gone")
        work = await _read_work(ctx)
        if work.due:
            return Absent(format_names([cause.text for cause, _ in work.due]))
        if work.blocked and not work.unapproved:
            raise wait_for_people(work.blocked)
        if work.settling and not work.unapproved:
            return Busy("a change of access can take ten minutes to work")
        return Present({}, "no approved repair is left")

    async def list_due_repairs(self, ctx: StepContext) -> Sequence[DueRepair]:
        """Return the approved repairs that are left, with the dates of what they change."""
        work = await _read_work(ctx)
        sent = {*sent_requests(ctx), *ctx.before.get("causes", {})}
        first = stored_outputs(ctx, DIAGNOSES_VAULT)
        return describe_repairs(ctx, work.reading, [cause for cause, _ in work.due], sent, first)

    async def before(self, ctx: StepContext) -> JsonObject:
        """Choose the next batch: `causes` maps the id of each cause to its request."""
        work = await _read_work(ctx)
        batch = choose_batch(work.due)
        if batch and _ONE_AT_A_TIME in batch[0][1]:
            batch = batch[:1]
        return {**describe_batch(batch), "vault_id": vault_in(work.reading).id}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """Send the requests that `before` chose."""
        vaults, vault_id = ctx.cloud.vaults, ctx.before["vault_id"]
        keys = vaults.keys(ctx.target_vault.uri)

        async def send(request: JsonObject) -> None:
            if "undelete" in request:
                # This PUT would overwrite the settings of a vault that someone else has recovered.
                trace = await vaults.trace(ctx.target_vault.name, vault_id)
                if trace.why_unknown:
                    text = f"nothing was sent: {trace.why_unknown}"
                    raise AzureError(text, hint="Resume when it can be read.", transient=True)
                deleted = trace.deleted
                if deleted and deleted.deletion_date == request["undelete"]:
                    await _undelete(ctx, deleted)
            elif "vault_policy" in request:
                permissions = list_permissions(cast("VaultChange", request))
                await vaults.add_policy(vault_id, request["vault_policy"], permissions)
            elif "vault_grant" in request:
                await vaults.put_key_role(*reversed(request["vault_grant"]))
            else:
                await _repair_key(keys, request)

        await send_each(send, ctx.before["causes"].values())
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        """Block until the last batch has taken effect; continue the step if work remains."""
        reading = await read_chains(ctx)
        if pending := _list_pending(ctx, reading):
            text = f"not in effect yet: {format_names(pending)}"
            return Verified((block(_RULE, text),), again_ms=5000)
        sent = {**sent_requests(ctx), **ctx.before.get("causes", {})}
        work = await _read_work(ctx, reading, sent)
        repairs = await observe_repairs(ctx)
        outputs = {**ctx.outputs.get(ctx.step, {}), "sent": sent}
        if work.unapproved and not work.due:
            # This changes the gate's fact, which voids its approval before the next request.
            repairs = add_repairs(repairs, work.reading, [*work.unapproved, *work.unproved])
            outputs[LATER_STATE] = await _add_to_state(ctx, work, repairs["changes"])
        outputs["repairs"] = repairs
        if vault_in(reading).live:  # a deleted vault shows no policies, but gets them back
            outputs.setdefault(OWN_ACCESS, list_own_access(vault_in(reading), ctx.where.principal))
        if left := len([*work.due, *work.blocked, *work.unapproved, *work.settling]):
            text = f"{format_count(left, 'known cause is', 'known causes are')} left"
            return Verified((ok(_RULE, text),), outputs, more=True)
        return Verified((ok(_RULE, "no cause is left that the run can remove"),), outputs)

    def manual(self, ctx: StepContext) -> str:
        """Return the commands of the last batch, or else how to list them."""
        listing = f"{recover_command(ctx)} --new --out plan.json"
        return "\n".join(ctx.before.get("commands", ())) or f"{listing}   # prints each command"


async def list_intact_grants(ctx: StepContext) -> set[str]:
    """Return the ids of the causes whose approved grant is in place, unless the step has sent it.

    A grant has no date, so only this shows later that it was removed a second time.
    """
    changes = {identify_grant(change): change for change in (await observe_repairs(ctx))["changes"]}
    unsent = changes.keys() - {"", *sent_requests(ctx)}
    if not unsent:
        return set()
    reading = await read_chains(ctx, ())
    return {cause for cause in unsent if is_applied(reading, cause, changes[cause], Diagnosis())}


async def _add_to_state(
    ctx: StepContext, work: _RemainingWork, changes: Sequence[VaultChange]
) -> JsonObject:
    """Return the members of `vault-state` that a second approval must warn of."""
    unproved = {user.name for cause in work.unproved for user in cause.consumers}
    unproved.update((await observe_state(ctx)).get("unproved", ()))
    others = list_without_grant(work.reading) if changes_grants(changes) else []
    doubtful = list_unproved_consumers(work.reading, diagnose(work.reading))
    return {
        "unproved": sorted(unproved),
        "unproved_grants": with_subscriptions(doubtful),
        "without_grant": sorted(access.resource.name for access in others),
    }


async def _repair_key(keys: Keys, request: JsonObject) -> None:
    """Send a key's repair. The refusal for a certificate's key is no role that needs time."""
    try:
        await send_key_repair(keys, request)
    except AzureError as error:
        if _OF_CERTIFICATE not in (error.service_code, *error.inner_codes):
            raise
        hint = (
            "The key belongs to a certificate of the same name. Recover, enable or renew that with"
            " 'az keyvault certificate', and then resume."
        )
        raise AzureError(
            error.message, hint=hint, status=error.status, service_code=_OF_CERTIFICATE
        ) from error


async def _undelete(ctx: StepContext, deleted: DeletedVault) -> None:
    """Recover the vault. A policy's refusal gets the commands that exempt its resource group."""
    try:
        await ctx.cloud.vaults.recover_vault(deleted, ctx.where.tenant)
    except AzureError as error:
        if assignments := list_refusing_policies(error):
            error.commands = list_exemption_commands(group_of(deleted.id), assignments)
            advice = "An Azure Policy denies the undelete. Have the vault's group exempted:"
            error.hint = "\n".join((advice, *error.commands))
        raise


async def _read_work(
    ctx: StepContext, reading: AccessReading | None = None, sent: JsonObject | None = None
) -> _RemainingWork:
    """Diagnose all consumers. Key validations take seconds, so no repair waits for them."""
    reading = reading or await read_chains(ctx)
    sent = sent_requests(ctx) if sent is None else sent
    work = await _sort_causes(ctx, reading, sent)
    if work.due:
        return work
    return await _sort_causes(ctx, await with_validations(ctx.cloud, reading), sent)


async def _sort_causes(
    ctx: StepContext, reading: AccessReading, sent: JsonObject
) -> _RemainingWork:
    diagnosis, work = diagnose(reading), _RemainingWork(reading)
    approved = (await observe_repairs(ctx))["changes"]
    for cause in diagnosis.causes:
        if cause.kind is CauseKind.GROUP_DELETED:  # nothing can be sent before that
            work.blocked.append((cause, advise_people(cause)))
            return work
    for cause in (*diagnosis.causes, *diagnosis.possible_causes):
        change = to_change(reading, cause)
        if cause.kind in SETTLING:
            await _sort_refusal(ctx, work, cause)
        elif change is None or cause.id in sent:
            continue  # whoever has taken it away again may mean it
        elif request := find_approved(approved, change):
            if obstacle := await find_obstacle(ctx, reading, cause, request):
                work.blocked.append((cause, str(obstacle)))
            else:
                work.due.append((cause, request))
        elif cause in list_unproved(diagnosis):
            work.unproved.append(cause)
        elif cause in diagnosis.causes and not (cause.is_past or cause.is_only_of_others):
            work.unapproved.append(cause)
    return work


async def _sort_refusal(ctx: StepContext, work: _RemainingWork, cause: AccessCause) -> None:
    """Wait for Azure's delay after a change. After that, only the key itself shows the cause."""
    live = vault_in(work.reading).live
    if ctx.intent_at_ms and ctx.now_ms < ctx.intent_at_ms + ROLE_SETTLE_MS:
        work.settling.append(cause)
        return
    for key in work.reading.keys:
        if live and key.why_unknown and key.why_unknown.barrier is Barrier.ROLE:
            grant = await advise_on_access(ctx, work.reading, live, key_name(key.uri), "update")
            work.blocked.append((cause, str(grant)))


def _list_pending(ctx: StepContext, reading: AccessReading) -> list[str]:
    """Return the ids of the causes of the last batch whose request hasn't taken effect."""
    left, batch = diagnose(reading), ctx.before.get("causes", {})
    deleted = vault_in(reading).deleted
    pending = []
    for cause_id in sorted(batch.keys() - sent_requests(ctx).keys()):
        is_deleted_again = deleted and deleted.deletion_date != batch[cause_id].get("undelete")
        if not (is_deleted_again or is_applied(reading, cause_id, batch[cause_id], left)):
            pending.append(cause_id)
    return pending


ACTIONS: Final = (
    RepairVault(
        quick_spec(
            name=REPAIRS_VAULT,
            title="Undelete a vault, and give consumers access to its keys again",
            in_production="restores access to keys",
            approval_scope=ApprovalScope.ONE_OUTAGE,
            changes_roles=True,
            rest="PUT {vault}; PUT accessPolicies/add; PUT roleAssignments; PATCH /keys/{name}",
            settle_ms=ROLE_SETTLE_MS,
            brings_key_back=True,
            expected_ms=30_000,
            recovers=True,
            needs=NEEDS_VAULT,
            permissions=Permissions(other=(*MANAGER_ACTIONS.values(), *DATA_ACTIONS.values())),
        )
    ),
)
