"""Decide whether a run accepts a signal: an approval, a file, a pause or another request.

The engine calls `judge` when it reads a signal, and `app/decisions` calls it before sending one, so
both get the same result. `_decision` has the rules for approvals and rejections; their signatures
are checked in `engine/inbox`. Signals already in the journal are never judged again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto
from typing import Any, Final

from drengine.engine.core.fold import preview
from drengine.engine.core.optional_commands import is_own_action, task_outputs
from drengine.engine.core.rollback import rejection_rolls_back
from drengine.errors import GuardError
from drengine.model.canonical import JsonObject
from drengine.model.findings import Findings
from drengine.model.ids import root_of
from drengine.model.incident import NOTED, TIMES
from drengine.model.records import Draft, Signal
from drengine.model.records import RecordType as R
from drengine.model.run import REJECTED, Effect, RunState, StepState
from drengine.model.run import StepStatus as S
from drengine.model.runbook import Runbook, RunClass, Step, StepKind
from drengine.shell import command


class Reason(StrEnum):
    """Why a signal is ignored. The command line has an exit code for each."""

    WRONG_STATE = auto()  # the run or the step is not at a point where it applies
    NOT_ALLOWED = auto()  # this person may not do it, or no one may
    NO_CHANGE = auto()  # the run is already in the requested state
    ATTEMPT = auto()  # never allowed, but still sent, so that the journal shows the attempt


@dataclass(frozen=True, slots=True)
class Accepted:
    """The record that an accepted signal becomes.

    Attributes:
        before: records that the engine appends first.
    """

    type: R
    body: JsonObject
    before: tuple[tuple[R, JsonObject], ...] = ()


@dataclass(frozen=True, slots=True)
class Ignored:
    """Why a run ignores a signal.

    Attributes:
        hint: what to do instead; empty if that follows from the run's status.
    """

    why: str
    reason: Reason = Reason.WRONG_STATE
    hint: str = ""
    findings: Findings = ()


@dataclass(frozen=True, slots=True)
class Checked:
    """The result of checking the signature or the file that came with a signal.

    Attributes:
        refusal: why it is not accepted; empty if it is.
        record: the fields to add to the signal's record.
        parent_rolls_back: whether a parent run is being rolled back.
    """

    refusal: str = ""
    findings: Findings = ()
    record: JsonObject = field(default_factory=dict)
    parent_rolls_back: bool = False


Judgement = Accepted | Ignored
_NOTHING_FOUND: Final = Checked()
NOTES: Final = ("note", "incident")
"""Signals that decide nothing: they are accepted after a run has ended, and need no driver."""


@dataclass(frozen=True, slots=True)
class _Case:
    """A signal to one step; `step` is None if the runbook cannot be read."""

    signal: Signal
    state: RunState
    runbook: Runbook | None
    step: Step | None
    st: StepState

    def in_status(self, *expected: S) -> Ignored:
        """Return why the signal does not apply to the step, by its kind or its current status."""
        kind, name = self.step.kind if self.step else None, self.st.id
        if kind in _HUMAN_STEPS and S.PENDING in expected:
            return Ignored(_people_only(name).why)
        if kind and S.AWAITING_APPROVAL in expected and kind is not StepKind.GATE:
            return Ignored(f"step {name} is not a gate: it can't be approved or rejected")
        if kind is StepKind.GATE and S.AWAITING_DELIVERY in expected:
            return Ignored(f"step {name} is a gate: it takes an approval, not a delivery")
        listed = " or ".join(f"'{status}'" for status in expected)
        return Ignored(
            f"step {self.st.id} is '{self.st.status}'; this is possible only if it is {listed}"
        )

    def accepted(self, kind: R, *before: tuple[R, JsonObject], **body: object) -> Accepted:
        return Accepted(kind, {"step": self.st.id, **body}, before)


def judge(
    signal: Signal, state: RunState, runbook: Runbook | None, checked: Checked = _NOTHING_FOUND
) -> Judgement:
    """Return the record that a signal becomes, or why the run ignores it.

    Parameters:
        runbook: None if this version cannot parse it; the command line still judges signals then.
        checked: what `engine/inbox` found in the files and signatures.
    """
    said = signal.body
    if state.status.is_over and signal.kind not in NOTES:
        return Ignored(f"run {state.run} is {state.status}")
    is_drill = state.run_class is RunClass.DRILL and state.first_record["cloud"]["lab"] is True
    if signal.actor.startswith("simulated:") and not is_drill:
        why = f"{signal.actor} is simulated by drills; this is not a drill in a lab"
        return Ignored(why, Reason.NOT_ALLOWED)
    if signal.kind == "note":
        return _note(signal, checked)
    if signal.kind == "incident":
        named = {name: str(said.get(name, "")) for name in (*TIMES, "why")}
        return Accepted(R.NOTE, {name: text for name, text in named.items() if text})
    if signal.kind in _RUN_SIGNALS:
        # A run that has to clean up is rolled back instead of cancelled.
        kind = "rollback" if signal.kind == "cancel" and state.must_clean_up else signal.kind
        ignored = _unchanged(kind, state)
        return ignored or Accepted(_RUN_SIGNALS[kind], {"reason": said.get("reason", "")})
    return _judge_step(signal, state, runbook, checked)


def _note(signal: Signal, checked: Checked) -> Judgement:
    """Accept a person's note in any state of the run, because it decides nothing."""
    if checked.refusal:
        return Ignored(checked.refusal, Reason.NOT_ALLOWED, findings=checked.findings)
    said = signal.body
    if "envelope" in said and "envelope" not in checked.record:
        return Ignored("its signature was not checked", Reason.NOT_ALLOWED)
    # Earlier versions read this record, too: they show a note's `why`, and seal its attachment.
    body = {"why": str(said.get("text", "")), NOTED: signal.at_ms, **checked.record}
    if "sha256" in said:
        body |= {
            "attached": "note",
            **{name: said.get(name) for name in ("sha256", "size", "file")},
        }
    return Accepted(R.NOTE, body)


