"""What a send, a gate and a person's word do to a run, by the real driver."""

from __future__ import annotations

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
def small() -> TwoStepRun:
    return TwoStepRun()


def test_an_approved_step_is_sent_once_and_the_run_ends(small):
    small.approve()
    assert small.drive().stop_reason is StopReason.DONE
    assert len(small.change.sent) == 1


def test_a_request_leaves_only_when_its_intent_is_in_the_store(small):
    small.approve()
    last: list[R] = []
    small.change.at_start.append(lambda: last.append(small.kinds()[-1]))
    assert small.drive().stop_reason is StopReason.DONE
    assert last == [R.INTENT]


def test_a_process_that_ended_while_sending_leaves_a_doubt(small):
    small.approve()
    small.change.answers.append(StoreFailed("the process dies here, as far as the run can see"))
    with pytest.raises(StoreFailed):
        small.drive()
    assert small.kinds()[-1] is R.INTENT
    outcome = small.drive()
    assert outcome.stop_reason is StopReason.UNKNOWN
    assert len(small.change.sent) == 1
    intent, looks = small.clock.at_ms - SPEC.quiet_ms, small.kinds().count(R.PROBE_ABSENT)
    assert small.change.sent[0] <= intent, "no look before the quiet period"
    assert looks == 3, "one before the send, two after it"


def test_a_guard_that_does_not_hold_sends_nothing(small):
    small.approve()
    small.guard_holds = False
    outcome = small.drive()
    assert outcome.stop_reason is StopReason.REFUSED
    assert outcome.state.steps["change"].status is S.REFUSED
    assert small.change.sent == []
    assert R.GUARDS_HELD not in small.kinds()


@pytest.mark.parametrize(
    ("answer", "status"),
    [
        (UnknownOutcome("the connection broke"), S.UNKNOWN),
        (AzureError("400: no", status=400), S.FAILED),
    ],
)
def test_a_lost_answer_is_a_doubt_and_a_refusal_is_none(small, answer, status):
    small.approve()
    small.change.answers.append(answer)
    outcome = small.drive()
    assert outcome.state.steps["change"].status is status
    assert len(small.change.sent) == 1


def test_a_poll_without_an_answer_records_until_when_it_is_asked_again(small, monkeypatch):
    async def start(*_):
        return Operation(OperationKind.ARM, "https://management.azure.com/job", "1")

    async def poll(*_):
        raise AzureError("no route to the host", transient=True)

    monkeypatch.setattr(Change, "start", start)
    monkeypatch.setattr(Change, "poll", poll)
    small.approve()
    assert small.drive().state.steps["change"].error["code"] == "DR-S002"
    records = list(small.store.read(RUN))
    (accepted,) = (each for each in records if each.type is R.ANSWER_OPERATION)
    polls = (each.body for each in records if each.type is R.OPERATION_POLLED)
    said = {(body["detail"], body["unread_until"]) for body in polls}
    assert said == {("no route to the host", accepted.at_ms + SPEC.timeout_ms)}


def test_what_was_approved_is_read_again_and_asked_again_where_it_changed(small):
    small.approve()
    small.backup = "the one of Tuesday"
    outcome = small.drive()
    assert outcome.stop_reason is StopReason.WAITING
    assert outcome.state.steps["ask"].status is S.AWAITING_APPROVAL
    assert small.change.sent == []
    assert R.GATE_VOIDED in small.kinds()


@pytest.mark.parametrize("by", ["this version", "one that recorded all rows"])
def test_a_long_fact_that_did_not_change_stays_approved(small, monkeypatch, by):
    small.backup = [f"blob {number:06}" for number in range(5_000)]
    with monkeypatch.context() as before:
        if by != "this version":
            before.setattr("drengine.driver.request_gate.with_excerpts", lambda value, _: value)
        small.approve()
    outcome = small.drive()
    assert R.GATE_VOIDED not in small.kinds()
    assert len(small.change.sent) == 1
    is_short = len(str(outcome.state.steps["ask"].gate.facts)) < 10_000
    assert is_short is (by == "this version")


def broken(small: TwoStepRun, method: str) -> Callable[[], None]:
    """Let a method of the store fail once."""
    real = getattr(small.store, method)

    def fail(*_: Any) -> None:
        setattr(small.store, method, real)
        raise StoreFailed(f"{method} failed")

    return lambda: setattr(small.store, method, fail)


