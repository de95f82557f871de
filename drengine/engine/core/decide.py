"""Decide what a run does next from its state.

If the response to a request is lost, the effect may still appear late. It counts as absent only
after a quiet period and a second check. An action that must not be repeated then waits for a
person.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.engine.core.commands import (
    Append,
    Decision,
    Do,
    DriverSession,
    RunChild,
    StepCommand,
    StopReason,
)
from drengine.engine.core.optional_commands import abandon
from drengine.engine.core.retry import (
    SERVER_ERROR_MS,
    error_body,
    how_to_resolve,
    next_attempt_ms,
    next_step,
    outage_of,
    waited_ms,
)
from drengine.engine.core.rollback import (
    IN_FLIGHT,
    decide_after_clean_up,
    decide_undo,
    end_early,
    may_clean_up,
    must_end_early,
    why_rejected,
)
from drengine.engine.core.scope import (
    count_of,
    expected_of,
    first_invalid_gate,
    items_of,
    scope_of,
    text_of,
    why_compromised,
    why_not_sending,
)
from drengine.errors import DrError, Waiting
from drengine.model.canonical import Json, JsonObject
from drengine.model.catalogue import ActionSpec, Repeat
from drengine.model.ids import root_of
from drengine.model.plan import PlanPart
from drengine.model.records import RecordType as R
from drengine.model.run import ENDS_RUN, LEFT_OUT, Effect, RunState, RunStatus, StepState
from drengine.model.run import StepStatus as S
from drengine.model.runbook import Runbook, Step, StepKind, leading
from drengine.runbook.expressions import evaluate
from drengine.shell import command

CHECKS_NEEDED: Final = 2
"""An effect may become visible late, so one "absent" after a lost response proves nothing."""

_MAX_LOST_SENDS: Final = 3
"""How often in a row a lost request that had no effect is sent without a delay.

