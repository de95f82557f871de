"""Collect the work that others did for a recovery, and the bounds that it leaves for its times.

Stored times and verdicts change only through records that no earlier release wrote, so bundles of
those releases verify as before.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from drengine.engine.state.run import RunStatus, StepState, StepStatus
from drengine.estate.consumers.auto_heal import NOTICE_MS
from drengine.estate.recovery import purpose
from drengine.estate.recovery.outside_work import FOUND_CAUSES, OutsideWork
from drengine.evidence.facts.proofs import consumer_search_of
from drengine.evidence.facts.trace import ChainTrace
from drengine.evidence.facts.types import Moment
from drengine.runbook.types.catalogue import READ_ACCESS

_FOR_KEYS: Final = (*purpose.RESTORES_KEY_ACCESS, *purpose.RESTORES_RESOURCES)
_FOR_SERVICE: Final = (
    *(*_FOR_KEYS, *purpose.SWITCHES_CONSUMER, purpose.FAILS_OVER_GROUP),
    *(*purpose.REVALIDATES, *purpose.REVALIDATES_SERVER),
)


def list_outside_work(traces: Sequence[ChainTrace]) -> tuple[OutsideWork, ...]:
    """Return what the run has found done by others, and the key steps that people marked done."""
    works = [*traces[0].outside_work, *_infer_repair(traces)]
    noted_actions = {work.action for work in works}
    for trace in traces:
        for step in trace.outline.runbook.steps:
            history = trace.steps[step.id]
            is_manual = history.marks and not trace.state.steps[step.id].has_sent
            if (
                is_manual
                and history.done
                and step.action in purpose.RESTORES_KEY_ACCESS - noted_actions
            ):
                works.append(OutsideWork(step.action, step.id, None, history.done.at_ms))
    gates = [gate for trace in traces for gate in trace.people.gates]
    approvals = (
        decision for gate in gates for decision in gate.decisions if decision.said == "approved"
    )
    first_ms = min((approval.at.at_ms for approval in approvals), default=None)
    passed = (gate.decided for gate in gates if gate.outcome == "approved")
    passed_ms = min((moment.at_ms for moment in passed if moment), default=None)
    return tuple(
        replace(work, before_approval=_is_before(work, first_ms, passed_ms)) for work in works
    )


def _infer_repair(traces: Sequence[ChainTrace]) -> list[OutsideWork]:
    """Return the repair that a triage neither sent nor saw, although its consumers have recovered.

    It came before the first reading, or the operator may not read what was broken.
    """
    root = traces[0]
    was_broken = any(FOUND_CAUSES in step.outputs for step in root.state.steps.values())
    only_proves = root.state.first_record["inputs"].get(purpose.ONLY_PROVE)
    if not (was_broken or only_proves):
        return []
    if root.outside_work or root.state.status is not RunStatus.FINISHED:
        return []
    search = consumer_search_of(traces)
    if (
        search is None
        or search.without_key
        or any(step.has_sent for step in _steps_with(_FOR_KEYS, traces))
    ):
        return []
    if only_proves:
        # Only the end of the watch rules out a cached key, but the service was seen at its start.
        seen_ms = min(step.ended_ms or 0 for step in _steps_with((READ_ACCESS,), traces))
        return [OutsideWork(READ_ACCESS, "the outage", None, seen_ms)]
    steps = _steps_with((*_FOR_SERVICE, *purpose.TRIES_KEY), traces)
    by_ms = max((step.ended_ms or 0 for step in steps), default=root.state.finished_ms or 0)
    may_be_own = not root.state.holder.startswith("0")  # it begins with the number of moves
    return [
        OutsideWork(purpose.REPAIRS_ACCESS, "the key access", None, by_ms, may_be_own=may_be_own)
    ]


def _is_before(work: OutsideWork, first_ms: int | None, passed_ms: int | None) -> bool | None:
    """Whether work came before anyone approved (True), or after a gate had passed (False)."""
    if first_ms is None or work.by_ms < first_ms:
        return True
    if work.after_ms is not None and passed_ms is not None and work.after_ms > passed_ms:
        return False
    return None


def bound_keys_back(
    traces: Sequence[ChainTrace], start_ms: int, confirmed_ms: int
) -> tuple[int, int]:
    """Return the earliest and the latest time at which the keys were back.

    Parameters:
        confirmed_ms: when the last step for the keys ended, even if it found nothing to do.
    """
    works = [work for work in list_outside_work(traces) if work.action in _FOR_KEYS]
    if not works:
        return confirmed_ms, confirmed_ms
    own_ms = [step.ended_ms or 0 for step in _steps_with(_FOR_KEYS, traces) if step.has_sent]
    done_ms = max([*own_ms, *(work.by_ms for work in works)])
    latest_ms = confirmed_ms
    if _is_work_proof(traces, done_ms):
        latest_ms = done_ms
    elif serving := served_by_others_since(traces):
        latest_ms = serving.at_ms + NOTICE_MS  # no database stays online longer without its key
    latest_ms = min(latest_ms, confirmed_ms)
    earliest_ms = max([*own_ms, *(work.after_ms or start_ms for work in works)])
    return min(earliest_ms, latest_ms), latest_ms


def _is_work_proof(traces: Sequence[ChainTrace], done_ms: int) -> bool:
    """Whether the keys were usable once the work was done. A role or an endpoint takes a while."""
    if not traces[0].outside_work:
        return False  # a step that was only marked as done has no time of its own
    revalidations_ms = (step.intent_at_ms or 0 for step in _steps_with(purpose.REVALIDATES, traces))
    if max([traces[0].seen_down_ms, *revalidations_ms]) > done_ms + NOTICE_MS:
        return False  # databases were still down, so something else may have been broken
    slow_steps = _steps_with((purpose.REPAIRS_ACCESS, *purpose.RESTORES_RESOURCES), traces)
    return all(step.status is StepStatus.SKIPPED and not step.error for step in slow_steps)


def earliest_service_ms(traces: Sequence[ChainTrace], start_ms: int) -> int | None:
    """Return when the service was last known to be down, if others restored it; else None."""
    if not _is_left_to_others(traces):
        return None
    root = traces[0]
    return max(start_ms, root.seen_down_ms, *(work.after_ms or 0 for work in root.outside_work))


def served_by_others_since(traces: Sequence[ChainTrace]) -> Moment | None:
    """Return since when the waiting run saw all databases online, if it had nothing left to do."""
    return traces[0].serving_since if _is_left_to_others(traces) else None


def _is_left_to_others(traces: Sequence[ChainTrace]) -> bool:
    """Whether others did work, and the run sent no request that restores a consumer."""
    if not (traces[0].outside_work or _infer_repair(traces)):
        return False
    return not any(step.has_sent for step in _steps_with(_FOR_SERVICE, traces))


def _steps_with(actions: Collection[str], traces: Sequence[ChainTrace]) -> list[StepState]:
    return [
        trace.state.steps[step.id]
        for trace in traces
        for step in trace.outline.runbook.steps
        if step.action in actions
    ]
