"""Hold a forced failover whose last check has found a doubt, and show that to its approvers.

A doubt is a primary that isn't proved to be down, or a database that won't arrive. The gate that
asks again records each doubt's id in its request. Only the approvals of such a request accept it;
see `core/gates.find_acceptance_ms`.
"""

from dataclasses import dataclass
from functools import partial
from typing import Final

from drengine.actions.action import PrimaryUnread
from drengine.actions.key_use.ask_written_off import read_primary
from drengine.actions.rules.planned_failovers import list_region_failovers, split_members
from drengine.actions.shapes.groups import RegionFailover
from drengine.actions.sql.new_primaries import read_incomplete
from drengine.common.azure_ids import part_of_id
from drengine.common.cautions import Cause
from drengine.common.gather import each, gather
from drengine.common.times import minutes
from drengine.driver.check_gates import owner_of
from drengine.driver.context import RunContext, record_step
from drengine.driver.holder_tag import RequestDelay
from drengine.engine.core.gates import guarding_gates
from drengine.engine.state.records import RecordType
from drengine.estate.recovery.forced_failover import ACCEPTANCE_MS, PrimaryStatus
from drengine.estate.recovery.written_off import approves_data_loss, describe_return
from drengine.runbook.types.findings import Finding, warn
from drengine.runbook.types.runbook import RunClass

_INTERVAL_MS: Final = 15_000


@dataclass(frozen=True, slots=True)
class Doubt:
    """What approvers must accept, about a primary or else about its secondary's databases."""

    why: str
    is_of_primary: bool


def hold_for_unread(active_run: RunContext, step_id: str, unread: PrimaryUnread) -> RequestDelay:
    """Return how long a failover waits, after voiding its gate if the approvers must decide.

    Raises:
        PrimaryUnread: the runbook has no gate that could ask.
    """
    now_ms = active_run.env.clock.now_ms()
    if not unread.needs_approval:
        active_run.unread_since_ms.setdefault(unread.primary, now_ms)
        return RequestDelay(unread.message, now_ms + _INTERVAL_MS)
    active_run.unread_since_ms.pop(unread.primary, None)
    gates = guarding_gates(active_run.lineage(step_id))
    if not gates:
        raise unread
    # A company's runbook may approve its forced failover at another gate.
    gate = next((gate for gate in gates if approves_data_loss(gate.step)), gates[0])
    # If another group has just voided the gate, its new request may have this doubt already.
    request = gate.step_state.gate
    if gate.is_passed or (request and unread.primary not in request.unread):
        earlier = {} if gate.is_passed else gate.step_state.unread
        body = {"why": unread.message, "unread": {**earlier, unread.primary: unread.message}}
        owner = owner_of(active_run, gate.state.run)
        record_step(owner, RecordType.GATE_VOIDED, gate.step.id, body)
    return RequestDelay(unread.message, not_before_ms=0)


async def read_unread_at_gate(active_run: RunContext, gate_id: str) -> dict[str, Doubt]:
    """Return each doubt that a forced failover's gate shows, by its id.

    All groups are read, so that the approvers aren't asked once for each of them.
    """
    step, gate = active_run.step(gate_id)
    if not (gate.unread or approves_data_loss(step)):
        return {}
    groups = list_groups_to_force(active_run, gate_id)
    # A primary that hangs would delay the first request, and the plan has just asked it.
    primaries = [name_primary(group) for group in groups if gate.began_ms is not None]
    unread, incomplete = await gather(
        each(partial(_read_primary_doubt, active_run, gate_id), primaries),
        each(partial(read_incomplete, active_run.env.cloud), groups),
    )
    doubts = {key: Doubt(row[key], is_of_primary=True) for row in unread for key in row}
    return doubts | {key: Doubt(row[key], is_of_primary=False) for row in incomplete for key in row}


def list_groups_to_force(active_run: RunContext, gate_id: str) -> list[RegionFailover]:
    """Return the groups whose forced failover hasn't ended."""
    if active_run.chain.state.run_class is RunClass.TABLETOP:  # its loss is assumed
        return []
    children = (step.children.items() for step in active_run.chain.state.steps.values())
    ended = {name for named in children for name, child in named if child.status.is_over}
    planned = list_region_failovers(active_run.step_context(gate_id)) or ()
    return [group for group in planned if group["data_loss"] and group["name"] not in ended]


def name_primary(group: RegionFailover) -> str:
    """Return the id of a group's old primary."""
    return split_members(group)[0]["id"]


def note_return(active_run: RunContext, gate_id: str, primary_id: str) -> None:
    """Record that a primary responds, so that its group isn't forced on the present approvals."""
    body = {"why": describe_return([primary_id]), "returned": [primary_id]}
    record_step(active_run, RecordType.NOTE, gate_id, body)


async def _read_primary_doubt(active_run: RunContext, gate_id: str, primary: str) -> dict[str, str]:
    """Return the doubts about a primary, with the reasons. A return is noted instead."""
    primary_id = primary.lower()
    reads = await read_primary(active_run.env.cloud, primary)
    if reads.status is PrimaryStatus.RESPONDS:
        note_return(active_run, gate_id, primary_id)
        return {}
    # What the last check has found is shown, even if the primary is silent again.
    found = active_run.step(gate_id)[1].unread
    doubts = {key: why for key, why in found.items() if f"{key}/".startswith(f"{primary_id}/")}
    if reads.status is not PrimaryStatus.SILENT:
        doubts[reads.name_doubt(primary)] = reads.describe_unread(primary)
    return doubts


def warn_of_unread(doubt_id: str, doubt: Doubt) -> Finding:
    """Return the warning that approvers accept for a doubt."""
    if doubt.is_of_primary:
        return _warn_of_primary(part_of_id(doubt_id, "managedinstances"), doubt.why)
    return _warn_of_incomplete(doubt.why)


def _warn_of_incomplete(why: str) -> Finding:
    text = f"changed since the plan: {why}. What isn't complete there is unavailable afterwards"
    advice = "Only the old primary, or a geo-restore, has all of its data."
    risk = "Changed since the plan, and so perhaps unavailable after the failover"
    return warn("secondary-incomplete", text, advice).caused_by(Cause.DATA_LOSS, risk, [why])


def _warn_of_primary(name: str, why: str) -> Finding:
    validity = f"for {minutes(ACCEPTANCE_MS)} after the last approval"
    advice = (
        "It may still accept writes, which a forced failover loses. Check Azure Service Health, and"
        f" try to connect to it. Your decision counts {validity}."
    )
    risk = (
        f"Approving allows the FORCED failover {validity}. It loses the newest writes of a primary"
        " that can't be read, and may be running"
    )
    return warn("primary-unread", why, advice).caused_by(Cause.UNREAD_PRIMARY, risk, [name])