After that it counts as a server error, which may be transient: a service that is out of capacity
responds to every request with one.
"""


@dataclass(frozen=True, slots=True)
class _Case:
    """Everything that a decision about one step may depend on."""

    runbook: Runbook
    part: PlanPart
    specs: Mapping[str, ActionSpec]
    state: RunState
    session: DriverSession
    now_ms: int
    scope: dict[str, Json]
    cleans_up: bool = False

    @property
    def rolls_back(self) -> bool:
        return self.state.rolling_back and self.state.status is not RunStatus.CANCELLED

    def spec(self, step: Step) -> ActionSpec:
        return self.specs[step.action]

    def needs_done(self, step: Step) -> bool:
        """Whether a step's needs are done; a skipped need counts once its own needs are done.

        So skipping a step early does not bypass the gates before it. In a rollback, a clean-up step
        waits only for other clean-up steps.
        """
        if self.cleans_up:
            return may_clean_up(self.runbook, step, self.state)
        return all(self._is_past(self.runbook.step(need)) for need in step.needs)

    def _is_past(self, step: Step) -> bool:
        status = self.state.steps[step.id].status
        return status.is_done and (status is not S.SKIPPED or self.needs_done(step))

    def waited_ms(self, since_ms: int) -> int:
        """Return how long this process has waited for something that began at `since_ms`."""
        return waited_ms(since_ms, self.state.opened_ms, self.now_ms)

    def is_timed_out(self, st: StepState, since_ms: int, limit_ms: int) -> bool:
        """Whether a check that ended after the time limit still had no result.

        Time can pass without a check, because the machine slept or was too busy. So the service is
        asked once more before the step times out.
        """
        checked_ms = waited_ms(since_ms, self.state.opened_ms, st.recorded_ms)
        return min(checked_ms, self.waited_ms(since_ms)) > limit_ms

    @property
    def may_begin(self) -> bool:
        """Whether anything new may start; operations in progress are polled even if not."""
        state, session = self.state, self.session
        held = bool(why_not_sending(state, cleans_up=self.cleans_up))
        return not (held or session.stopping or session.halted)

    @property
    def held(self) -> str:
        """Why a checked step goes back to pending; empty if it does not.

        What was checked before a pause may have changed after it, so it is checked again.
        """
        is_paused = why_not_sending(self.state, cleans_up=self.cleans_up) == "paused"
        return self.session.halted or ("the run is paused" if is_paused else "")


@dataclass(frozen=True, slots=True)
class _Next:
    """The decision about one step: commands to perform now, or a time to decide again."""

    commands: tuple[Append | StepCommand | RunChild, ...] = ()
    wake_at_ms: int | None = None


_NOTHING = _Next()


def _do(do: Do, step: Step) -> _Next:
    return _Next((StepCommand(do, step.id),))


def _record(step: Step, record: R, **body: Any) -> _Next:
    return _Next((Append(step.id, record, {"step": step.id, **body}),))


def _fail(step: Step, **error: Any) -> _Next:
    error = {"kind": "StepFailed", "exit_code": 4, **error}
    return _record(step, R.STEP_FAILED, error=error)


def decide(
    runbook: Runbook,
    part: PlanPart,
    specs: Mapping[str, ActionSpec],
    state: RunState,
    session: DriverSession,
    now_ms: int,
) -> Decision:
    """Return what to do now, when to decide again, or why the run stops."""
    if state.status in (RunStatus.FINISHED, RunStatus.ROLLED_BACK):
        return Decision(stop_reason=stop_reason_of(state.status))
    if state.cut_off and must_end_early(state):
        return end_early("a process ended in the middle of its work")
    if why := why_rejected(state):
        return end_early(why)
    case = _Case(runbook, part, specs, state, session, now_ms, scope_of(state, part))
    following = [_next_of(case, step) for step in runbook.steps if step.id not in session.busy]
    commands = [command for each in following for command in each.commands]
    wakes = [each.wake_at_ms for each in following if each.wake_at_ms is not None]
    if session.stopping:  # start no reads: the service may take arbitrarily long
        appends = [each for each in commands if isinstance(each, Append)]
        if len(appends) < len(commands):
            wakes.append(now_ms)
        commands = list(appends)
    wake = min(wakes, default=None)
    if commands or session.busy or (wake is not None and not session.stopping):
        return Decision(tuple(commands), wake)
    if case.rolls_back and state.clean_up:
        return decide_after_clean_up(runbook, specs, state, session, _reasons(case))
    if case.rolls_back and not session.parked:
        if (waits := _why_not_undoing(case)) is not None:
            return Decision(stop_reason=waits, reasons=_reasons(case))
        return decide_undo(runbook, specs, state, session, now_ms)
    return replace(_stop(case), wake_at_ms=wake)


def _next_of(case: _Case, step: Step) -> _Next:
    st = case.state.steps[step.id]
    left_ms = case.session.time_left_ms.get(step.id) if case.may_begin else None
    if left_ms is not None and (end := abandon(case.runbook, step, st, case.now_ms + left_ms)):
        return _Next((end,))
    if not case.rolls_back:
        return _STATES[st.status](case, step, st)
    if step.id in case.state.clean_up:
        return _STATES[st.status](replace(case, cleans_up=True), step, st)
    return _IN_ROLLBACK[st.status](case, step, st)


def _stop(case: _Case) -> Decision:
    stop_reason, reasons = _stop_reason(case), _reasons(case)
    if stop_reason in (
        StopReason.FAILED,
        StopReason.REFUSED,
        StopReason.UNKNOWN,
    ) and must_end_early(case.state):
        return end_early("; ".join(reasons))
    return Decision(stop_reason=stop_reason, reasons=reasons)


def _pending(case: _Case, step: Step, st: StepState) -> _Next:
    if not case.may_begin or not case.needs_done(step):
        return _NOTHING
    if st.status is S.PENDING and st.not_before_ms > case.now_ms:
        return _Next(wake_at_ms=st.not_before_ms)
    if not (case.cleans_up or st.is_in_flight) and (reason := _why_run_ends(case.state)):
        return _record(step, R.STEP_SKIPPED, reason=reason)
    if step.clean_up_until and not case.cleans_up:
        reason = f"not needed: the run continued with {step.clean_up_until}"
        return _record(step, R.STEP_SKIPPED, reason=reason)
    try:
        if step.when is not None and not evaluate(step.when, case.scope):
            condition = step.when.removeprefix("${").removesuffix("}")
            reason = f"not needed: the runbook has this step only if {condition}"
            return _record(step, R.STEP_SKIPPED, reason=reason)
        return _begin(case, step, st)
    except DrError as error:
        return _record(step, R.STEP_FAILED, error=error_body(error, case.state.run))


def _why_run_ends(state: RunState) -> str:
    """Return why the engine skipped a step and with it the rest of the run; empty if it didn't.

    No later step may begin, even if the cause is gone: the skipped step may have been its guard.
    """
    skipped = (st for st in state.steps.values() if st.status is S.SKIPPED)
    return next((str(st.outputs[ENDS_RUN]) for st in skipped if ENDS_RUN in st.outputs), "")


def _begin(case: _Case, step: Step, st: StepState) -> _Next:
    if step.kind is StepKind.GATE:
        return _do(Do.REQUEST_GATE, step)
    if step.kind is StepKind.DELIVERY and step.delivery is not None:
        return _record(
            step,
            R.DELIVERY_REQUESTED,
            kind=step.delivery.kind,
            ask=text_of(step.delivery.ask, case.scope),
            expects=expected_of(step.delivery, case.scope),
            generation=st.generation,
        )
    return _record(step, R.STEP_BEGUN, attempt=st.attempt + 1, generation=st.generation)


def _stuck(case: _Case, step: Step, st: StepState) -> _Next:
    at = next_attempt_ms(step.retry, st)
    if at is None and step.optional and case.may_begin and st.effect is not Effect.IN_FLIGHT:
        why = (st.error or {}).get("message", "it was refused")
        return _record(step, R.STEP_SKIPPED, reason=f"the run continues without it: {why}")
    if at is None or not case.may_begin or not case.needs_done(step):
        return _NOTHING
    if at > case.now_ms and not st.reopened:
        return _Next(wake_at_ms=at)
    return _pending(case, step, st)


def _checking(case: _Case, step: Step, st: StepState) -> _Next:
    if case.held:
        return _record(step, R.STEP_HELD, why=case.held)
    if not case.may_begin:
        return _NOTHING
    if st.lost_sends >= max(step.retry.attempts, _MAX_LOST_SENDS):
        return _fail(
            step,
            code="DR-S001",
            message=f"{case.spec(step).title}: sent {st.lost_sends} times, each time without an"
            f" effect; the last time: {st.lost_why}",
            hint=next_step(case.state.run),
            transient=True,
            patience_ms=SERVER_ERROR_MS,
        )
    return _do(Do.CHECK, step)


def _probing(case: _Case, step: Step, st: StepState) -> _Next:
    if not case.may_begin:
        return _NOTHING
    if step.kind is StepKind.RUNBOOK or case.spec(step).repeat is Repeat.READ:
        return _do(Do.CHECK, step)
    if case.is_timed_out(st, st.entered_ms, case.spec(step).timeout_ms):
        return _fail(
            step,
            code="DR-S004",
            message="Could not determine whether the step took effect:"
            f" {st.detail or 'no check said why'}. This process sent no request",
            hint=command("drengine resume {}   # checks again", root_of(case.state.run)),
        )
    if st.not_before_ms > case.now_ms:
        return _Next(wake_at_ms=st.not_before_ms)
    return _do(Do.PROBE, step)


def _cleared(case: _Case, step: Step, st: StepState) -> _Next:
    del st
    if case.held:
        return _record(step, R.STEP_HELD, why=case.held)
    if not case.may_begin:
        return _NOTHING
    if step.kind is StepKind.RUNBOOK:
        return _do(Do.FAN_OUT, step)
    reads = case.spec(step).repeat is Repeat.READ
    return _do(Do.OBSERVE if reads else Do.SEND, step)


def _sending(case: _Case, step: Step, st: StepState) -> _Next:
    # The step is not busy, so the process that sent the request is gone, and the response with it.
    del case, st
    return _record(step, R.ANSWER_LOST, why="the process ended before an answer was recorded")


def _in_doubt(case: _Case, step: Step, st: StepState) -> _Next:
    spec = case.spec(step)
    if st.looks >= CHECKS_NEEDED:
        if spec.repeat is Repeat.NEVER:
            return _unknown(case, step, st)
        why = "absent after the quiet period, twice"
        return _record(step, R.DOUBT_CLEARED, looks=st.looks, why=why)
    since = st.entered_ms if st.in_doubt_since_ms is None else st.in_doubt_since_ms
    if case.is_timed_out(st, since, spec.timeout_ms):
        return _unknown(case, step, st)
    # The first probe is early, because finding the effect settles the doubt at once. Not finding it
    # counts only after the quiet period (`engine/send`).
    at = st.not_before_ms
    return _do(Do.PROBE, step) if at <= case.now_ms else _Next(wake_at_ms=at)


def _unknown(case: _Case, step: Step, st: StepState) -> _Next:
    sent = f"was sent {st.sends} times" if st.sends > 1 else "was sent"
    happened = f"the request {sent}" if st.sends else "someone else may have begun it"
    checked = f"{st.looks} checks did not show it" if st.looks else "no check could show it"
    message = (
        f"{case.spec(step).title}: {happened}, its result is not known ({st.detail}), and"
        f" {checked}. It is not sent again."
    )
    error = {
        "kind": "UnknownOutcome",
        "code": "DR-O001",
        "message": message,
        "hint": how_to_resolve(case.state.run, step.id),
        "exit_code": 12,
    }
    return _record(step, R.OUTCOME_UNKNOWN, intent_at=st.intent_at_ms, looks=st.looks, error=error)


def _running(case: _Case, step: Step, st: StepState) -> _Next:
    limit = step.timeout_ms or case.spec(step).timeout_ms
    if case.is_timed_out(st, st.entered_ms, limit):
        last = f" (last check: {st.detail})" if st.detail else ""
        return _fail(
            step,
            code="DR-S002",
            message=f"after {limit // 1000} s the operation was not seen to end{last}",
            hint=command(
                "drengine resume {}   # later: it follows the operation, nothing is sent again",
                root_of(case.state.run),
            ),
        )
    if st.not_before_ms > case.now_ms:
        return _Next(wake_at_ms=st.not_before_ms)
    return _do(Do.POLL, step)


def _verifying(case: _Case, step: Step, st: StepState) -> _Next:
    if st.not_before_ms > case.now_ms:
        return _Next(wake_at_ms=st.not_before_ms)
    return _do(Do.VERIFY, step)


def _awaiting_approval(case: _Case, step: Step, st: StepState) -> _Next:
    if why := why_compromised(st, case.state):
        return _record(step, R.GATE_VOIDED, why=why)
    if step.gate is None or st.gate is None or not st.gate.suffices(step.gate.approvals):
        return _NOTHING
    return _record(step, R.STEP_SUCCEEDED, outputs={"approvers": list(st.gate.approvers)})


def _fanning_out(case: _Case, step: Step, st: StepState) -> _Next:
    items = items_of(step, case.scope)
    names = [str(item["name"]) for item in items]
    finished = [n for n in names if n in st.children and st.children[n].status.is_over]
    active = [n for n in names if f"{step.id}/{n}" in case.session.busy]
    parked = [n for n in names if f"{step.id}/{n}" in case.session.parked]
    stop_reasons = {n: case.session.parked[f"{step.id}/{n}"] for n in parked}
    # A child that a guard refused has sent nothing, and the problem concerns only that child.
    harmless = (StopReason.WAITING, StopReason.PAUSED, StopReason.REFUSED)
    # Whoever resumed the run knew of the children started earlier; these block no others again.
    old = {n for n, child in st.children.items() if child.began_ms < case.state.opened_ms}
    denied = {n for n in parked if f"{step.id}/{n}" in case.session.denied}
    failed = [n for n in parked if stop_reasons[n] not in harmless and n not in old | denied]
    most = 1 if step.foreach is None else count_of(step.foreach.stop_after_failures, case.scope)
    stops = len(failed) >= most  # children that a person abandoned don't count
    if len(finished) == len(names):
        return _fanned_out(case, step, st, names)
    if not case.may_begin:
        return _NOTHING
    # A child with `first: true` blocks no others once it has stopped, or after a resume.
    holds = {*leading(items)} - {*finished, *parked, *old}
    wave = leading(items) if holds else names
    if step.foreach is not None:
        abandoned = unfinished(st)
        canaries = [n for n in names if n not in abandoned][: step.foreach.canary]
        if any(n not in finished for n in canaries):
            wave = canaries
    waiting = [n for n in wave if n not in finished and n not in active and n not in parked]
    waiting.sort(key=lambda n: f"{step.id}/{n}" in case.session.failed_before)
    if stops:  # start no new child; those that have started run to their end
        waiting = [n for n in waiting if n in st.children]
    if not (waiting or active):
        return _NOTHING
    if (invalid := first_invalid_gate(step, case.runbook, case.state, case.now_ms)) is not None:
        body = {"step": invalid.gate, "why": invalid.why}
        is_approved = case.state.steps[invalid.gate].status is S.SUCCEEDED
        return _Next((Append(invalid.gate, R.GATE_VOIDED, body),)) if is_approved else _NOTHING
    return _Next(tuple(RunChild(step.id, n) for n in waiting[: _free_slots(case, step, active)]))


def unfinished(st: StepState) -> list[str]:
    """Return the abandoned children: they were cancelled or rolled back instead of finishing."""
    return [
        name
        for name, child in st.children.items()
        if child.status.is_over and child.status is not RunStatus.FINISHED
    ]


def _fanned_out(case: _Case, step: Step, st: StepState, names: list[str]) -> _Next:
    abandoned = unfinished(st)
    if len(abandoned) < len(names) or not names:
        outputs: JsonObject = {"children": [str(st.children[n].run) for n in names]}
        if abandoned:
            outputs = {**outputs, LEFT_OUT: abandoned}
        return _record(step, R.ANSWER_DONE, outputs=outputs)
    lost = [f"{name} was {st.children[name].status}" for name in abandoned]
    return _fail(
        step,
        code="DR-S006",
        message=f"no child run finished: {', '.join(lost)}",
        hint=command(
            "Finish the step manually, then: drengine skip {} {} --reason TEXT   # or mark-done"
            " with evidence",
            case.state.run,
            step.id,
        ),
    )


def _stuck_in_rollback(case: _Case, step: Step, st: StepState) -> _Next:
    """In a rollback, find out a request's outcome before undoing anything; once per reopening."""
    del case
    if st.effect is not Effect.IN_FLIGHT or not (st.reopened or st.status is S.PROBING):
        return _NOTHING
    return _record(step, R.DOUBT_RAISED, why="it was sent, and a rollback must know its result")


