"""A step that waits out an outage writes few records, and shows few lines."""

from dataclasses import replace
from itertools import pairwise

import pytest
from support.two_step_run import SPEC, TEXT, Change, TwoStepRun

from drengine.actions.action import Present, StepContext, Verified
from drengine.common.errors import AzureError
from drengine.engine.core.commands import StopReason
from drengine.engine.state.records import RecordType as R
from drengine.runbook.types.catalogue import Repeat
from drengine.runbook.types.plan import PlanPart
from drengine.runs.status.events import Event, Events

pytestmark = pytest.mark.expensive

MINUTE_MS = 60_000
HARMLESS = replace(SPEC, repeat=Repeat.HARMLESS, settle_ms=MINUTE_MS)
OPTIONAL = TEXT.replace("irreversible: true", "optional: true")
NO_NETWORK = AzureError("connection reset", transient=True)
BUSY = AzureError("another backup is running", status=409, service_code="Conflict", transient=True)


def approved_run(text: str, *answers: Exception) -> TwoStepRun:
    change = Change(HARMLESS, answers=list(answers))
    small = TwoStepRun(change, part=PlanPart("small", text, "0", {}), specs={SPEC.name: HARMLESS})
    small.approve()
    return small


def shown_events(small: TwoStepRun, monkeypatch: pytest.MonkeyPatch) -> list[Event]:
    """Drive the run, and return its events."""
    events = Events()
    shown = []
    monkeypatch.setattr(
        small, "_listener", lambda: lambda state, record: shown.append(events.event(state, record))
    )
    small.drive()
    return list(filter(None, shown))


def test_an_optional_step_retries_less_and_less_often_and_is_then_skipped():
    small = approved_run(OPTIONAL, *[NO_NETWORK] * 200)
    assert small.drive().stop_reason is StopReason.DONE
    gaps_ms = [later - earlier for earlier, later in pairwise(small.change.sent)]
    assert gaps_ms == sorted(gaps_ms)
    assert (gaps_ms[0], gaps_ms[-1]) == (10_000, MINUTE_MS)
    assert 20 * MINUTE_MS <= sum(gaps_ms) <= 21 * MINUTE_MS


def test_an_optional_step_whose_result_cannot_be_read_does_not_flood_the_journal(monkeypatch):
    small = approved_run(OPTIONAL)

    async def verify(*_: object) -> Verified:
        small.change.found[:] = [Present({}, "its job has succeeded")]
        raise NO_NETWORK

    monkeypatch.setattr(Change, "verify", verify)
    assert small.drive().stop_reason is StopReason.DONE
    assert small.kinds().count(R.VERIFY_MISSED) < 40


def test_a_request_that_is_refused_for_twelve_minutes_is_reported_three_times(monkeypatch):
    shown = shown_events(approved_run(TEXT, *[BUSY] * 72), monkeypatch)
    assert sum(BUSY.message in event.text for event in shown) == 3


def test_a_different_error_and_the_last_one_are_always_reported(monkeypatch):
    shown = shown_events(approved_run(TEXT, NO_NETWORK, *[BUSY] * 500), monkeypatch)
    errors = [event for event in shown if event.name == "change" and event.symbol != "●"]
    assert errors[1].at_ms - errors[0].at_ms == 10_000
    assert errors[-1].symbol == "✗"


def test_an_action_learns_of_its_last_retry_in_time_to_report_the_error_itself(monkeypatch):
    small = approved_run(TEXT)

    async def start(_: Change, ctx: StepContext) -> dict[str, str]:
        small.change.sent.append(ctx.now_ms)
        if ctx.is_retried(BUSY):
            raise BUSY
        return {"problem": BUSY.message}

    monkeypatch.setattr(Change, "start", start)
    assert small.drive().stop_reason is StopReason.DONE
    assert 29 * MINUTE_MS < small.change.sent[-1] - small.change.sent[0] <= 30 * MINUTE_MS
