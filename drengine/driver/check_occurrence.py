"""Keep an approval to the outage that it was given for, and ask again if that may have ended.

Before a request, each of its nearest gates asks again:

- all its approvers, if access was revoked since, or has worked and was lost again.
  `estate/access/occurrence` decides that. A revocation stops any action that grants access.
- each approver since whose approval was sent no process has driven the run for `UNWATCHED_MS` in
  total. That is for actions with `ApprovalScope.ONE_OUTAGE`, and never for a standing approval.
  After an action's first request, the approval covers the rest of its list, but no repetition.

`renew_early` applies the second rule sooner, so that people can answer while the run works.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any, Final

from drengine.actions.lookup.cached_reads import CachedReads
from drengine.common.canonical_json import JsonObject
from drengine.common.ids import root_of
from drengine.common.json_values import mapping, texts
from drengine.common.text import format_duration, format_names
from drengine.common.times import MINUTE_MS
from drengine.driver.chain import SUSPENDED_SINCE
from drengine.driver.check_gates import invalid_gate_in_journal, owner_of, with_children
from drengine.driver.context import RunContext, record_step
from drengine.driver.holder_tag import RequestDelay
from drengine.driver.rule_checks import planned_actions
from drengine.engine.core.gates import GuardingGate, guarding_gates
from drengine.engine.core.lifecycle import TRIGGERS
from drengine.engine.core.scope import expression_scope, is_irreversible, why_not_sending
from drengine.engine.journal.store import JournalStore
from drengine.engine.run_state import read_state
from drengine.engine.state.records import ENGINE, Record, RecordType
from drengine.engine.state.run import (
    MAY_BE_NEW_OUTAGE,
    STILL_APPROVED_BY,
    CheckedGates,
    GivenApproval,
    RunState,
    RunStatus,
    StepStatus,
)
from drengine.engine.trust.approval import is_standing
from drengine.estate.access.occurrence import (
    INTACT_CAUSES,
    SEEN,
    DueRepair,
    NewOccurrence,
    SinceApproval,
    find_later_revocation,
    find_new_occurrence,
)
from drengine.estate.recovery.outside_work import observation_in, outside_work_in
from drengine.runbook.graph import upstream
from drengine.runbook.types.catalogue import ActionSpec, ApprovalScope
from drengine.runbook.types.findings import ABOUT
from drengine.runbook.types.runbook import Step, StepKind

UNWATCHED_MS: Final = 30 * MINUTE_MS
"""In more time than this, an outage may have ended and another begun without anyone noticing."""

# A command can void a gate, or add a note, without driving the run.
_SIGNS_OF_A_PROCESS: Final = (TRIGGERS - {RecordType.GATE_VOIDED}) | {
    RecordType.RUN_OPENED,
    RecordType.RUN_STOPPED,
    RecordType.RUN_WAITING,
}


@dataclass(frozen=True, slots=True)
class _Gap:
    """The time between the last sign of one process and the start of the next, or a suspension."""

    from_ms: int
    until_ms: int


async def check_occurrence(
    active_run: RunContext, step: Step, reads: CachedReads
) -> RequestDelay | None:
    """Void a step's gates whose approval may be for another outage, and return why; else None.

    All of them are voided at once, so that their approvers can answer side by side.

    Raises:
        DrError: a read failed.
    """
    if invalid_gate_in_journal(active_run, step):
        return None  # it asks again anyway
    env = active_run.env
    action = env.registry.actions[step.action]
    ctx = replace(active_run.step_context(step.id), cloud=reads)
    repairs = await action.list_due_repairs(ctx)
    grantees = {consumer for repair in repairs for consumer in repair.consumers}
    grantees.update(action.list_grantees(ctx))
    is_for_one_outage = _is_for_one_outage(action.spec, ctx.values, repairs)
    if not (repairs or grantees or is_for_one_outage):
        return None

    delay = None
    for gate in _list_passed_gates(active_run, step):
        since = _read_since_approval(active_run, gate)
        occurrence = find_new_occurrence(repairs, since) or find_later_revocation(grantees, since)
        body = _describe_occurrence(occurrence) if occurrence else None
        if body is None and is_for_one_outage:
            body = _check_unwatched(env.store, gate, repairs)
            if body and _continues_list(active_run, step, gate, repairs):
                body = None
        if body:
            owner = owner_of(active_run, gate.state.run)
            record_step(owner, RecordType.GATE_VOIDED, gate.step.id, body)
            delay = RequestDelay(body["why"], not_before_ms=0)
    return delay


def renew_early(active_run: RunContext) -> None:
    """Ask again for an irreversible step that is now near, while the steps before it still run.

    It is near once no other gate or delivery is left before it, also in a child run. Call this
    whenever a gate has passed. It covers the steps of the run's parents, too.
    """
    if why_not_sending(active_run.chain.state):
        return
    for step in active_run.runbook.steps:
        if not _is_coming_request(active_run, step):
            continue
        gates = _list_passed_gates(active_run, step)
        if not gates or _needs_people_first(active_run, step):
            continue
        for gate in gates:
            body = _check_unwatched(active_run.env.store, gate, ())
            if body and not _may_be_left_out(active_run, step):
                owner = owner_of(active_run, gate.state.run)
                record_step(owner, RecordType.GATE_VOIDED, gate.step.id, body)
    if active_run.parent is not None:
        renew_early(active_run.parent.active_run)


def _is_for_one_outage(spec: ActionSpec, values: JsonObject, repairs: Sequence[DueRepair]) -> bool:
    """Whether the action declares that, and this request repairs, grants or can't be undone."""
    if spec.approval_scope is not ApprovalScope.ONE_OUTAGE:
        return False
    if repairs or spec.changes_roles:
        return True
    return spec.irreversible is not None and spec.irreversible.applies(values)