def _judge_step(
    signal: Signal, state: RunState, runbook: Runbook | None, checked: Checked
) -> Judgement:
    name, rule = str(signal.body.get("step")), _STEP_SIGNALS.get(signal.kind)
    st = state.steps.get(name)
    if rule is None:
        return Ignored(f"{signal.kind!r} is not a kind of signal that this version knows")
    if st is None:
        return Ignored(f"run {state.run} has no step '{name}'")
    if signal.kind in ("skip", "mark") and name in state.clean_up:
        return Ignored(
            f"{name} cleans up: it can't be skipped or marked as done",
            Reason.NOT_ALLOWED,
            command("drengine resume {}   # reads back what was done manually", root_of(state.run)),
        )
    if signal.kind not in _IN_ROLLBACK and (state.rolling_back or checked.parent_rolls_back):
        return Ignored(f"run {root_of(state.run)} is being rolled back: nothing new is begun")
    step = next((each for each in runbook.steps if each.id == st.id), None) if runbook else None
    judgement = rule(_Case(signal, state, runbook, step, st))
    if isinstance(judgement, Ignored) and judgement.reason is not Reason.NO_CHANGE:
        return judgement
    if checked.refusal:
        return Ignored(checked.refusal, Reason.NOT_ALLOWED, findings=checked.findings)
    if isinstance(judgement, Ignored):
        return judgement
    return Accepted(judgement.type, {**judgement.body, **checked.record}, judgement.before)


_IN_ROLLBACK: Final = ("resolve", "withdraw")
"""The signals to a step that are still accepted during a rollback."""


def after(state: RunState, runbook: Runbook | None, signal: Signal, checked: Checked) -> RunState:
    """Return the state that a run will have once it has read a signal in its inbox.

    Parameters:
        checked: the result of checking its signature now; the inbox can hold invalid signatures,
            and valid ones expire.
    """
    judgement = judge(signal, state, runbook, checked)
    if isinstance(judgement, Accepted):
        for kind, body in (*judgement.before, (judgement.type, judgement.body)):
            state = preview(state, Draft(kind, signal.actor, body, signal.at_ms, 0))
    return state


def in_reading_order(signals: Sequence[Signal]) -> list[Signal]:
    """Return signals in the order in which a run reads them: attachments before their file."""
    return sorted(signals, key=lambda signal: signal.kind != "attach")


_RUN_SIGNALS: Final[Mapping[str, R]] = {
    "cancel": R.RUN_CANCELLED,
    "pause": R.RUN_PAUSED,
    "continue": R.RUN_CONTINUED,
    "rollback": R.RUN_ROLLBACK,
}