@pytest.mark.parametrize("method", ["append", "delete_signals"])
def test_a_signal_survives_a_failure_between_peek_append_and_delete(small, method):
    small.approve()
    world = small.world()
    chain = Chain.open(world, RUN)
    broken(small, method)()
    with pytest.raises(StoreFailed):
        record_signals(world, chain, small.load(TEXT))
    chain.release()
    kept = [signal.id for signal in small.store.peek_signals(RUN)]
    assert kept == ["s-1"], "what is not in the chain is still in the inbox, or may be"
    assert small.drive().stop_reason is StopReason.DONE
    assert small.kinds().count(R.GATE_APPROVED) == 1
    assert small.store.peek_signals(RUN) == []


def test_a_run_that_was_handed_over_is_not_driven_here(small):
    small.approve()
    hand_over(small.store, RUN, "beta", "alpha", "operator:x", small.clock)
    with pytest.raises(HandedOver, match="handed over to beta"):
        small.drive()
    assert small.change.sent == []
    assert small.kinds()[-1] is R.RUN_HANDED_OVER
    assert small.store.living_owner(RUN) is None, "the lease was given back"


def test_a_home_put_back_from_its_backup_sends_nothing_again(small, tmp_path):
    small.copies_to = tmp_path / "share"
    small.approve()
    backup = deepcopy(small.store.disk)
    assert small.drive().stop_reason is StopReason.DONE
    journal = small.copies_to / RUN / "journals" / f"{RUN}.jsonl"
    first_life = journal.read_bytes()
    small.store, small.clock.at_ms = MemoryStore(backup), small.clock.at_ms + 3_600_000
    for _ in range(2):
        with pytest.raises(JournalError, match="its copy in"):
            small.drive()
    assert (len(small.change.sent), journal.read_bytes()) == (1, first_life)
    assert small.store.living_owner(RUN) is None, "the lease was given back"


def test_a_cancel_where_nobody_drives_takes_effect_at_once(small):
    small.approve()
    small.store.claim(RUN, ["hsm:target"])
    cancel(
        small.store, RUN, "host a", "operator:x", "no longer wanted", small.clock, approvers=None
    )
    assert small.kinds()[-1] is R.RUN_CANCELLED
    small.store.claim(RunId("r-ba9876543210"), ["hsm:target"])
    outcome = small.drive()
    assert outcome.stop_reason is StopReason.CANCELLED
    assert small.change.sent == []


def test_a_cancel_loses_nothing_that_waits_in_the_inbox(small, monkeypatch):
    small.approve()
    monkeypatch.setattr(
        memory_store, "check_signal", lambda _: None
    )  # the door of an older version
    size = len(small.store.peek_signals(RUN))
    for name, text in (("said", "wrong region"), ("long", "x" * 2_000_000)):
        body = {"reason": text}
        small.store.put_signal(
            Signal(name, RUN, "rollback", "operator:y", body, small.clock.now_ms())
        )
    dropped = cancel(small.store, RUN, "host a", "operator:x", "over", small.clock, approvers=None)
    assert [signal.id for signal in dropped][size:] == ["said", "long"]
    assert small.store.peek_signals(RUN) == []
    *_, said, short, last = small.store.read(RUN)
    assert (said.type, said.actor, last.type) == (R.NOTE, "operator:y", R.RUN_CANCELLED)
    assert (said.body["ignored"], said.body["said"]) == ("rollback", {"reason": "wrong region"})
    assert (said.body["signal"], short.body["signal"]) == ("said", "long")
    assert "it fits into no record" in short.body["why"]
    assert (
        cancel(small.store, RUN, "host a", "operator:x", "again", small.clock, approvers=None) == []
    )
    assert last == list(small.store.read(RUN))[-1]


def test_a_run_has_its_targets_with_its_record_0_or_does_not_begin(small):
    other = RunId("r-ba9876543210")
    world, part = small.world(), small.part
    runbook = small.load(part.runbook_text)
    facts = {"part": part, "inputs": {}, "initiator": "operator:x", "tool": {}}
    create_run(world, other, runbook, **facts, targets=["hsm:target"])
    with pytest.raises(Locked, match=f"run {other} has reserved it"):
        create_run(world, RUN, runbook, **facts, targets=["hsm:target"])
    assert not small.store.exists(RUN)


