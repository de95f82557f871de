"""Before a repair or an undelete, ask its gate again if the loss may be a new one.

`estate/access/occurrence` decides. An action takes part by implementing `list_due_repairs`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from drengine.actions.lookup.cached_reads import CachedReads
from drengine.common.json_values import texts
from drengine.driver.check_gates import invalid_gate_in_journal, owner_of
from drengine.driver.context import RunContext, record_step
from drengine.driver.holder_tag import RequestDelay
from drengine.engine.core.gates import guarding_gates
from drengine.engine.core.lifecycle import TRIGGERS
from drengine.engine.state.records import ENGINE, Record, RecordType
from drengine.engine.state.run import MAY_BE_NEW_OUTAGE, StepStatus
from drengine.estate.access.occurrence import (
    INTACT_CAUSES,
    SEEN,
    UNWATCHED_MS,
    SinceApproval,
    find_new_occurrence,
)
from drengine.estate.recovery.outside_work import observation_in, outside_work_in
from drengine.runbook.types.findings import ABOUT
from drengine.runbook.types.runbook import Step

_SIGNS_OF_A_PROCESS: Final = TRIGGERS | {RecordType.RUN_STOPPED, RecordType.RUN_WAITING}


async def check_occurrence(
    active_run: RunContext, step: Step, reads: CachedReads
) -> RequestDelay | None:
    """Void a step's gate if its approval was for another occurrence, and return why; else None.

    Raises:
        DrError: a read failed.
    """
    if invalid_gate_in_journal(active_run, step):
        return None  # it asks again anyway
    env = active_run.env
    ctx = replace(active_run.step_context(step.id), cloud=reads)
    repairs = await env.registry.actions[step.action].list_due_repairs(ctx)
    for gate in guarding_gates(active_run.lineage(step.id)) if repairs else ():
        if gate.step_state.status is not StepStatus.SUCCEEDED or not gate.is_nearest:
            continue
        owner = owner_of(active_run, gate.state.run)
        records = list(env.store.read(owner.chain.run))
        since = _read_since_approval(records, gate.step.id, env.clock.now_ms())
        since = replace(
            since, intact=env.read_intact_links(), revocations=env.read_later_revocations()
        )
        occurrence = find_new_occurrence(repairs, since)
        if occurrence:
            body = {
                "why": occurrence.why,
                SEEN: occurrence.seen,
                MAY_BE_NEW_OUTAGE: occurrence.may_be_new_outage,
            }
            record_step(owner, RecordType.GATE_VOIDED, gate.step.id, body)
            return RequestDelay(occurrence.why, not_before_ms=0)
    return None


def _read_since_approval(records: Sequence[Record], gate_id: str, now_ms: int) -> SinceApproval:
    """Return what the journal shows since the newest approval of a gate that has passed."""
    approved_ms, passed_at = 0, 0
    seen: set[str] = set()
    for position, record in enumerate(records):
        if record.body.get("step") != gate_id:
            continue
        if record.type is RecordType.GATE_REQUESTED:
            approved_ms = record.at_ms  # an approver's clock may be behind
            facts = (finding.get("facts") or {} for finding in record.body["findings"])
            seen.update(fact[ABOUT] for fact in facts if ABOUT in fact)
        elif record.type is RecordType.GATE_APPROVED:
            sent_ms = min(record.body.get("sent_at", record.at_ms), record.at_ms)
            approved_ms = max(approved_ms, sent_ms)
        elif record.type is RecordType.STEP_SUCCEEDED:
            passed_at = position
        elif record.type is RecordType.GATE_VOIDED:
            seen.update(record.body.get(SEEN, ()))
    repaired_ms = {
        work.subject: work.by_ms for record in records for work in outside_work_in(record)
    }
    for record in records:
        repaired_ms |= dict.fromkeys(texts(observation_in(record).get(INTACT_CAUSES)), record.at_ms)
    ended_ms = _find_end_of_process(records[passed_at:])
    unwatched_ms = 0 if ended_ms is None else now_ms - ended_ms
    return SinceApproval(approved_ms, repaired_ms, unwatched_ms=unwatched_ms, seen=seen)


def _find_end_of_process(records: Sequence[Record]) -> int | None:
    """Return when the process that wrote the first record was last heard of; None if it still runs.

    The workers of a fleet count as one process, as long as they take their turns in time.
    """
    last = records[0]
    for record in records:
        if record.type is RecordType.RUN_OPENED:
            is_next_turn = "until" in last.body and record.at_ms - last.at_ms <= UNWATCHED_MS
            if not is_next_turn:
                return last.at_ms
            last = record
        elif record.type in _SIGNS_OF_A_PROCESS and record.actor == ENGINE:
            last = record
    return None
