"""What a send, a gate and a person's word do to a run, by the real driver."""

from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

import pytest
from support import memory_store
from support.memory_store import MemoryStore
from support.two_step_run import (
    CHILD_RUNBOOK,
    FAN_OUT_RUNBOOK,
    RUN,
    SPEC,
    TEXT,
    Change,
    TwoStepRun,
    send_signal,
)

from drengine.actions.action import Present, StepContext, Undecidable
from drengine.common.errors import (
    AzureError,
    HandedOver,
    JournalError,
    Locked,
    StoreFailed,
    UnknownOutcome,
    Waiting,
)
from drengine.common.ids import RunId
from drengine.driver.cancel import cancel
from drengine.driver.chain import Chain, hand_over
from drengine.driver.create_run import create_run
from drengine.driver.inbox import record_signals
from drengine.engine.core.commands import StopReason
from drengine.engine.state.notes import done_text
from drengine.engine.state.operations import Operation, OperationKind
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import RunStatus
from drengine.engine.state.run import StepStatus as S
from drengine.runbook.types.findings import block
from drengine.runbook.types.plan import PlanPart


@pytest.fixture
def two_steps() -> TwoStepRun:
    return TwoStepRun()


def test_an_approved_step_is_sent_once_and_the_run_ends(two_steps):
    two_steps.approve()
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert len(two_steps.change.sent) == 1


def test_a_request_leaves_only_when_its_intent_is_in_the_store(two_steps):
    two_steps.approve()
    last: list[R] = []
    two_steps.change.at_start.append(lambda: last.append(two_steps.kinds()[-1]))
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert last == [R.INTENT]


def test_a_process_that_ended_while_sending_leaves_a_doubt(two_steps):
    two_steps.approve()
    two_steps.change.answers.append(StoreFailed("the process dies here, as far as the run can see"))
    with pytest.raises(StoreFailed):
        two_steps.drive()
    assert two_steps.kinds()[-1] is R.INTENT
    outcome = two_steps.drive()
    assert outcome.stop_reason is StopReason.UNKNOWN
    assert len(two_steps.change.sent) == 1
    intent, looks = two_steps.clock.at_ms - SPEC.quiet_ms, two_steps.kinds().count(R.PROBE_ABSENT)
    assert two_steps.change.sent[0] <= intent, "no look before the quiet period"
    assert looks == 3, "one before the send, two after it"
    records = {record.type: record for record in two_steps.store.read(RUN)}
    announced_ms = records[R.PROBE_BUSY].body["settles_at"]
    assert abs(records[R.OUTCOME_UNKNOWN].at_ms - announced_ms) < 1000


def test_a_guard_that_does_not_hold_sends_nothing(two_steps):
    two_steps.approve()
    two_steps.guard_holds = False
    outcome = two_steps.drive()
    assert outcome.stop_reason is StopReason.REFUSED
    assert outcome.state.steps["change"].status is S.REFUSED
    assert two_steps.change.sent == []
    assert R.GUARDS_HELD not in two_steps.kinds()


@pytest.mark.parametrize(
    ("answer", "status"),
    [
        (UnknownOutcome("the connection broke"), S.UNKNOWN),
        (AzureError("400: no", status=400), S.FAILED),
    ],
)
def test_a_lost_answer_is_a_doubt_and_a_refusal_is_none(two_steps, answer, status):
    two_steps.approve()
    two_steps.change.answers.append(answer)
    outcome = two_steps.drive()
    assert outcome.state.steps["change"].status is status
    assert len(two_steps.change.sent) == 1


def test_a_poll_without_an_answer_records_until_when_it_is_asked_again(two_steps, monkeypatch):
    async def start(*_):
        return Operation(OperationKind.ARM, "https://management.azure.com/job", "1")

    async def poll(*_):
        raise AzureError("no route to the host", transient=True)

    monkeypatch.setattr(Change, "start", start)
    monkeypatch.setattr(Change, "poll", poll)
    two_steps.approve()
    assert two_steps.drive().state.steps["change"].error["code"] == "DR-S002"
    records = list(two_steps.store.read(RUN))
    (accepted,) = (each for each in records if each.type is R.ANSWER_OPERATION)
    polls = (each.body for each in records if each.type is R.OPERATION_POLLED)
    said = {(body["detail"], body["unread_until"]) for body in polls}
    assert said == {("no route to the host", accepted.at_ms + SPEC.timeout_ms)}