def _why_not_undoing(case: _Case) -> StopReason | None:
    """Return why a rollback must not undo anything yet, None if it may."""
    steps = case.state.steps.values()
    if any(st.status is S.UNKNOWN and st.effect is Effect.IN_FLIGHT for st in steps):
        return StopReason.UNKNOWN
    in_flight = any(st.status in IN_FLIGHT or st.is_in_flight for st in steps)
    children = (child for st in steps for child in st.children.values())
    if not in_flight and all(child.status.is_over for child in children):
        return None
    if case.session.stopping:
        return StopReason.INTERRUPTED
    return (
        StopReason.PAUSED if case.state.paused or case.session.parent_stopped else StopReason.FAILED
    )


def _children_in_rollback(case: _Case, step: Step, st: StepState) -> _Next:
    """In a rollback, drive the open children, so that they roll themselves back."""
    if case.state.paused or case.session.stopping:
        return _NOTHING
    names = [name for name, child in st.children.items() if not child.status.is_over]
    active = [n for n in names if f"{step.id}/{n}" in case.session.busy]
    waiting = [n for n in names if n not in active and f"{step.id}/{n}" not in case.session.parked]
    return _Next(tuple(RunChild(step.id, n) for n in waiting[: _free_slots(case, step, active)]))


def _free_slots(case: _Case, step: Step, active: list[str]) -> int:
    """Return how many more children of a step may be driven now."""
    most = 1 if step.foreach is None else count_of(step.foreach.parallel, case.scope)
    return max(most - len(active), 0)