def _unchanged(kind: str, state: RunState) -> Ignored | None:
    if kind == "pause" and state.paused:
        return Ignored(f"{state.run} is paused already", Reason.NO_CHANGE)
    if kind == "continue" and not state.paused:
        return Ignored(f"{state.run} is not paused", Reason.NO_CHANGE)
    root = root_of(state.run)
    if kind == "rollback" and state.run != root:
        return Ignored(
            f"{state.run} is a child run; only a whole run is rolled back",
            hint=command("drengine rollback {} --reason TEXT", root),
        )
    if kind == "rollback" and state.rolling_back:
        return Ignored(f"a rollback of {state.run} was asked for already", Reason.NO_CHANGE)
    return None


def _decision(case: _Case) -> Judgement:
    """Check an approval or a rejection against what the gate currently asks."""
    gate, signal, said = case.st.gate, case.signal, case.signal.body
    if case.st.status is not S.AWAITING_APPROVAL or gate is None:
        return case.in_status(S.AWAITING_APPROVAL)
    if (said.get("request_seq"), said.get("digest")) != (gate.seq, gate.digest):
        return Ignored(
            f"it decides on another request than record {gate.seq}, which gate {case.st.id} asks"
            " now",
            Reason.NOT_ALLOWED,
        )
    breaks_glass = said.get("break_glass") is True
    roles = () if signal.kind == "approve" and gate.takes_any_role else gate.roles
    glass = allows_break_glass(case.step)
    if refusal := check_role_and_reason(case.st.id, roles, said, glass=glass):
        return refusal
    if signal.kind == "approve" and signal.actor in gate.approvers:
        return Ignored(f"{signal.actor} approved gate {case.st.id} already", Reason.NO_CHANGE)
    body: dict[str, Any] = {
        "request_seq": gate.seq,
        "digest": gate.digest,
        "reason": said.get("reason", ""),
        "role": said.get("role", ""),
        "sent_at": signal.at_ms,
    }
    if breaks_glass:
        body["break_glass"] = True
    if signal.kind == "approve":
        return case.accepted(R.GATE_APPROVED, **body)
    why = body["reason"] or "no reason given"
    body["error"] = GuardError(
        f"gate {case.st.id} was rejected by {signal.actor}: {why}",
        hint="Unless the run is paused, it deletes what was made meanwhile, and ends"
        if rejection_rolls_back(case.state)
        else command("drengine resume {}   # asks again", root_of(signal.run)),
        code=REJECTED,
    ).to_json()
    return case.accepted(R.GATE_REJECTED, **body)


def allows_break_glass(step: Step | None) -> bool:
    """Return whether the gate allows break-glass: one person approving alone in an emergency."""
    return step is not None and step.gate is not None and step.gate.break_glass


def check_role_and_reason(
    gate: str, roles: Sequence[str], said: Mapping[str, Any], *, glass: bool
) -> Ignored | None:
    """Return why a decision lacks the role or the reason that a gate requires; else None.

    Parameters:
        said: `role`, `reason` and `break_glass` of the decision.
        glass: whether the runbook allows break-glass at this gate.
    """
    role, reason = str(said.get("role", "")), str(said.get("reason", ""))
    if said.get("break_glass") is True:
        if not glass:
            why = f"break-glass: the runbook does not allow it at gate {gate}"
            return Ignored(why, Reason.NOT_ALLOWED)
        return None if reason.strip() else Ignored("break-glass needs a reason", Reason.NOT_ALLOWED)
    if not roles or role in roles:
        return None
    return Ignored(
        f"gate {gate} asks for {' or '.join(roles)}, not for {role or 'someone without a role'}",
        Reason.NOT_ALLOWED,
        command("Give --as NAME --role {}", roles[0]),
    )


def _withdrawal(case: _Case) -> Judgement:
    """Withdraw an approval, unless a request that depends on it has already been sent."""
    gate, actor, step = case.st.gate, case.signal.actor, case.st.id
    if gate is None or not gate.approvers:
        return Ignored(f"gate {step} has no approval to take back")
    if case.st.status not in (S.AWAITING_APPROVAL, S.SUCCEEDED):
        return case.in_status(S.AWAITING_APPROVAL, S.SUCCEEDED)
    if actor not in gate.approvers:
        return Ignored(
            f"{actor} did not approve what gate {step} asks now,"
            f" {', '.join(gate.approvers)[:_MAX_NAMES_LENGTH]} did",
            Reason.NOT_ALLOWED,
            "You can only withdraw your own approval. Use the same --as NAME as when you approved.",
        )
    if used := _steps_using(case.runbook, step, case.state):
        return Ignored(
            f"too late: {', '.join(used)} of {case.state.run} has begun with that approval",
            hint=command("drengine pause {}   # then nothing new is sent", root_of(case.state.run)),
        )
    reason = case.signal.body.get("reason", "")
    why = f"withdrawn by {actor}: {reason or 'no reason given'}"
    return case.accepted(R.GATE_VOIDED, why=why)