def test_what_was_approved_is_read_again_and_asked_again_where_it_changed(two_steps):
    two_steps.approve()
    two_steps.backup = "the one of Tuesday"
    outcome = two_steps.drive()
    assert outcome.stop_reason is StopReason.WAITING
    assert outcome.state.steps["ask"].status is S.AWAITING_APPROVAL
    assert two_steps.change.sent == []
    assert R.GATE_VOIDED in two_steps.kinds()


@pytest.mark.parametrize("by", ["this version", "one that recorded all rows"])
def test_a_long_fact_that_did_not_change_stays_approved(two_steps, monkeypatch, by):
    two_steps.backup = [f"blob {number:06}" for number in range(5_000)]
    with monkeypatch.context() as before:
        if by != "this version":
            before.setattr("drengine.driver.request_gate.with_excerpts", lambda value, _: value)
        two_steps.approve()
    outcome = two_steps.drive()
    assert R.GATE_VOIDED not in two_steps.kinds()
    assert len(two_steps.change.sent) == 1
    is_short = len(str(outcome.state.steps["ask"].gate.facts)) < 10_000
    assert is_short is (by == "this version")


def broken(two_steps: TwoStepRun, method: str) -> Callable[[], None]:
    """Let a method of the store fail once."""
    real = getattr(two_steps.store, method)

    def fail(*_: Any) -> None:
        setattr(two_steps.store, method, real)
        raise StoreFailed(f"{method} failed")

    return lambda: setattr(two_steps.store, method, fail)


@pytest.mark.parametrize("method", ["append", "delete_signals"])
def test_a_signal_survives_a_failure_between_peek_append_and_delete(two_steps, method):
    two_steps.approve()
    world = two_steps.world()
    chain = Chain.open(world, RUN)
    broken(two_steps, method)()
    with pytest.raises(StoreFailed):
        record_signals(world, chain, two_steps.load(TEXT))
    chain.release()
    kept = [signal.id for signal in two_steps.store.peek_signals(RUN)]
    assert kept == ["s-1"], "what is not in the chain is still in the inbox, or may be"
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert two_steps.kinds().count(R.GATE_APPROVED) == 1
    assert two_steps.store.peek_signals(RUN) == []


def test_a_run_that_was_handed_over_is_not_driven_here(two_steps):
    two_steps.approve()
    hand_over(two_steps.store, RUN, "beta", "alpha", "operator:x", two_steps.clock)
    with pytest.raises(HandedOver, match="handed over to beta"):
        two_steps.drive()
    assert two_steps.change.sent == []
    assert two_steps.kinds()[-1] is R.RUN_HANDED_OVER
    assert two_steps.store.living_owner(RUN) is None, "the lease was given back"


def test_a_home_put_back_from_its_backup_sends_nothing_again(two_steps, tmp_path):
    two_steps.copies_to = tmp_path / "share"
    two_steps.approve()
    backup = deepcopy(two_steps.store.disk)
    assert two_steps.drive().stop_reason is StopReason.DONE
    journal = two_steps.copies_to / RUN / "journals" / f"{RUN}.jsonl"
    first_life = journal.read_bytes()
    two_steps.store, two_steps.clock.at_ms = MemoryStore(backup), two_steps.clock.at_ms + 3_600_000
    for _ in range(2):
        with pytest.raises(JournalError, match="its copy in"):
            two_steps.drive()
    assert (len(two_steps.change.sent), journal.read_bytes()) == (1, first_life)
    assert two_steps.store.living_owner(RUN) is None, "the lease was given back"


def test_a_cancel_where_nobody_drives_takes_effect_at_once(two_steps):
    two_steps.approve()
    two_steps.store.claim(RUN, ["hsm:target"])
    cancel(
        two_steps.store,
        RUN,
        "host a",
        "operator:x",
        "no longer wanted",
        two_steps.clock,
        approvers=None,
    )
    assert two_steps.kinds()[-1] is R.RUN_CANCELLED
    two_steps.store.claim(RunId("r-ba9876543210"), ["hsm:target"])
    outcome = two_steps.drive()
    assert outcome.stop_reason is StopReason.CANCELLED
    assert two_steps.change.sent == []