def _nothing(case: _Case, step: Step, st: StepState) -> _Next:
    del case, step, st
    return _NOTHING


_STATES: Final = {
    S.PENDING: _pending,
    S.CHECKING: _checking,
    S.PROBING: _probing,
    S.CLEARED: _cleared,
    S.SENDING: _sending,
    S.IN_DOUBT: _in_doubt,
    S.RUNNING: _running,
    S.VERIFYING: _verifying,
    S.AWAITING_APPROVAL: _awaiting_approval,
    S.AWAITING_DELIVERY: _nothing,
    S.FANNING_OUT: _fanning_out,
    S.SUCCEEDED: _nothing,
    S.SKIPPED: _nothing,
    S.FAILED: _stuck,
    S.REFUSED: _stuck,
    S.UNKNOWN: _nothing,
}


_IN_ROLLBACK: Final = {
    **dict.fromkeys(S, _nothing),
    **{status: _STATES[status] for status in IN_FLIGHT},
    **dict.fromkeys((S.FAILED, S.REFUSED, S.PROBING), _stuck_in_rollback),
    S.FANNING_OUT: _children_in_rollback,
}
"""The handlers during a rollback: start nothing, and follow requests in flight to their end."""

_ENDS: Final = {
    RunStatus.CANCELLED: StopReason.CANCELLED,
    RunStatus.FINISHED: StopReason.DONE,
    RunStatus.ROLLED_BACK: StopReason.ROLLED_BACK,
}