def test_what_was_done_by_hand_is_read_back_and_never_sent(small):
    small.approve()
    shown = small.store.put_object(b"a transcript")
    outcome = send_signal(small, "mark", evidence=shown, reason="done in the portal")
    assert outcome.stop_reason is StopReason.DONE
    assert small.change.sent == []
    step = outcome.state.steps["change"]
    assert (step.marked_by, step.marked_evidence) == ("operator:x", shown)


def test_what_cannot_be_read_back_takes_a_second_person_with_the_same_evidence(small):
    small.approve()
    small.change.seen.append(block("G2", "it cannot be seen"))
    shown, other = small.store.put_object(b"a transcript"), small.store.put_object(b"another")
    assert send_signal(small, "mark", evidence=shown).stop_reason is StopReason.FAILED
    assert send_signal(small, "mark", evidence=shown).stop_reason is StopReason.FAILED, (
        "the same person again"
    )
    assert send_signal(small, "mark", "operator:y", evidence=other).stop_reason is StopReason.FAILED
    outcome = send_signal(small, "mark", "operator:z", evidence=other)
    assert outcome.stop_reason is StopReason.DONE
    assert R.STEP_ATTESTED in small.kinds()
    assert small.change.sent == []


def test_closing_a_task_does_not_release_the_step_that_waits_for_it(small, monkeypatch):
    task = "network team: create an endpoint"

    async def wait_for_people(*_):
        raise Waiting(f"the run waits for people: {task}")

    small.approve()
    with monkeypatch.context() as undone:
        undone.setattr(Change, "verify", wait_for_people)
        before = small.drive()
        small.change.found.extend([Present()] * 2)
        after = send_signal(small, "note", text=done_text(task))
    assert done_text(task) in [record.body.get("why") for record in small.store.read(RUN)]
    assert before.stop_reason is after.stop_reason is StopReason.NEEDS
    assert after.state.steps["change"].status is not S.SUCCEEDED
    assert small.drive().stop_reason is StopReason.DONE


def test_a_failed_step_is_left_out_with_a_reason_and_the_run_ends(small):
    small.approve()
    small.change.answers.append(AzureError("400: no", status=400))
    assert small.drive().stop_reason is StopReason.FAILED
    outcome = send_signal(small, "skip", reason="not needed this time")
    assert outcome.stop_reason is StopReason.DONE
    assert outcome.state.steps["change"].status is S.SKIPPED
    assert len(small.change.sent) == 1


def test_what_may_be_taking_effect_is_never_left_out(small):
    small.approve()
    small.change.answers.append(UnknownOutcome("the connection broke"))
    assert small.drive().stop_reason is StopReason.UNKNOWN
    assert send_signal(small, "skip", reason="in a hurry").stop_reason is StopReason.UNKNOWN
    outcome = send_signal(small, "resolve", found=False, reason="looked in the portal")
    assert outcome.stop_reason is StopReason.DONE
    assert len(small.change.sent) == 2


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


def guard_refuses(small: TwoStepRun) -> None:
    small.guard_holds = False


def service_refuses(small: TwoStepRun) -> None:
    small.change.answers.append(AzureError("400: no", status=400))


def reading_back_differs(small: TwoStepRun) -> None:
    small.change.seen.append(block("G2", "it is another"))


def looking_cannot_tell(small: TwoStepRun) -> None:
    small.change = Undecided(SPEC)


def answer_is_lost(small: TwoStepRun) -> None:
    small.change.answers.append(UnknownOutcome("the connection broke"))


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
def test_what_stops_a_run_says_a_next_step(small, goes_wrong, hint):
    """Also where nobody who refused advised anything."""
    small.approve()
    goes_wrong(small)
    error = small.drive().state.steps["change"].error
    assert error is not None
    assert error["hint"].endswith(hint)


def test_a_gate_whose_facts_cannot_be_read_is_asked_once_a_process(small):
    small.unreadable = AzureError("400: no", status=400)
    for processes in (1, 2, 3):
        assert small.drive().stop_reason is StopReason.FAILED
        assert small.kinds().count(R.STEP_FAILED) == processes
    small.unreadable = None
    assert small.drive().stop_reason is StopReason.WAITING