def _list_passed_gates(active_run: RunContext, step: Step) -> list[GuardingGate]:
    gates = guarding_gates(active_run.lineage(step.id))
    return [gate for gate in gates if gate.is_passed and gate.is_nearest]


# What drengine knows to have happened


def _read_since_approval(active_run: RunContext, gate: GuardingGate) -> SinceApproval:
    """Return what the journal, the watchers and the kit show since a gate's oldest approval."""
    env = active_run.env
    seen: set[str] = set()
    repaired_ms: dict[str, int] = {}
    for record in env.store.read(gate.state.run):
        repaired_ms |= {work.subject: work.by_ms for work in outside_work_in(record)}
        repaired_ms |= dict.fromkeys(texts(observation_in(record).get(INTACT_CAUSES)), record.at_ms)
        if record.body.get("step") != gate.step.id:
            continue
        if record.type is RecordType.GATE_REQUESTED:
            facts = (finding.get("facts") or {} for finding in record.body["findings"])
            seen.update(fact[ABOUT] for fact in facts if ABOUT in fact)
        elif record.type is RecordType.GATE_VOIDED:
            seen.update(record.body.get(SEEN, ()))
    approved = gate.step_state.gate
    approvals = approved.approvals if approved else ()
    return SinceApproval(
        approved_ms=min((approval.sent_ms for approval in approvals), default=0),
        repaired_ms=repaired_ms,
        intact=env.read_intact_links(),
        seen=seen,
        revocations=env.read_later_revocations(),
    )


def _describe_occurrence(occurrence: NewOccurrence) -> dict[str, Any]:
    return {
        "why": occurrence.why,
        SEEN: occurrence.seen,
        MAY_BE_NEW_OUTAGE: occurrence.may_be_new_outage,
    }


# What nobody has watched


def _check_unwatched(
    store: JournalStore, gate: GuardingGate, repairs: Sequence[DueRepair]
) -> dict[str, Any] | None:
    """Return the body that voids a gate if too few of its approvals were watched; else None."""
    approved = gate.step_state.gate
    if approved is None or gate.step.gate is None:
        return None
    root = root_of(gate.state.run)
    records = list(store.read(root))
    gaps = _list_gaps(records, ())
    if all(_sum_since(gaps, approval) <= UNWATCHED_MS for approval in approved.approvals):
        return None
    # While its child runs work, a run records nothing itself. There can be hundreds of them.
    children = (state.run for state in with_children(store, read_state(store, root)))
    child_records = (record for run in children if run != root for record in store.read(run))
    gaps = _list_gaps(records, [record.at_ms for record in child_records if _is_sign(record)])

    outdated = {
        approval.actor: _sum_since(gaps, approval)
        for approval in approved.approvals
        if _sum_since(gaps, approval) > UNWATCHED_MS
        and not is_standing(store.record(gate.state.run, approval.seq).body.get("envelope"))
    }
    remaining = [actor for actor in approved.approvers if actor not in outdated]
    if not outdated or approved.keeping(remaining).suffices(gate.step.gate.approvals):
        return None
    names = format_names([actor.rpartition(":")[2] for actor in outdated])
    why = (
        f"no process watched the outage for up to {format_duration(max(outdated.values()))}"
        f" after {names} approved, so it may have ended and begun again"
    )
    if repairs:
        why += ", and access may have been revoked on purpose"
    why += ". To keep watching while people approve, resume the run with --wait, and keep it awake"
    # An unchanged date shows that the thing was broken throughout.
    may_be_new = bool(repairs) and not any(repair.changed_ms for repair in repairs)
    return {"why": why, MAY_BE_NEW_OUTAGE: may_be_new, STILL_APPROVED_BY: remaining}


def _list_gaps(records: Sequence[Record], child_signs_ms: Sequence[int]) -> list[_Gap]:
    """Return the times in which no process is known to have driven a root run.

    The workers of a fleet count as one process, as long as they take their turns in time. A run
    that they have released to wait for people has no next turn.
    """
    gaps = []
    last = records[0]
    for record in filter(_is_sign, records):
        if SUSPENDED_SINCE in record.body:
            gaps.append(_Gap(record.body[SUSPENDED_SINCE], record.at_ms))
        elif record.type is RecordType.RUN_OPENED:
            earlier_ms = (at_ms for at_ms in child_signs_ms if at_ms < record.at_ms)
            ended_ms = max([last.at_ms, *earlier_ms])
            is_next_turn = "until" in last.body and record.at_ms - ended_ms <= UNWATCHED_MS
            if not is_next_turn:
                gaps.append(_Gap(ended_ms, record.at_ms))
        last = record
    return gaps