def stop_reason_of(ended: RunStatus) -> StopReason:
    """Return the stop reason of a run that is over."""
    return _ENDS[ended]


def _stop_reason(case: _Case) -> StopReason:
    steps = case.state.steps.values()
    parked = set(case.session.parked.values())
    if case.state.status is RunStatus.CANCELLED:
        return StopReason.CANCELLED
    if all(step.status.is_done for step in steps) and not case.state.rolling_back:
        return StopReason.DONE
    if any(step.status is S.UNKNOWN for step in steps) or StopReason.UNKNOWN in parked:
        return StopReason.UNKNOWN
    if case.state.paused or case.session.parent_stopped:
        return StopReason.PAUSED
    if _needs_a_new_start(case, parked):
        return StopReason.NEEDS
    # A step that would be tried again has not failed when its process is asked to end.
    ended = [st.status for st in steps if not (case.session.stopping and outage_of(st))]
    for status, stop_reason in ((S.FAILED, StopReason.FAILED), (S.REFUSED, StopReason.REFUSED)):
        if stop_reason in parked or status in ended:
            return stop_reason
    if case.session.stopping or StopReason.INTERRUPTED in parked:
        return StopReason.INTERRUPTED
    return StopReason.WAITING


def _needs_a_new_start(case: _Case, parked: set[StopReason]) -> bool:
    """Whether every failed step only lacks a secret, which only a new process can be given."""
    failed = [step for step in case.state.steps.values() if step.status is S.FAILED]
    if StopReason.FAILED in parked:
        return False
    waits = [(step.error or {}).get("exit_code") == Waiting.exit_code for step in failed]
    return all(waits) and (bool(waits) or StopReason.NEEDS in parked)


