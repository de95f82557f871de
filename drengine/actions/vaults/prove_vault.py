"""Count the consumers of a repaired vault that have their key, and list the manual tasks."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from drengine.actions.access.approved import stored_outputs
from drengine.actions.access.read_access import with_validations
from drengine.actions.action import ReadAction, StepContext, Verified
from drengine.actions.key_use.instances import short_name
from drengine.actions.key_use.key_users import gap_task
from drengine.actions.lookup.storage import try_read
from drengine.actions.sql.lost_settings import find_server_losses
from drengine.actions.task_outputs import task_outputs
from drengine.actions.vaults.await_vault import require_access
from drengine.actions.vaults.diagnose_vault import (
    NEEDS_VAULT,
    OWN_ACCESS,
    list_found_consumers,
    read_chains,
    recover_command,
    vault_in,
    was_deleted,
)
from drengine.actions.vaults.vault_operator import VAULT_ADMINISTRATOR, list_removal_tasks
from drengine.common.canonical_json import JsonObject
from drengine.common.text import format_names
from drengine.engine.state.tasks import DATABASE_OWNER, ManualTask
from drengine.estate.access.chain import AccessChain, Link, LinkState
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.left_out import LeftOut, ask_first_if_excluded
from drengine.estate.access.network import endpoint_cause, passes_firewall
from drengine.estate.access.reading import AccessReading, EndpointFault, key_name
from drengine.estate.access.vault_reading import VaultRead
from drengine.estate.consumers.key_state import HasKey, format_key_count
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, SQL_SERVER, kind_of
from drengine.estate.recovery.outcome import LOSSES
from drengine.estate.recovery.purpose import DIAGNOSES_VAULT, PROVES_VAULT, REPAIRS_VAULT
from drengine.runbook.types.catalogue import ActionSpec, Repeat
from drengine.runbook.types.findings import ok, warn
from drengine.runbook.types.runbook import task_id

_RULE: Final = "users"


class ProveVaultConsumers(ReadAction):
    """Wait until no link of any consumer is broken. The evidence is like that of `proof.users`."""

    async def start(self, ctx: StepContext) -> JsonObject:
        await require_access(ctx)
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        reading = await read_chains(ctx, list_found_consumers(ctx))
        reading = await with_validations(ctx.cloud, reading)
        chains, planned = diagnose(reading).chains, ctx.plan["key_vault"]
        without_key = list(filter(None, (_describe_doubt(ctx, reading, chain) for chain in chains)))
        tasks = list(_list_tasks(ctx, vault_in(reading)))
        if was_deleted(ctx):
            tasks += map(_task_to_reconnect, reading.endpoint_faults)
        tasks += (_task_to_confirm(ctx, row["id"], row["name"]) for row in without_key)
        losses = []
        for server in (chain.consumer for chain in chains if chain.consumer.type == SQL_SERVER):
            databases, _ = await try_read(ctx.cloud.consumers.databases(server.id))
            losses += find_server_losses(ctx, server, databases or ())
        tasks += [loss.task for loss in losses if loss.task]
        lost = [{"kind": str(loss.kind), "name": name} for loss in losses for name in loss.names]
        with_key = len(chains) - len(without_key)
        evidence = {
            "with_key": with_key,
            "total": len(chains),
            "without_key": without_key,
            "stopped": [short_name(instance) for instance in planned["stopped"]],
            "gaps": planned["gaps"],
            "subscriptions": planned["subscriptions"],
            LOSSES: lost,
        }
        findings = [warn(_RULE, f"{row['name']}: {row['why']}") for row in without_key]
        is_certain = all(row["has_key"] == HasKey.NO for row in without_key)
        count = ok(_RULE, format_key_count(with_key, len(chains), is_certain=is_certain))
        return Verified((count, *findings), task_outputs(ctx, tasks) if tasks else {}, evidence)

    def manual(self, ctx: StepContext) -> str:
        return f"{recover_command(ctx)} --new --out plan.json"


def _describe_doubt(
    ctx: StepContext, reading: AccessReading, chain: AccessChain
) -> dict[str, Any] | None:
    """Return the evidence for a consumer that isn't known to have its key; None if it is."""
    consumer = chain.consumer
    links = dict(chain.links)
    is_key_tried = any(other.has_validated(chain.access.key_in_use) for other in reading.consumers)
    if is_key_tried and links[Link.KEY].state is LinkState.UNREAD:
        del links[Link.KEY]  # an undelete also takes the operator's role to read it
    is_untested = links[Link.NETWORK].state is LinkState.UNREAD and not chain.access.inaccessible
    if is_untested and reading.store and passes_firewall(consumer, reading.store):
        del links[Link.NETWORK]  # as for an HSM, if Azure refuses the key validation
    doubts = [link.evidence for link in links.values() if link.state is not LinkState.OK]
    was_down = consumer.id in stored_outputs(ctx, DIAGNOSES_VAULT).get("down", ())
    is_online_again = was_down and not (chain.lacks_key or chain.access.unread)
    if not doubts or is_online_again:
        return None
    return {
        "id": consumer.id,
        "name": consumer.name,
        "kind": kind_of(consumer.type).singular,
        "type": consumer.type,
        "to_switch": chain.is_broken and consumer.type == MANAGED_INSTANCE,
        "has_key": str(HasKey.NO if chain.is_broken else HasKey.UNKNOWN),
        "why": doubts[0],
    }