def test_a_cancel_loses_nothing_that_waits_in_the_inbox(two_steps, monkeypatch):
    two_steps.approve()
    monkeypatch.setattr(
        memory_store, "check_signal", lambda _: None
    )  # the door of an older version
    size = len(two_steps.store.peek_signals(RUN))
    for name, text in (("said", "wrong region"), ("long", "x" * 2_000_000)):
        body = {"reason": text}
        two_steps.store.put_signal(
            Signal(name, RUN, "rollback", "operator:y", body, two_steps.clock.now_ms())
        )
    dropped = cancel(
        two_steps.store, RUN, "host a", "operator:x", "over", two_steps.clock, approvers=None
    )
    assert [signal.id for signal in dropped][size:] == ["said", "long"]
    assert two_steps.store.peek_signals(RUN) == []
    *_, said, short, last = two_steps.store.read(RUN)
    assert (said.type, said.actor, last.type) == (R.NOTE, "operator:y", R.RUN_CANCELLED)
    assert (said.body["ignored"], said.body["said"]) == ("rollback", {"reason": "wrong region"})
    assert (said.body["signal"], short.body["signal"]) == ("said", "long")
    assert "it fits into no record" in short.body["why"]
    assert (
        cancel(
            two_steps.store, RUN, "host a", "operator:x", "again", two_steps.clock, approvers=None
        )
        == []
    )
    assert last == list(two_steps.store.read(RUN))[-1]


def test_a_run_has_its_targets_with_its_record_0_or_does_not_begin(two_steps):
    other = RunId("r-ba9876543210")
    world, part = two_steps.world(), two_steps.part
    runbook = two_steps.load(part.runbook_text)
    facts = {"part": part, "inputs": {}, "initiator": "operator:x", "tool": {}}
    create_run(world, other, runbook, **facts, targets=["hsm:target"])
    with pytest.raises(Locked, match=f"run {other} has reserved it"):
        create_run(world, RUN, runbook, **facts, targets=["hsm:target"])
    assert not two_steps.store.exists(RUN)


def test_what_was_done_by_hand_is_read_back_and_never_sent(two_steps):
    two_steps.approve()
    shown = two_steps.store.put_object(b"a transcript")
    outcome = send_signal(two_steps, "mark", evidence=shown, reason="done in the portal")
    assert outcome.stop_reason is StopReason.DONE
    assert two_steps.change.sent == []
    step = outcome.state.steps["change"]
    assert (step.marked_by, step.marked_evidence) == ("operator:x", shown)


def test_what_cannot_be_read_back_takes_a_second_person_with_the_same_evidence(two_steps):
    two_steps.approve()
    two_steps.change.seen.append(block("G2", "it cannot be seen"))
    shown, other = (
        two_steps.store.put_object(b"a transcript"),
        two_steps.store.put_object(b"another"),
    )
    assert send_signal(two_steps, "mark", evidence=shown).stop_reason is StopReason.FAILED
    assert send_signal(two_steps, "mark", evidence=shown).stop_reason is StopReason.FAILED, (
        "the same person again"
    )
    assert (
        send_signal(two_steps, "mark", "operator:y", evidence=other).stop_reason
        is StopReason.FAILED
    )
    outcome = send_signal(two_steps, "mark", "operator:z", evidence=other)
    assert outcome.stop_reason is StopReason.DONE
    assert R.STEP_ATTESTED in two_steps.kinds()
    assert two_steps.change.sent == []


def test_closing_a_task_does_not_release_the_step_that_waits_for_it(two_steps, monkeypatch):
    task = "network team: create an endpoint"

    async def wait_for_people(*_):
        raise Waiting(f"the run waits for people: {task}")

    two_steps.approve()
    with monkeypatch.context() as undone:
        undone.setattr(Change, "verify", wait_for_people)
        before = two_steps.drive()
        two_steps.change.found.extend([Present()] * 2)
        after = send_signal(two_steps, "note", text=done_text(task))
    assert done_text(task) in [record.body.get("why") for record in two_steps.store.read(RUN)]
    assert before.stop_reason is after.stop_reason is StopReason.NEEDS
    assert after.state.steps["change"].status is not S.SUCCEEDED
    assert two_steps.drive().stop_reason is StopReason.DONE