def _reasons(case: _Case) -> tuple[str, ...]:
    out = []
    for step in case.runbook.steps:
        st = case.state.steps[step.id]
        if st.status.is_stuck:
            owner = f" (owner: {name})" if (name := case.runbook.owner_of(step.id)) else ""
            why = f"{step.id}: {(st.error or {}).get('message', st.status)}{owner}"
            out.append(" ".join(why.splitlines()))  # a command's output must not imitate our lines
        elif case.rolls_back and st.status in (S.AWAITING_APPROVAL, S.AWAITING_DELIVERY):
            continue  # a rollback waits for no one
        elif st.status is S.AWAITING_APPROVAL and step.gate and st.gate:
            have, needed = len(st.gate.approvers), st.gate.approvals_needed(step.gate.approvals)
            out.append(f"{step.id}: {have} of {needed} approvals")
        elif st.status is S.AWAITING_DELIVERY and step.delivery:
            so_far = f"{st.progress}; " if st.progress else ""
            out.append(f"{step.id}: {so_far}{st.ask or step.delivery.kind}")
        elif st.status is S.FANNING_OUT:
            out.extend(f"{step.id}/{n}: {st.children[n].status}" for n in unfinished(st))
    if case.session.halted:
        out.append(case.session.halted)
    for name, stop_reason in case.session.parked.items():
        above, _, item = name.partition("/")
        where = above if item == above else name  # as the child run itself is named
        waits_for = case.session.parked_for.get(name, ())
        out.extend(
            [f"{where}/{each}" for each in waits_for] or [f"{name}: child run is {stop_reason}"]
        )
    return tuple(out)
