"""A transient failure is retried up to its time limit, and nothing is retried forever."""

from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace

import pytest
from support.two_step_run import SPEC, Change, TwoStepRun, send_signal

from drengine.actions.action import Absent, Busy, InProgress, Present, Verified
from drengine.common.errors import AzureError, NotAuthorized, UnknownOutcome
from drengine.driver.azure_failures import status_after_failed_poll
from drengine.driver.environment import Turn
from drengine.driver.loop import DriverOutcome
from drengine.engine.core.commands import StopReason
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.runbook.types.catalogue import Repeat
from drengine.runbook.types.findings import block

pytestmark = pytest.mark.expensive

MINUTE_MS = 60_000
NO_NETWORK = AzureError("connection reset", transient=True)
OPERATION = Operation(OperationKind.ARM, "https://management.azure.com/x", "/x")


def busy() -> AzureError:
    text = "Another backup operation is in progress"
    return AzureError(text, status=409, service_code="Conflict", transient=True)


def no_role() -> AzureError:
    return AzureError("no role", status=400, service_code="AzureKeyVaultMissingPermissions")


def changing(*answers: Exception) -> TwoStepRun:
    change = Change(replace(SPEC, repeat=Repeat.BY_NAME), answers=list(answers))
    small = TwoStepRun(change=change)
    small.approve()
    return small


def test_another_backup_is_waited_for_and_asked_about_every_ten_seconds():
    small = changing(*(busy() for _ in range(20)))
    assert small.drive().stop_reason is StopReason.DONE
    sent = small.change.sent
    assert {later - earlier for earlier, later in pairwise(sent)} == {10_000}


@pytest.mark.parametrize(("refusal", "minutes"), [(busy, 30), (no_role, 12)])
def test_what_should_have_passed_by_then_stops_the_run_with_the_last_answer(refusal, minutes):
    small = changing(*(refusal() for _ in range(1_000)))
    outcome = small.drive()
    assert outcome.stop_reason is StopReason.FAILED
    assert small.change.sent[-1] - small.change.sent[0] == minutes * MINUTE_MS
    assert refusal().message in outcome.reasons[0]


def test_each_trouble_is_waited_out_for_its_own_time():
    small = changing(*(busy() for _ in range(120)), *(no_role() for _ in range(60)))
    assert small.drive().stop_reason is StopReason.DONE, (
        "20 minutes of the one, then 10 of the other"
    )


def server_error(status: int = 503) -> AzureError:
    return AzureError("the service is unavailable", status=status, transient=True)


def test_two_causes_with_the_same_limit_do_not_share_it():
    small = changing(*[server_error()] * 90, *[NO_NETWORK] * 90)
    assert small.drive().stop_reason is StopReason.DONE
    assert small.change.sent[-1] - small.change.sent[0] == 30 * MINUTE_MS


def test_all_server_errors_share_one_limit():
    small = changing(*[server_error(500), server_error(503)] * 500)
    assert small.drive().stop_reason is StopReason.FAILED
    assert small.change.sent[-1] - small.change.sent[0] == 20 * MINUTE_MS


def test_an_outage_that_returns_is_not_charged_for_the_time_between():
    small = changing(NO_NETWORK, *[busy()] * 150, *[NO_NETWORK] * 60)
    assert small.drive().stop_reason is StopReason.DONE


def test_waiting_for_a_busy_resource_does_not_use_up_the_limit_of_an_outage():
    small = changing()
    small.change.found.extend([NO_NETWORK, Busy("updating", 25 * MINUTE_MS), NO_NETWORK])
    assert small.drive().stop_reason is StopReason.DONE


def test_waiting_for_a_result_does_not_use_up_the_limit_of_an_outage(monkeypatch):
    small = TwoStepRun(
        change=Change(replace(SPEC, repeat=Repeat.BY_NAME, settle_ms=25 * MINUTE_MS))
    )
    small.approve()
    small.change.found.append(NO_NETWORK)

    async def verify(*_: object) -> Verified:
        if small.clock.at_ms < small.change.sent[0] + 25 * MINUTE_MS:
            return Verified((block("G2", "not yet"),))
        monkeypatch.undo()
        small.change.found.append(Present({}, "it is there"))
        raise NO_NETWORK

    monkeypatch.setattr(Change, "verify", verify)
    assert small.drive().stop_reason is StopReason.DONE
    assert len(small.change.sent) == 1


@pytest.mark.parametrize(
    "code",
    ["AzureKeyVaultConnectionFailed", "SubscriptionTooManyRequests", "AnotherOperationInProgress"],
)
def test_an_outage_that_only_its_error_code_shows_is_waited_for(code):
    small = changing(*[AzureError("not now", status=400, service_code=code)] * 54)
    assert small.drive().stop_reason is StopReason.DONE