def test_a_failed_step_is_left_out_with_a_reason_and_the_run_ends(two_steps):
    two_steps.approve()
    two_steps.change.answers.append(AzureError("400: no", status=400))
    assert two_steps.drive().stop_reason is StopReason.FAILED
    outcome = send_signal(two_steps, "skip", reason="not needed this time")
    assert outcome.stop_reason is StopReason.DONE
    assert outcome.state.steps["change"].status is S.SKIPPED
    assert len(two_steps.change.sent) == 1


def test_what_may_be_taking_effect_is_never_left_out(two_steps):
    two_steps.approve()
    two_steps.change.answers.append(UnknownOutcome("the connection broke"))
    assert two_steps.drive().stop_reason is StopReason.UNKNOWN
    assert send_signal(two_steps, "skip", reason="in a hurry").stop_reason is StopReason.UNKNOWN
    outcome = send_signal(two_steps, "resolve", found=False, reason="looked in the portal")
    assert outcome.stop_reason is StopReason.DONE
    assert len(two_steps.change.sent) == 2


def test_a_resume_of_a_fan_out_touches_only_what_is_not_done():
    child = PlanPart("one", CHILD_RUNBOOK, "0", {}, deferred=("name",))
    things = [{"name": name, "id": f"/{name}"} for name in ("a", "b", "c")]
    fan = TwoStepRun(
        part=PlanPart("fan", FAN_OUT_RUNBOOK, "0", {}, {"things": things}, children={"each": child})
    )
    fan.change.answers.extend([None, AzureError("400: no", status=400)])
    assert fan.drive().stop_reason is StopReason.FAILED
    first = list(fan.change.runs)
    assert first == ["/each/a", "/each/b"], "after one failure no other child begins"
    assert fan.drive().stop_reason is StopReason.DONE
    assert fan.change.runs[len(first) :] == ["/each/c", "/each/b"]
    parent = fan.drive().state.steps["each"]
    assert all(run.status is RunStatus.FINISHED for run in parent.children.values())


RESUME = f"drengine resume {RUN}"


@dataclass(frozen=True)
class Undecided(Change):
    """Cannot tell whether its effect is there."""

    async def probe(self, ctx: StepContext) -> Undecidable:
        del ctx
        return Undecidable("it cannot be told")


def guard_refuses(two_steps: TwoStepRun) -> None:
    two_steps.guard_holds = False


def service_refuses(two_steps: TwoStepRun) -> None:
    two_steps.change.answers.append(AzureError("400: no", status=400))


def reading_back_differs(two_steps: TwoStepRun) -> None:
    two_steps.change.seen.append(block("G2", "it is another"))


def looking_cannot_tell(two_steps: TwoStepRun) -> None:
    two_steps.change = Undecided(SPEC)


def answer_is_lost(two_steps: TwoStepRun) -> None:
    two_steps.change.answers.append(UnknownOutcome("the connection broke"))


@pytest.mark.parametrize(
    ("goes_wrong", "hint"),
    [
        (guard_refuses, RESUME),
        (service_refuses, RESUME),
        (reading_back_differs, RESUME),
        (looking_cannot_tell, RESUME),
        (
            answer_is_lost,
            f"resolve {RUN} change --absent --reason TEXT   # only if you saw that it had no effect",
        ),
    ],
)
def test_what_stops_a_run_says_a_next_step(two_steps, goes_wrong, hint):
    """Also where nobody who refused advised anything."""
    two_steps.approve()
    goes_wrong(two_steps)
    error = two_steps.drive().state.steps["change"].error
    assert error is not None
    assert error["hint"].endswith(hint)


def test_a_gate_whose_facts_cannot_be_read_is_asked_once_a_process(two_steps):
    two_steps.unreadable = AzureError("400: no", status=400)
    for processes in (1, 2, 3):
        assert two_steps.drive().stop_reason is StopReason.FAILED
        assert two_steps.kinds().count(R.STEP_FAILED) == processes
    two_steps.unreadable = None
    assert two_steps.drive().stop_reason is StopReason.WAITING