TRANSCRIPT: Final = "ceremony_transcript"
"""The kind of attachment that shows how a restore blob was made."""

_MAX_NAMES_LENGTH: Final = 200
_UNSENT: Final = (S.PENDING, S.PROBING, S.CHECKING, S.CLEARED, S.FAILED, S.REFUSED)


def _steps_using(runbook: Runbook | None, gate: str, state: RunState) -> list[str]:
    """Return the steps after a gate that have begun to use its approval."""
    # A shipped gate approves the shipped steps, so a ticket after it doesn't use the approval.
    added = runbook.added if runbook and gate not in runbook.added else ()
    return [
        step.id
        for step in (runbook.steps if runbook else ())
        if gate in step.needs and state.steps[step.id].status not in _stoppable_statuses(step)
        if step.id not in added or step.irreversible or step.runbook
    ]


def _stoppable_statuses(step: Step) -> tuple[S, ...]:
    # A fan-out can still be stopped: each child checks its parents' gates before it sends.
    return (*_UNSENT, S.FANNING_OUT) if step.kind is StepKind.RUNBOOK else _UNSENT


def _delivery(case: _Case) -> Judgement:
    """Accept the requested file, or a replacement for it as long as no step uses the first."""
    st, sha256 = case.st, case.signal.body.get("sha256")
    body = {"outputs": {"sha256": sha256}}
    if st.status is S.AWAITING_DELIVERY:
        return case.accepted(R.DELIVERY_ACCEPTED, **body)
    if st.status is S.SUCCEEDED and st.outputs.get("sha256") == sha256:
        return Ignored(f"this file is delivered for step {st.id} already (SHA-256 {sha256})")
    why = f"{case.signal.actor} delivered another file in the place of {st.outputs.get('sha256')}"
    return _reopen_delivery(case, R.DELIVERY_ACCEPTED, why, **body)


def _reopen_delivery(case: _Case, kind: R, why: str, **body: object) -> Judgement:
    """Reopen a finished delivery and the gates after it, unless a step uses its file."""
    st, step = case.st, case.step
    if st.status is not S.SUCCEEDED or case.runbook is None or step is None or not step.delivery:
        return case.in_status(S.AWAITING_DELIVERY)
    gates, users = _gates_and_users(case.runbook, st.id, case.state)
    if users:
        return Ignored(
            f"the file for step {st.id} is delivered, and in use by: {', '.join(users)}",
            hint=command(
                "drengine approval withdraw {} {} --reason TEXT   # then deliver another; refused"
                " if it was sent already",
                case.state.run,
                users[0],
            ),
        )
    ended = {"steps": [st.id, *gates], "group": step.group, "why": why}
    asked = {
        "step": st.id,
        "kind": step.delivery.kind,
        "ask": st.ask,
        "expects": st.expects,
        "generation": st.generation + 1,
    }
    asked_again = ((R.GENERATION_ENDED, ended), (R.DELIVERY_REQUESTED, asked))
    return case.accepted(kind, *asked_again, **body)


def _gates_and_users(runbook: Runbook, step: str, state: RunState) -> tuple[list[str], list[str]]:
    """Return the open gates after a delivery, and the steps that already use its file.

    An approved gate counts as a user, because people have decided on that file.
    """
    gates: list[str] = []
    users: list[str] = []
    for later in (each for each in runbook.steps if step in each.needs):
        st = state.steps[later.id]
        is_unused = st.status in (S.SKIPPED, S.REFUSED) and st.effect is Effect.NONE
        if is_unused or (later.gate is not None and st.status is not S.SUCCEEDED):
            more, begun = _gates_and_users(runbook, later.id, state)
            gates += more if is_unused else [later.id, *more]
            users += begun
        elif st.status is not S.PENDING or st.effect is not Effect.NONE:
            users.append(later.id)
    return gates, users