def test_an_outage_after_a_long_operation_gets_a_time_of_its_own(monkeypatch):
    small = changing()
    small.change.found.extend([NO_NETWORK, InProgress(OPERATION)])

    async def poll(_: Operation) -> OperationStatus:
        small.clock.at_ms += 25 * MINUTE_MS
        small.change.found.append(Present({}, "it is there"))
        return OperationStatus(OperationState.SUCCEEDED)

    async def verify(*_: object) -> Verified:
        monkeypatch.undo()
        raise NO_NETWORK

    small.operations = SimpleNamespace(poll=poll)
    monkeypatch.setattr(Change, "verify", verify)
    assert small.drive().stop_reason is StopReason.DONE


@pytest.mark.parametrize(("settle_ms", "minutes"), [(None, 120), (180 * MINUTE_MS, 180), (0, 0)])
def test_a_look_may_say_how_long_it_is_repeated(monkeypatch, settle_ms, minutes):
    small = TwoStepRun(change=Change(replace(SPEC, settle_ms=120 * MINUTE_MS)))
    small.approve()

    async def verify(*_: object) -> Verified:
        found = (block("G2", "not yet"),)
        return Verified(found, again_ms=5 * MINUTE_MS, watches=True, settle_ms=settle_ms)

    monkeypatch.setattr(Change, "verify", verify)
    assert small.drive().stop_reason is StopReason.FAILED
    assert small.clock.at_ms - small.change.sent[0] == minutes * MINUTE_MS


def test_two_troubles_in_turn_are_not_waited_out_for_ever():
    small = changing(*(each() for _ in range(1_000) for each in (busy, no_role)))
    assert small.drive().stop_reason is StopReason.FAILED
    assert small.change.sent[-1] - small.change.sent[0] <= 30 * MINUTE_MS


def test_a_request_of_which_nothing_comes_is_sent_for_twenty_minutes_and_the_answer_is_told():
    small = changing(*(UnknownOutcome("503: no capacity in this region") for _ in range(1_000)))
    outcome = small.drive()
    assert outcome.stop_reason is StopReason.FAILED
    assert 20 * MINUTE_MS < small.change.sent[-1] - small.change.sent[0] < 30 * MINUTE_MS
    assert "503: no capacity in this region" in outcome.reasons[0]
    small.change.answers.clear()
    assert small.drive().stop_reason is StopReason.DONE, "a person resumed"


def unreached() -> AzureError:
    return AzureError("reading the HSM: connection refused", transient=True)


def forbidden(message: str = "no permission") -> NotAuthorized:
    return NotAuthorized(message, status=403, service_code="Forbidden")


def gone_until(small: TwoStepRun, at_ms: int) -> None:
    """Let nothing be read before that time."""
    read = small.clock.sleep_until

    async def sleep_until(wanted_ms: int) -> None:
        await read(wanted_ms)
        if small.clock.now_ms() >= at_ms:
            small.unreadable = None

    small.clock.sleep_until = sleep_until  # type: ignore[method-assign]
    small.unreadable = unreached()


def test_a_gate_waits_for_a_network_that_is_gone_for_ten_minutes():
    small = TwoStepRun()
    gone_until(small, small.clock.now_ms() + 10 * MINUTE_MS)
    assert small.drive().stop_reason is StopReason.WAITING


def test_a_process_that_is_ended_while_it_waits_for_the_network_is_interrupted_not_failed():
    small = TwoStepRun(unreadable=unreached())

    async def end_instead_of_sleeping(_: int) -> None:
        small.stop.set()

    small.clock.sleep_until = end_instead_of_sleeping  # type: ignore[method-assign]
    assert small.drive().stop_reason is StopReason.INTERRUPTED


def test_a_worker_whose_turn_is_up_keeps_a_run_that_waits_for_the_network():
    small, world = TwoStepRun(), TwoStepRun.world
    gone_until(small, small.clock.now_ms() + 10 * MINUTE_MS)
    turn = Turn(idle_ms=2_000, ends=0)
    small.world = lambda: replace(world(small), turn=turn)  # type: ignore[method-assign]
    assert small.drive().stop_reason is StopReason.WAITING


def test_a_network_that_stays_away_ends_the_run_after_twenty_minutes():
    small = TwoStepRun(unreadable=unreached())
    began_ms = small.clock.now_ms()
    assert small.drive().stop_reason is StopReason.FAILED
    assert small.clock.now_ms() - began_ms == 20 * MINUTE_MS


