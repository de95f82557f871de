"""Signals that arrive during a step's last checks, and what is known about a request."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from support.fake_reads import target
from support.two_step_run import (
    CHILD_RUNBOOK,
    FAN_OUT_RUNBOOK,
    RUN,
    SPEC,
    Change,
    TwoStepRun,
    send_signal,
)

from drengine.actions.action import Absent, InProgress, Present, Undecidable
from drengine.actions.lookup.target import HOLDER_TAG, RUN_TAG
from drengine.common.errors import AzureError, Fenced, StoreFailed, UnknownOutcome
from drengine.common.ids import RunId
from drengine.driver.loop import DriverOutcome
from drengine.engine.core.commands import StopReason
from drengine.engine.state.operations import Operation, OperationKind, OperationStatus
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import Effect, RunStatus
from drengine.engine.state.run import StepStatus as S
from drengine.estate.azure_resources import HsmResource
from drengine.runbook.types.catalogue import Repeat
from drengine.runbook.types.findings import block
from drengine.runbook.types.plan import PlanPart

ASKED, AGAIN = 1, 2  # readings of the gate's facts: when it is asked, and before the send
LOST = UnknownOutcome("the connection broke")


@pytest.fixture
def two_steps() -> TwoStepRun:
    return TwoStepRun()


def says(
    two_steps: TwoStepRun, kind: str, actor: str = "operator:x", **body: Any
) -> Callable[[], None]:
    def now() -> None:
        two_steps.store.put_signal(Signal(f"{kind}-s", RUN, kind, actor, body, 0))

    return now


@pytest.mark.parametrize(
    ("kind", "recorded"),
    [
        ("pause", R.RUN_PAUSED),
        ("cancel", R.RUN_CANCELLED),
        ("rollback", R.RUN_ROLLBACK),
        ("withdraw", R.GATE_VOIDED),
    ],
)
def test_what_is_said_during_the_last_look_stops_the_send(two_steps, kind, recorded):
    two_steps.approve()
    person = {"actor": "approver:a", "step": "ask"} if kind == "withdraw" else {}
    two_steps.meanwhile[AGAIN] = [says(two_steps, kind, **person)]
    outcome = two_steps.drive()
    assert two_steps.change.sent == []
    assert recorded in two_steps.kinds()
    assert R.INTENT not in two_steps.kinds()
    assert outcome.stop_reason is not StopReason.DONE


@pytest.mark.parametrize("kind", ["pause", "cancel", "rollback"])
def test_what_lies_in_the_inbox_at_the_last_moment_is_heard(two_steps, kind):
    two_steps.approve()
    two_steps.change.just_before.append(says(two_steps, kind))  # nothing is awaited behind it
    two_steps.drive()
    assert two_steps.change.sent == []
    assert R.INTENT not in two_steps.kinds()


def test_what_is_said_to_the_parent_at_the_last_moment_is_heard_by_a_child():
    family = fan()
    family.change.just_before.append(says(family, "pause"))
    assert family.drive().stop_reason is StopReason.PAUSED
    assert family.change.sent == []


def test_a_child_whose_parent_another_process_took_sends_nothing():
    family = fan()

    def take() -> None:
        family.store.disk.locks.pop(RUN, None)
        family.store.disk.runs[RUN].token += 1

    family.change.just_before.append(take)
    with pytest.raises(Fenced):
        family.drive()
    assert family.change.sent == []


def test_a_stop_asked_for_during_the_last_look_stops_the_send(two_steps):
    two_steps.approve()
    two_steps.meanwhile[AGAIN] = [two_steps.stop.set]
    assert two_steps.drive().stop_reason is StopReason.INTERRUPTED
    assert two_steps.change.sent == []
    two_steps.stop.clear()
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert len(two_steps.change.sent) == 1


def test_continue_goes_on_with_the_rollback_that_was_paused(two_steps):
    two_steps.approve()
    assert (
        send_signal(two_steps, "rollback", reason="wrong backup").stop_reason
        is StopReason.ROLLED_BACK
    )
    two_steps = TwoStepRun()
    two_steps.approve()
    two_steps.change.answers.append(AzureError("400: no", status=400))
    assert two_steps.drive().stop_reason is StopReason.FAILED
    for kind in ("rollback", "pause", "continue"):
        says(two_steps, kind)()
    assert two_steps.drive().stop_reason is StopReason.ROLLED_BACK
    assert len(two_steps.change.sent) == 1
    assert two_steps.change.undone == [""]


def test_a_pause_outlasts_a_step_that_fails_meanwhile(two_steps):
    two_steps.approve()
    two_steps.change.seen.append(block("G2", "not seen yet"))
    two_steps.change.at_start.append(says(two_steps, "pause"))
    first = two_steps.drive()
    assert (first.stop_reason, first.state.steps["change"].status) == (StopReason.PAUSED, S.FAILED)
    two_steps.change.seen.clear()
    two_steps.change.found.append(Present({}, "there it is"))
    assert two_steps.drive().state.paused
    assert two_steps.change.looks == two_steps.change.looks[:1], "nothing begins in a pause"
    says(two_steps, "continue")()
    assert two_steps.drive().stop_reason is StopReason.DONE


def test_continue_of_a_run_that_is_not_paused_changes_nothing(two_steps):
    two_steps.drive()
    says(two_steps, "continue")()
    assert two_steps.drive().stop_reason is StopReason.WAITING
    assert R.RUN_CONTINUED not in two_steps.kinds()
    assert two_steps.kinds().count(R.NOTE) == 1


@pytest.mark.parametrize("kind", ["rollback", "cancel"])
def test_a_run_that_is_over_is_not_driven_again(two_steps, kind):
    two_steps.drive()
    says(two_steps, kind)()
    ended = two_steps.drive()
    assert ended.state.status.is_over
    before = two_steps.kinds()
    says(two_steps, "approve")()
    again = two_steps.drive()
    assert (again.stop_reason, two_steps.kinds()) == (ended.stop_reason, before)
    assert two_steps.change.sent == []


def test_the_next_process_lists_a_run_as_ended_whose_process_died_after_its_last_record(two_steps):
    two_steps.approve()
    assert two_steps.drive().stop_reason is StopReason.DONE
    lease = two_steps.store.acquire(RUN, "the one that died")
    two_steps.store.set_status(lease, "waiting", None)
    two_steps.store.release(lease)
    two_steps.drive()
    assert [row.status for row in two_steps.store.runs()] == ["finished"]


# what is known of a request


def unknown(two_steps: TwoStepRun) -> DriverOutcome:
    two_steps.approve()
    two_steps.change.answers.append(LOST)
    outcome = two_steps.drive()
    assert outcome.stop_reason is StopReason.UNKNOWN
    return outcome


def test_an_unknown_outcome_offers_no_command_that_rests_on_outdated_checks(two_steps, monkeypatch):
    async def checked_target(*_: object) -> dict[str, str]:
        return {"id": "orders"}

    def manual(_: Change, ctx: Any) -> str:
        return f"drop {ctx.before['id']}" if ctx.before else "list"

    monkeypatch.setattr(Change, "before", checked_target)
    monkeypatch.setattr(Change, "manual", manual)
    two_steps.change.found.extend([Absent("not there"), *[Undecidable("it cannot be read")] * 3])
    unknown(two_steps)
    bodies = {record.type: record.body for record in two_steps.store.read(RUN)}
    assert bodies[R.INTENT]["manual"] == "drop orders"
    assert bodies[R.OUTCOME_UNKNOWN]["error"]["manual"] == "list"


def test_what_a_person_found_and_cannot_be_read_back_is_never_sent_again(two_steps):
    unknown(two_steps)
    two_steps.change.seen.append(block("G2", "not seen yet"))
    assert send_signal(two_steps, "resolve", found=True).stop_reason is StopReason.FAILED
    assert two_steps.drive().stop_reason is StopReason.UNKNOWN, "absent is a doubt, not a licence"
    assert R.DOUBT_RAISED in two_steps.kinds()
    assert len(two_steps.change.sent) == 1


def test_what_a_person_found_and_cannot_be_read_back_is_not_left_out_either(two_steps):
    """The word may be wrong and the request on its way: it would act behind what comes next."""
    unknown(two_steps)
    two_steps.change.seen.append(block("G2", "not seen yet"))
    failed = send_signal(two_steps, "resolve", found=True)
    assert failed.state.steps["change"].effect is Effect.IN_FLIGHT
    outcome = send_signal(two_steps, "skip", reason="in a hurry")
    assert outcome.state.steps["change"].status is not S.SKIPPED
    assert R.STEP_SKIPPED not in two_steps.kinds()


def test_what_a_person_found_and_is_read_back_is_at_work_no_more(two_steps):
    unknown(two_steps)
    done = send_signal(two_steps, "resolve", found=True)
    assert done.stop_reason is StopReason.DONE
    assert done.state.steps["change"].effect is Effect.TOOK_EFFECT


def test_what_was_marked_as_done_and_cannot_be_read_back_is_never_sent(two_steps):
    two_steps.approve()
    two_steps.change.seen.append(block("G2", "not seen yet"))
    shown = two_steps.store.put_object(b"a transcript")
    assert send_signal(two_steps, "mark", evidence=shown).stop_reason is StopReason.FAILED
    assert two_steps.drive().stop_reason is StopReason.UNKNOWN
    assert two_steps.change.sent == []
    outcome = send_signal(two_steps, "mark", "operator:y", evidence=shown)
    assert outcome.stop_reason is StopReason.DONE, "the second person's word counts there too"


def test_after_a_person_said_absent_it_is_looked_at_before_it_is_sent(two_steps):
    unknown(two_steps)
    two_steps.change.found.append(Present({}, "there it is, late"))
    assert (
        send_signal(two_steps, "resolve", found=False, reason="looked at ten").stop_reason
        is StopReason.DONE
    )
    assert len(two_steps.change.sent) == 1


def test_a_person_who_looked_too_early_is_not_believed_before_the_quiet_period(two_steps):
    unknown(two_steps)
    opened = two_steps.clock.at_ms
    two_steps.change.found.extend([Absent("not there"), Present({}, "there it is, late")])
    assert (
        send_signal(two_steps, "resolve", found=False, reason="looked at once").stop_reason
        is StopReason.DONE
    )
    assert len(two_steps.change.sent) == 1
    assert two_steps.change.looks[-1] - opened >= SPEC.quiet_ms


def test_a_look_that_cannot_tell_does_not_overrule_a_person_who_looked(two_steps):
    unknown(two_steps)
    two_steps.change.found.extend([Undecidable("it cannot be told")] * 2)
    assert (
        send_signal(two_steps, "resolve", found=False, reason="looked at ten").stop_reason
        is StopReason.DONE
    )
    assert len(two_steps.change.sent) == 2


def refused_once(two_steps: TwoStepRun, *, times: int = 1) -> None:
    two_steps.approve()
    two_steps.change.answers.extend([AzureError("400: no", status=400)] * times)
    for _ in range(times):
        assert two_steps.drive().stop_reason is StopReason.FAILED


UNNAMED = pytest.mark.parametrize("repeat", [Repeat.NEVER, Repeat.FINDABLE])
UPLOADING = Operation(OperationKind.SD_UPLOAD, "https://x/pending")


@UNNAMED
@pytest.mark.parametrize("times", [1, 2])
@pytest.mark.parametrize("found", [Present({}, "it is"), InProgress(UPLOADING, "it is")])
def test_what_the_service_refused_and_somebody_else_did_is_for_a_person(repeat, times, found):
    two_steps = TwoStepRun(Change(replace(SPEC, repeat=repeat)))
    refused_once(two_steps, times=times)
    two_steps.change.found.append(found)
    outcome = two_steps.drive()
    assert outcome.stop_reason is StopReason.REFUSED
    error = outcome.state.steps["change"].error
    assert "the service refused it, so someone else did it" in error["message"]
    assert "mark-done" in error["hint"]
    assert len(two_steps.change.sent) == times


@UNNAMED
def test_what_counts_no_matter_who_did_it_ends_a_step_that_was_refused(repeat):
    two_steps = TwoStepRun(Change(replace(SPEC, repeat=repeat)))
    refused_once(two_steps)
    two_steps.change.found.append(Present({}, "it is not needed any more", by_anyone=True))
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert len(two_steps.change.sent) == 1


@UNNAMED
def test_what_was_refused_after_an_answer_was_lost_may_be_the_lost_ones_effect(repeat):
    two_steps = TwoStepRun(Change(replace(SPEC, repeat=repeat)))
    two_steps.approve()
    two_steps.change.answers.extend([LOST, AzureError("409: it is active", status=409)])
    first = two_steps.drive()
    if first.stop_reason is StopReason.UNKNOWN:
        seq = first.state.steps["change"].unknown_seq
        first = send_signal(two_steps, "resolve", found=False, unknown_seq=seq)
    assert first.stop_reason is StopReason.FAILED
    assert len(two_steps.change.sent) == 2
    two_steps.change.found.append(Present({}, "there it is, late"))
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert len(two_steps.change.sent) == 2


@pytest.mark.parametrize("repeat", [Repeat.BY_NAME, Repeat.HARMLESS])
def test_what_has_a_name_of_ours_is_found_in_spite_of_a_refusal(repeat):
    two_steps = TwoStepRun(Change(replace(SPEC, repeat=repeat)))
    refused_once(two_steps)
    two_steps.change.found.append(Present({}, "there it is"))
    assert two_steps.drive().stop_reason is StopReason.DONE


def test_a_word_about_an_earlier_request_says_nothing_of_the_last_one(two_steps):
    first = unknown(two_steps).state.steps["change"].unknown_seq
    two_steps.change.answers.append(LOST)
    assert (
        send_signal(two_steps, "resolve", found=False, unknown_seq=first).stop_reason
        is StopReason.UNKNOWN
    )
    assert len(two_steps.change.sent) == 2
    assert (
        send_signal(two_steps, "resolve", found=False, unknown_seq=first).stop_reason
        is StopReason.UNKNOWN
    )
    assert len(two_steps.change.sent) == 2, "the second person looked before the second request"
    now = two_steps.drive().state.steps["change"].unknown_seq
    assert (
        send_signal(two_steps, "resolve", found=False, unknown_seq=now).stop_reason
        is StopReason.DONE
    )


def test_what_is_found_at_the_first_look_needs_no_quiet_period(two_steps):
    two_steps.approve()
    two_steps.change.answers.append(LOST)
    two_steps.change.found.extend([Absent("not there"), Present({}, "there it is")])
    assert two_steps.drive().stop_reason is StopReason.DONE
    looked, sent = two_steps.change.looks[-1], two_steps.change.sent[0]
    assert looked - sent < SPEC.quiet_ms


@pytest.mark.parametrize("early", [Absent("not there"), Undecidable("it cannot be told")])
def test_what_is_not_found_early_decides_nothing_yet(two_steps, early):
    two_steps.approve()
    two_steps.change.answers.append(LOST)
    late = Present({}, "there it is, late")
    two_steps.change.found.extend([Absent("not there"), early, late])
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert two_steps.change.looks[-1] - two_steps.change.sent[0] >= SPEC.quiet_ms
    assert len(two_steps.change.sent) == 1


def test_the_quiet_period_begins_anew_with_each_process(two_steps):
    two_steps.approve()
    two_steps.change.answers.append(LOST)
    two_steps.change.found.extend([Absent("not there"), Absent("not there")])
    two_steps.meanwhile.clear()
    outcome = two_steps.drive()
    assert outcome.stop_reason is StopReason.UNKNOWN
    counted = [
        at for at in two_steps.change.looks if at >= two_steps.change.sent[0] + SPEC.quiet_ms
    ]
    assert len(counted) == 2
    assert counted[1] - counted[0] >= SPEC.look_gap_ms


class Silent:
    """A service that cannot be asked about an operation."""

    async def poll(self, operation: Operation) -> OperationStatus:
        raise AzureError(f"500: {operation.resource}", status=500)


OPERATION = Operation(OperationKind.ARM, "https://management.azure.com/x", "/x")


def test_what_may_still_be_at_work_is_not_left_out(two_steps):
    two_steps.approve()
    two_steps.change.answers.append(LOST)
    two_steps.change.found.extend([Absent("not there"), InProgress(OPERATION)])
    two_steps.operations = Silent()
    outcome = two_steps.drive()
    assert outcome.state.steps["change"].status is S.FAILED
    send_signal(two_steps, "skip", reason="in a hurry")
    assert R.STEP_SKIPPED not in two_steps.kinds()


# children


def fan(runbook: str = FAN_OUT_RUNBOOK, child: str = CHILD_RUNBOOK) -> TwoStepRun:
    part = PlanPart("one", child, "0", {}, deferred=("name",))
    things = [{"name": name, "id": f"/{name}"} for name in ("a", "b", "c")]
    plan = PlanPart("fan", runbook, "0", {}, {"things": things}, children={"each": part})
    return TwoStepRun(part=plan)


def test_after_a_resume_a_child_that_had_failed_waits_for_the_others():
    two_steps = fan(FAN_OUT_RUNBOOK.replace("parallel: 2", "parallel: 1"))
    two_steps.change.answers.append(AzureError("400: no", status=400))
    assert two_steps.drive().stop_reason is StopReason.FAILED
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert two_steps.change.runs == ["/each/a", "/each/b", "/each/c", "/each/a"]


@pytest.mark.parametrize(("parallel", "catches_up"), [(1, True), (2, False)])
def test_the_clock_catches_up_at_a_childs_gate_where_nothing_else_is_under_way(
    monkeypatch, parallel, catches_up
):
    asks = CHILD_RUNBOOK.replace(
        "steps:\n", "steps:\n  - {id: ask, gate: {approvals: 1, ask: really}}\n"
    )
    two_steps = fan(FAN_OUT_RUNBOOK.replace("parallel: 2", f"parallel: {parallel}"), asks)
    world, looks, rests = two_steps.world, [], []

    def peek(run: str) -> list[Any]:
        looks.append(run)
        if len(looks) > 200:
            two_steps.stop.set()
        return []

    monkeypatch.setattr(two_steps.store, "peek_signals", peek)
    waiting = {"waits_for_people": True, "inbox_ms": 0, "on_idle": lambda: rests.append(1)}
    monkeypatch.setattr(two_steps, "world", lambda: replace(world(), **waiting))
    two_steps.drive()
    assert bool(rests) is catches_up


GATED = FAN_OUT_RUNBOOK.replace(
    "steps:\n",
    "steps:\n  - id: ask\n    gate: {approvals: 1, ask: really?, facts: [backup]}\n",
).replace("    runbook: one\n", "    needs: [ask]\n    runbook: one\n")


def test_a_fan_out_begins_by_what_is_still_as_it_was_approved():
    gated = fan(GATED)
    gated.approve()
    gated.backup = "the one of Tuesday"
    assert gated.drive().stop_reason is StopReason.WAITING
    assert gated.change.sent == []
    assert R.GATE_VOIDED in gated.kinds()
    assert R.FANOUT_BEGUN not in gated.kinds()


def test_the_fact_that_only_informs_voids_no_approval(monkeypatch):
    monkeypatch.setattr("drengine.driver.check_gates.TURNED_BACK_FACT", "backup")
    gated = fan(GATED)
    gated.approve()
    gated.backup = "the one of Tuesday"
    assert gated.drive().stop_reason is StopReason.DONE
    assert R.GATE_VOIDED not in gated.kinds()


def test_a_child_sends_by_what_is_still_as_it_was_approved():
    gated = fan(GATED.replace("parallel: 2", "parallel: 1"))
    gated.approve()
    gated.change.at_start.append(lambda: setattr(gated, "backup", "the one of Tuesday"))
    outcome = gated.drive()
    assert outcome.stop_reason is StopReason.WAITING
    assert len(gated.change.sent) == 1, "what was in the air when it changed"
    assert outcome.state.steps["ask"].status is S.AWAITING_APPROVAL
    gate = outcome.state.steps["ask"].gate
    body = {"step": "ask", "request_seq": gate.seq, "digest": gate.digest}
    gated.store.put_signal(Signal("s-2", RUN, "approve", "approver:a", body, 0))
    assert gated.drive().stop_reason is StopReason.DONE
    assert sorted(gated.change.runs) == ["/each/a", "/each/b", "/each/c"]


def test_a_withdrawal_in_the_middle_of_a_fan_out_stops_what_was_not_sent():
    gated = fan(GATED.replace("parallel: 2", "parallel: 1"))
    gated.approve()
    gated.change.at_start.append(says(gated, "withdraw", actor="approver:a", step="ask"))
    outcome = gated.drive()
    assert outcome.stop_reason is StopReason.WAITING
    assert gated.change.runs == ["/each/a"]
    assert outcome.state.steps["ask"].status is S.AWAITING_APPROVAL


def test_a_gate_that_the_run_leaves_out_is_asked_of_nobody():
    gated = fan(GATED.replace("    gate:", '    when: "${1 == 2}"\n    gate:'))
    assert gated.drive().stop_reason is StopReason.DONE
    assert len(gated.change.sent) == 3


def cancels(family, *names):
    for name in names:
        child = RunId(f"{RUN}/each/{name}")  # it would begin again, but for this
        family.store.put_signal(Signal(f"c-{name}", child, "cancel", "operator:x", {}, 0))


def test_a_child_that_a_person_gives_up_keeps_no_other_from_its_end():
    gone = fan(FAN_OUT_RUNBOOK.replace("parallel: 2", "parallel: 1"))
    gone.change.answers.extend([AzureError("400: no", status=400)])
    assert gone.drive().stop_reason is StopReason.FAILED
    assert gone.change.runs == ["/each/a"]
    cancels(gone, "a")
    outcome = gone.drive()
    assert outcome.stop_reason is StopReason.DONE
    assert gone.change.runs == ["/each/a", "/each/b", "/each/c"]
    assert outcome.state.steps["each"].outputs["left_out"] == ["a"]


def test_a_step_is_not_done_where_all_its_children_were_given_up():
    gone = fan()
    gone.change.answers.extend([AzureError("400: no", status=400)] * 2)
    assert gone.drive().stop_reason is StopReason.FAILED
    cancels(gone, "a", "b")
    gone.change.answers.append(AzureError("400: no", status=400))
    assert gone.drive().stop_reason is StopReason.FAILED
    cancels(gone, "c")
    outcome = gone.drive()
    assert outcome.stop_reason is StopReason.FAILED
    assert outcome.state.steps["each"].error["code"] == "DR-S006"
    assert (
        send_signal(gone, "skip", step="each", reason="done by hand").stop_reason is StopReason.DONE
    )


def test_a_rollback_takes_the_open_children_with_it_and_sends_nothing_new():
    family = fan()
    family.change.answers.append(AzureError("400: no", status=400))
    assert family.drive().stop_reason is StopReason.FAILED
    sent = list(family.change.runs)
    assert (
        send_signal(family, "rollback", reason="wrong place").stop_reason is StopReason.ROLLED_BACK
    )
    assert family.change.runs == sent
    assert family.change.undone == ["/each/a"], "what finished is not undone"


def test_a_rollback_waits_until_what_was_answered_can_be_seen(two_steps):
    """An answer that says "done" comes before its effect can be read."""
    two_steps.approve()
    two_steps.change.at_start.append(says(two_steps, "rollback"))
    assert two_steps.drive().stop_reason is StopReason.ROLLED_BACK
    assert two_steps.change.undone == [""]
    assert two_steps.change.undone_at[0] - two_steps.change.sent[0] >= SPEC.quiet_ms


def test_a_rollback_waits_for_what_is_in_the_air(two_steps):
    two_steps.approve()
    two_steps.change.answers.append(LOST)
    two_steps.change.found.extend([Absent(""), Absent(""), Present({}, "there it is, late")])
    two_steps.change.at_start.append(says(two_steps, "rollback"))
    assert two_steps.drive().stop_reason is StopReason.ROLLED_BACK
    looked = two_steps.change.looks[-1]
    assert looked - two_steps.change.sent[0] >= SPEC.quiet_ms
    assert two_steps.change.undone == [""]
    assert len(two_steps.change.sent) == 1


PLACED = CHILD_RUNBOOK.replace(
    "inputs: {name: {type: string}}",
    "inputs: {name: {type: string}, target_hsm: {type: string}, resource_group: {type: string}}",
)
TO_PLACED = FAN_OUT_RUNBOOK.replace(
    'with: {name: "${thing.name}"}',
    'with: {name: "${thing.name}", target_hsm: target, resource_group: rg}',
)


@dataclass
class Marked:
    """The target as a resource: created by this run, marked by the host that has it now."""

    tags: dict[str, str]
    marks: list[str] = field(default_factory=list)

    async def get(self, group: str, name: str) -> HsmResource:
        return target(name=name, resource_group=group, tags=dict(self.tags))

    async def start_update(self, group: str, name: str, patch: dict[str, Any]) -> None:
        del group, name
        self.tags = dict(patch["tags"])
        self.marks.append(self.tags[HOLDER_TAG])


def test_the_quiet_period_after_a_mark_holds_for_every_child():
    taken = fan(TO_PLACED.replace("parallel: 2", "parallel: 1"), PLACED)
    deferred = ("name", "target_hsm", "resource_group")
    child = replace(taken.part.children["each"], deferred=deferred)
    taken.part = replace(taken.part, children={"each": child})
    taken.hsms = Marked({RUN_TAG: str(RUN)})
    assert taken.drive().stop_reason is StopReason.DONE
    assert len(taken.hsms.marks) == 1
    notes = [record for record in taken.store.read(RUN) if record.type is R.NOTE]
    assert [note.body["holder"] for note in notes] == taken.hsms.marks, "in the root's chain"
    assert min(taken.change.sent) - notes[0].at_ms >= SPEC.quiet_ms


# a rollback that is paused, stopped or stuck


def failed_family() -> TwoStepRun:
    family = fan()
    family.change.answers.append(AzureError("400: no", status=400))
    assert family.drive().stop_reason is StopReason.FAILED
    return family


@pytest.mark.parametrize("also", ["pause", "stop"])
def test_a_rollback_is_not_over_while_a_child_is_open(also):
    family = failed_family()
    says(family, "rollback")()
    if also == "pause":
        says(family, "pause")()
    else:
        family.stop.set()
    resting = family.drive()
    assert resting.stop_reason is (StopReason.PAUSED if also == "pause" else StopReason.INTERRUPTED)
    assert family.change.undone == []
    family.stop.clear()
    if also == "pause":
        says(family, "continue")()
    assert family.drive().stop_reason is StopReason.ROLLED_BACK
    assert family.change.undone == ["/each/a"]


def test_a_rollback_takes_a_child_that_came_to_rest_in_the_same_process():
    family = fan(FAN_OUT_RUNBOOK.replace("parallel: 2", "parallel: 1"))
    family.change.answers.append(AzureError("400: no", status=400))
    family.change.at_start.append(says(family, "rollback"))
    assert family.drive().stop_reason is StopReason.ROLLED_BACK
    assert family.change.undone == ["/each/a"]


def test_a_rollback_does_not_begin_while_what_was_sent_may_be_at_work(two_steps):
    two_steps.approve()
    two_steps.operations = Silent()
    two_steps.change.answers.append(LOST)
    two_steps.change.found.extend([Absent("not there"), InProgress(OPERATION)])
    assert two_steps.drive().state.steps["change"].status is S.FAILED
    outcome = send_signal(two_steps, "rollback", reason="wrong backup")
    assert outcome.stop_reason is StopReason.UNKNOWN, "it is looked for, and a person must say"
    assert two_steps.change.undone == []
    two_steps.change.found.extend([Absent("")] * 2)
    assert send_signal(two_steps, "resolve", found=False).stop_reason is StopReason.ROLLED_BACK
    assert two_steps.change.undone == [""]


def test_nothing_is_undone_in_a_child_when_the_root_was_paused_meanwhile():
    family = failed_family()
    says(family, "rollback")()
    family.change.before_undo.append(says(family, "pause"))
    assert family.drive().stop_reason is StopReason.PAUSED
    assert family.change.undone == []


def test_a_look_of_an_earlier_process_is_no_look(two_steps):
    two_steps.change = Change(replace(SPEC, repeat=Repeat.BY_NAME))
    two_steps.approve()
    two_steps.change.answers.append(LOST)
    two_steps.dies_at = R.PROBE_ABSENT, 1 + 2  # behind the second look in the doubt
    with pytest.raises(StoreFailed):
        two_steps.drive()
    two_steps.dies_at = None
    two_steps.change.found.append(Present({}, "there it is, late"))
    assert two_steps.drive().stop_reason is StopReason.DONE
    assert len(two_steps.change.sent) == 1


def test_a_child_that_is_open_goes_on_beside_one_that_was_cancelled():
    gone = fan()
    gone.change.answers.extend([AzureError("400: no", status=400)] * 2)
    assert gone.drive().stop_reason is StopReason.FAILED
    child = RunId(f"{RUN}/each/a")
    gone.store.put_signal(Signal("c", child, "cancel", "operator:x", {}, 0))
    gone.drive()
    gone.drive()
    done = {name: c.status for name, c in gone.drive().state.steps["each"].children.items()}
    others = dict.fromkeys(("b", "c"), RunStatus.FINISHED)
    assert done == {"a": RunStatus.CANCELLED, **others}


def test_a_cancel_ends_the_children_that_nobody_drives():
    family = failed_family()
    says(family, "cancel")()
    assert family.drive().stop_reason is StopReason.CANCELLED
    last = [record.type for record in family.store.read(RunId(f"{RUN}/each/a"))][-1]
    assert last is R.RUN_CANCELLED


def test_what_was_marked_as_done_may_still_be_at_work(two_steps):
    two_steps.approve()
    two_steps.operations = Silent()
    two_steps.change.answers.append(LOST)
    two_steps.change.found.extend([Absent("not there"), InProgress(OPERATION)])
    two_steps.drive()
    two_steps.change.seen.append(block("G2", "not seen yet"))
    send_signal(two_steps, "mark", evidence=two_steps.store.put_object(b"a transcript"))
    send_signal(two_steps, "skip", reason="in a hurry")
    assert R.STEP_SKIPPED not in two_steps.kinds()