def _task_to_confirm(ctx: StepContext, consumer_id: str, name: str) -> ManualTask:
    text = f"check whether {name} can use the key; this shows how, and offers to restore its access"
    task = ManualTask(
        task_id("confirm-key", ctx.root, consumer_id),
        VAULT_ADMINISTRATOR,
        text,
        recover_command(ctx, including=consumer_id),
    )
    return ask_first_if_excluded(task, consumer_id, LeftOut.of_plan(ctx.requested).excluded)


def _task_to_reconnect(fault: EndpointFault) -> ManualTask:
    cause = endpoint_cause(fault)
    text = f"{cause.problem}. If anything uses it, {cause.remedy}"
    return ManualTask(task_id("vault-endpoint", fault.endpoint.id), cause.team, text, cause.command)


def _list_tasks(ctx: StepContext, vault: VaultRead) -> Iterator[ManualTask]:
    name, planned = ctx.target_vault.name, ctx.plan["key_vault"]
    repaired, excluded = stored_outputs(ctx, REPAIRS_VAULT), LeftOut.of_plan(ctx.requested).excluded
    before = stored_outputs(ctx, DIAGNOSES_VAULT).get(OWN_ACCESS, repaired.get(OWN_ACCESS))
    if before is not None:
        yield from list_removal_tasks(vault, ctx.where.principal, before)
    if was_deleted(ctx):
        lost = "its locks and Event Grid subscriptions"
        if vault.live is None or vault.live.uses_roles:
            lost = f"the role assignments of people and other applications, and {lost}"
        text = (
            f"restore what the deletion of {name} has removed: {lost}. Check its diagnostics and"
            " private endpoints, too"
        )
        if excluded:
            text += f". Restore no role of {format_names(excluded)}, which the repair left out"
        yield ManualTask(task_id("after-undelete", ctx.root), VAULT_ADMINISTRATOR, text)
    for change in repaired.get("sent", {}).values():
        if "exp" in change.get("attributes", {}):
            key = key_name(change["change"])
            text = f"rotate {key} in {name}: its new expiration date is about three months away"
            yield ManualTask(task_id("rotate-key", change["change"]), VAULT_ADMINISTRATOR, text)
    if stopped := [short_name(instance) for instance in planned["stopped"]]:
        text = f"once {format_names(stopped)} is started again, check that it has its key"
        again = recover_command(ctx)
        yield ManualTask(task_id("stopped-instance", *stopped), DATABASE_OWNER, text, again)
    yield from (replace(gap_task(gap), owner=VAULT_ADMINISTRATOR) for gap in planned["gaps"])


ACTIONS: Final = (
    ProveVaultConsumers(
        ActionSpec(
            name=PROVES_VAULT,
            title="Check that every consumer of a vault has its key",
            repeat=Repeat.READ,
            expected_ms=20_000,
            recovers=True,
            needs=NEEDS_VAULT,
            reads=("inventory",),
        )
    ),
)