def test_a_request_that_could_not_leave_is_sent_when_the_network_is_back():
    small = changing(*(unreached() for _ in range(12)))
    assert small.drive().stop_reason is StopReason.DONE


def test_a_request_whose_connection_broke_is_looked_for_when_the_network_is_back():
    small = TwoStepRun()
    small.approve()
    small.change.answers.append(UnknownOutcome("the connection broke"))
    gone = [unreached()] * 100
    small.change.found.extend([Absent("not sent yet"), *gone, Present({}, "there it is")])
    assert small.drive().stop_reason is StopReason.DONE
    assert len(small.change.sent) == 1


def test_a_change_that_must_not_be_repeated_is_a_persons_where_looking_finds_nothing():
    small = TwoStepRun()
    small.approve()
    small.change.answers.append(UnknownOutcome("the connection broke"))
    outcome = small.drive()
    assert (outcome.stop_reason, len(small.change.sent)) == (StopReason.UNKNOWN, 1)
    assert "not known (nothing there)" in outcome.reasons[0], "what the last look saw"


def test_a_403_is_an_answer_where_the_run_changed_no_role():
    small = changing(forbidden())
    assert small.drive().stop_reason is StopReason.FAILED
    assert len(small.change.sent) == 1


def changing_roles(*answers: Exception) -> TwoStepRun:
    spec = replace(SPEC, repeat=Repeat.BY_NAME, changes_roles=True)
    small = TwoStepRun(change=Change(spec, answers=list(answers)))
    small.approve()
    return small


def test_a_403_passes_within_minutes_after_the_run_changed_a_role():
    small = changing_roles(*(forbidden() for _ in range(30)))
    assert small.drive().stop_reason is StopReason.DONE


@pytest.mark.parametrize(
    "refusal",
    ["RequestDisallowedByPolicy", "RequestDisallowedByAzure", "Key 'k' was disallowed by policy"],
)
def test_what_a_policy_forbids_is_an_answer_even_then(refusal):
    small = changing_roles(forbidden(f"403 {refusal}"))
    assert small.drive().stop_reason is StopReason.FAILED


def undoing(
    refusal: AzureError, times: int, small: TwoStepRun | None = None
) -> tuple[TwoStepRun, DriverOutcome]:
    """Roll back a change that may not be undone so many times."""
    small = small or changing(AzureError("400: no", status=400))
    small.drive()
    refusals = [refusal] * times

    def refuse() -> None:
        small.change.looks.append(small.clock.now_ms())
        if refusals:
            raise refusals.pop()

    small.change.looks.clear()
    small.change.before_undo.append(refuse)
    return small, send_signal(small, "rollback", reason="wrong backup")


@pytest.mark.parametrize("refusal", [busy(), unreached()])
def test_an_undo_is_tried_again_too_where_what_refuses_it_passes(refusal):
    small, outcome = undoing(refusal, 30)
    assert outcome.stop_reason is StopReason.ROLLED_BACK
    assert len(small.change.undone) == 1
    assert {later - earlier for earlier, later in pairwise(small.change.looks)} == {10_000}


@pytest.mark.parametrize(("refusal", "minutes"), [(busy(), 30), (unreached(), 20)])
def test_an_undo_that_stays_refused_stops_the_rollback_until_a_person_resumes(refusal, minutes):
    small, outcome = undoing(refusal, 1_000)
    assert outcome.stop_reason is StopReason.REFUSED
    assert small.change.looks[-1] - small.change.looks[0] == minutes * MINUTE_MS
    small.change.looks.clear()
    assert small.drive().stop_reason is StopReason.REFUSED
    assert small.change.looks[-1] - small.change.looks[0] == minutes * MINUTE_MS, "as long again"
    small.change.before_undo.clear()
    assert small.drive().stop_reason is StopReason.ROLLED_BACK


def test_an_undo_that_is_forbidden_is_not_tried_again():
    small, outcome = undoing(AzureError("403", status=403), 1)
    assert (outcome.stop_reason, small.change.undone) == (StopReason.REFUSED, [])


def test_a_forbidden_undo_is_tried_again_within_minutes_after_the_run_changed_a_role():
    small, outcome = undoing(forbidden(), 30, changing_roles(AzureError("400: no", status=400)))
    assert outcome.stop_reason is StopReason.ROLLED_BACK
    assert len(small.change.undone) == 1


@pytest.mark.parametrize(("asked", "wait_ms"), [(None, 10_000), (0.1, 10_000), (60, 60_000)])
def test_a_throttled_poll_waits_ten_seconds_at_least(asked, wait_ms):
    error = AzureError("too many", status=429, retry_after_seconds=asked)
    assert status_after_failed_poll(error).retry_after_ms == wait_ms