def _is_sign(record: Record) -> bool:
    """Whether only a process that drives the run can have written a record."""
    if record.type is RecordType.GATE_APPROVED or observation_in(record):
        return True
    is_of_driver = record.type in _SIGNS_OF_A_PROCESS or SUSPENDED_SINCE in record.body
    return is_of_driver and record.actor == ENGINE


def _sum_since(gaps: Sequence[_Gap], approval: GivenApproval) -> int:
    return sum(max(gap.until_ms - max(gap.from_ms, approval.sent_ms), 0) for gap in gaps)


def _continues_list(
    active_run: RunContext, step: Step, gate: GuardingGate, repairs: Sequence[DueRepair]
) -> bool:
    """Whether an action has begun with a gate's approval, and its next request is a new one.

    A repair repeats a request for the same cause. Any other action repeats its own step's.
    """
    intents = list(_list_unrefused_intents(active_run.env.store, gate, step.action))
    causes = {repair.cause for repair in repairs if repair.cause}
    for intent in intents:
        sent_causes = mapping(mapping(intent.body.get("before")).get("causes"))
        is_own = (intent.run, intent.body["step"]) == (active_run.chain.run, step.id)
        if causes & sent_causes.keys() or (is_own and not causes):
            return False
    return bool(intents)


def _list_unrefused_intents(
    store: JournalStore, gate: GuardingGate, action: str
) -> Iterator[Record]:
    """Yield the intents of an action that used a gate's approval, unless Azure refused them."""
    approved_seq = gate.step_state.gate.seq if gate.step_state.gate else 0
    for state in with_children(store, gate.state):
        intents: dict[str, list[Record]] = {}
        for record in store.read(state.run):
            if record.type is RecordType.INTENT:
                intents.setdefault(record.body["step"], []).append(record)
            elif record.type is RecordType.ANSWER_REFUSED:
                intents[record.body["step"]].pop()
        for intent in chain.from_iterable(intents.values()):
            checked = CheckedGates.of_intent(intent.body)
            checked_seq = checked.seqs.get((gate.state.run, gate.step.id), -1) if checked else -1
            if intent.body["action"] == action and checked_seq > approved_seq:
                yield intent


# Which requests are near


def _is_coming_request(active_run: RunContext, step: Step) -> bool:
    """Whether an irreversible step for one outage waits for other work than its gates.

    If it doesn't, its probe comes first, which may show that nothing is left to approve.
    """
    state, env = active_run.chain.state, active_run.env
    step_state = state.steps[step.id]
    if step.irreversible is None or step_state.status is not StepStatus.PENDING:
        return False
    work = (need for need in step.needs if active_run.runbook.step(need).gate is None)
    if all(state.steps[need].status.is_done for need in work):
        return False
    specs = [env.specs[step.action]] if step.kind is StepKind.ACTION else []
    if part := active_run.part.children.get(step.id):
        specs = planned_actions(env.registry, env.load(part), part, env.load)
    if not any(
        spec.irreversible and spec.approval_scope is ApprovalScope.ONE_OUTAGE for spec in specs
    ):
        return False
    return is_irreversible(step, expression_scope(state, active_run.part))


def _needs_people_first(active_run: RunContext, step: Step) -> bool:
    """Whether a gate or delivery is left before a step, in its run or a direct child of that."""
    env, state = active_run.env, active_run.chain.state
    for step_id in upstream(active_run.runbook)[step.id]:
        step_state = state.steps[step_id]
        if step_state.status.is_done:
            continue
        if _asks_people(active_run.runbook.step(step_id)):
            return True
        part = active_run.part.children.get(step_id)
        asking = [other.id for other in env.load(part).steps if _asks_people(other)] if part else []
        if not asking:
            continue
        runs = [child.run for child in step_state.children.values() if env.store.exists(child.run)]
        children = [read_state(env.store, run).steps for run in runs]
        if not runs or not all(steps[name].status.is_done for steps in children for name in asking):
            return True
    return False


def _may_be_left_out(active_run: RunContext, step: Step) -> bool:
    """Whether people have cancelled a child run of the work that a step needs.

    The step may then have nothing left to send. If it has, the gate asks before that request.
    """
    store, steps = active_run.env.store, active_run.chain.state.steps
    runs = [child.run for need in step.needs for child in steps[need].children.values()]
    children = (read_state(store, run) for run in runs if store.exists(run))
    descendants = (state for child in children for state in with_children(store, child))
    return any(_has_cancel(store, state) for state in descendants)


def _has_cancel(store: JournalStore, state: RunState) -> bool:
    """Whether a run is cancelled, or a cancel waits in its inbox."""
    if state.status is RunStatus.CANCELLED:
        return True
    return any(signal.kind == "cancel" for signal in store.peek_signals(state.run))


def _asks_people(step: Step) -> bool:
    return step.gate is not None or step.delivery is not None