def _attachment(case: _Case) -> Judgement:
    """Record a document that is attached to a delivery.

    A transcript that arrives after the file reopens the delivery, because the gate must show it.
    """
    st, said = case.st, case.signal.body
    if st.status is S.AWAITING_DELIVERY:
        return case.accepted(R.NOTE, sha256=said.get("sha256"))
    if said.get("kind") != TRANSCRIPT or "exchange" not in st.expects:
        return case.in_status(S.AWAITING_DELIVERY)
    if any(made["transcript"] == said.get("sha256") for made in st.transcripts.values()):
        return Ignored(f"this transcript is attached to step {st.id} already")
    why = f"{case.signal.actor} attached a transcript after the file was delivered"
    return _reopen_delivery(case, R.NOTE, why, sha256=said.get("sha256"))


def _resolution(case: _Case) -> Judgement:
    st, said = case.st, case.signal.body
    if st.status is not S.UNKNOWN:
        return case.in_status(S.UNKNOWN)
    if said.get("unknown_seq", st.unknown_seq) != st.unknown_seq:
        return Ignored(
            f"it speaks of the request before record {said['unknown_seq']}; the one whose outcome"
            f" is unknown now is that before record {st.unknown_seq}"
        )
    reason = said.get("reason", "")
    if said.get("found"):
        return case.accepted(R.OUTCOME_FOUND, reason=reason, outputs=said.get("outputs", {}))
    return case.accepted(R.OUTCOME_ABSENT, reason=reason)


def _skip(case: _Case) -> Judgement:
    """Skip a step, unless it is a gate or a delivery, or its request may still take effect."""
    st, root = case.st, root_of(case.state.run)
    if st.status not in _IDLE:
        return case.in_status(*_IDLE)
    if case.step is not None and case.step.kind in _HUMAN_STEPS:
        return _people_only(st.id)
    if st.effect is Effect.IN_FLIGHT:
        return Ignored(
            f"the request of {st.id} may still be running: its result is not known",
            Reason.NOT_ALLOWED,
            command("drengine resume {}   # checks again and follows it", root),
        )
    if still := [child.run for child in st.children.values() if not child.status.is_over]:
        return Ignored(
            f"the child runs of {st.id} are still open: {', '.join(still)}",
            Reason.NOT_ALLOWED,
            command("drengine cancel {} --reason TEXT   # each of them, then skip again", still[0]),
        )
    body: dict[str, object] = {
        "reason": case.signal.body.get("reason", ""),
        "by": case.signal.actor,
    }
    if case.runbook and case.step and st.error and is_own_action(case.runbook, case.step):
        body["outputs"] = task_outputs(case.runbook, case.step, st)
    return case.accepted(R.STEP_SKIPPED, **body)


_IDLE: Final = (S.PENDING, S.FAILED, S.REFUSED)
_HUMAN_STEPS: Final = (StepKind.GATE, StepKind.DELIVERY)


def _people_only(step: str) -> Ignored:
    why = f"{step} is a decision or a delivery, which can be neither skipped nor done manually"
    return Ignored(why, Reason.ATTEMPT)


def _mark(case: _Case) -> Judgement:
    """Accept a report that a step was done manually.

    The engine then reads the result back. If that fails, a second person can confirm the report.
    """
    st, said, actor = case.st, case.signal.body, case.signal.actor
    if st.status not in (*_IDLE, S.UNKNOWN):
        ignored = case.in_status(*_IDLE, S.UNKNOWN)
        return replace(ignored, hint=_skipped_hint(case)) if st.status is S.SKIPPED else ignored
    if case.step is not None and case.step.kind in _HUMAN_STEPS:
        return _people_only(st.id)
    body = {"evidence": str(said.get("evidence")), "reason": said.get("reason", "")}
    is_second = st.marked_by not in ("", actor) and st.marked_evidence == body["evidence"]
    if is_second and st.status is not S.PENDING:
        return case.accepted(R.STEP_ATTESTED, **body, first=st.marked_by)
    return case.accepted(R.STEP_MARKED, **body)


def _skipped_hint(case: _Case) -> str:
    return command(
        "drengine status {}   # what was skipped stays so; a step after it can be marked as done",
        root_of(case.state.run),
    )


_STEP_SIGNALS: Final[Mapping[str, Callable[[_Case], Judgement]]] = {
    "approve": _decision,
    "reject": _decision,
    "withdraw": _withdrawal,
    "deliver": _delivery,
    "attach": _attachment,
    "resolve": _resolution,
    "skip": _skip,
    "mark": _mark,
}
