"""A geo-restore's result and time hold for all of its databases, and for each of its runs."""

import json
from dataclasses import replace
from zipfile import ZipFile

import pytest
from support import kits
from support.journal_story import MINUTE, START_MS, Story, make_plan
from support.recovery_journals import INCIDENT
from unit.recover.incident.event_stories import INSTANCES, _play_run, play_event
from unit.recover.incident.incident_home import incident_home, report_text

from drengine.cli.evidence.package_screen import _describe_objective
from drengine.engine.state.records import RecordType
from drengine.estate.recovery.outcome import Loss, LossFacts, Reached
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.bundle.package_archive import STATEMENT
from drengine.evidence.corrective_actions_store import STATED_START
from drengine.evidence.event.counts_and_losses import recovered_sentence
from drengine.evidence.event.kind import EventKind
from drengine.evidence.event.result import judge_incident
from drengine.evidence.event.roster import RowState
from drengine.evidence.event.stated_start import judge_stated_start
from drengine.evidence.facts.times import incident_times
from drengine.runs.history.events import list_events
from drengine.runs.plans.incident_time import repeats_unknown_start

pytestmark = pytest.mark.expensive

__all__ = ["incident_home"]  # a fixture


@pytest.fixture
def restore(incident_home):
    """The facts of a run that has restored `mi-b/orders` to `mi-a`."""
    estate = incident_home.estate
    return estate.facts(play_event(estate, EventKind.GEO_RESTORE, RowState.SERVING))


def cancel_hr(restore):
    child = replace(restore.runs[0], run=f"{restore.run}/hr", item="hr", status="cancelled")
    return replace(
        restore, runs=(*restore.runs, child), losses=(LossFacts(Loss.DATABASE, "mi-b/hr"),)
    )


def test_a_geo_restore_says_nothing_of_auto_heal(restore):
    assert restore.database_looks
    assert judge_incident([restore]).downtime == ""


def test_a_cancelled_database_leaves_no_recovery_time_and_is_no_consumer(restore):
    result = judge_incident([cancel_hr(restore)])
    assert (result.recovery_ms, result.rto.reached) == (None, Reached.NOT_KNOWN)
    assert incident_times([cancel_hr(restore)]).waits_for == ("mi-b/hr",)
    assert incident_times([restore, cancel_hr(restore)]).service_back_ms is None
    assert result.roster.list_consumers(RowState.LEFT_OUT) == []
    assert [loss for loss in result.losses.lasting if loss.is_exclusion] == []


def test_a_continued_restore_names_its_loss_once(restore):
    names = ("hr", "orders")
    of_both = replace(restore.geo_restore, databases=names, new_names=names)
    result = judge_incident([replace(restore, run="r-2", geo_restore=of_both), cancel_hr(restore)])
    assert [loss.text for loss in result.losses.lasting] == [of_both.lost_writes]
    assert result.recovery_ms == restore.rto.actual_ms


@pytest.mark.parametrize(
    ("source", "verdict", "has_time"),
    [("mi-c", "partly recovered (without mi-c)", False), ("MI-B", "recovered", True)],
)
def test_an_unfinished_restore_of_another_instance_is_not_hidden(
    restore, source, verdict, has_time
):
    inputs = {"source_instance": f"{INSTANCES}/{source}"}
    unfinished = replace(restore, run="r-0", status="stopped", geo_restore=None, inputs=inputs)
    result = judge_incident([restore, unfinished])
    assert (result.verdict, result.recovery_ms is not None) == (verdict, has_time)


def test_the_restore_that_ends_last_sets_the_time_although_it_began_first(restore):
    slow = replace(
        restore,
        run="r-0",
        created=replace(restore.created, at_ms=restore.created.at_ms - MINUTE),
        finished=replace(restore.finished, at_ms=restore.finished.at_ms + 90 * MINUTE),
    )
    assert incident_times([restore, slow]).service_back_ms == slow.finished.at_ms


@pytest.mark.parametrize("is_named", [True, False])
def test_a_time_from_an_unknown_start_is_shown_as_a_lower_bound(restore, is_named):
    facts = replace(restore, incident=replace(restore.incident, is_named=is_named))
    shown = (recovered_sentence(facts), _describe_objective(facts.rto, facts))
    assert ["at least" in line for line in shown] == [not is_named] * 2


@pytest.mark.parametrize("was_typed", [True, False])
def test_repeating_an_assumed_start_does_not_make_it_known(incident_home, was_typed):
    store = incident_home.store
    first = make_plan(incident_at=INCIDENT)
    if not was_typed:
        first = replace(first, created_at=INCIDENT)
    story = Story(store, first).create()
    event = {"id": story.run, "role": "geo-restore"}
    assert repeats_unknown_start(store, make_plan(incident_at=INCIDENT), event) is not was_typed
    earlier_start = make_plan(incident_at="2026-11-22T01:00:00Z")
    assert not repeats_unknown_start(store, earlier_start, event)


def restore_after_a_cancel(estate, source):
    """Cancel the restore of `source`, and then restore `mi-b` in the same event."""
    first = estate.begin(
        {"prove": "sqlmi.prove_restored"},
        incident_at=INCIDENT,
        source_instance=f"{INSTANCES}/{source}",
    )
    first.say(RecordType.RUN_CANCELLED, reason="no quota")
    event = {"id": first.run, "role": "geo-restore"}
    start = max(first.now, START_MS) + MINUTE
    return first, _play_run(estate, EventKind.GEO_RESTORE, RowState.SERVING, start, event=event)


@pytest.mark.parametrize(("source", "is_back"), [("mi-c", False), ("mi-b", True)])
def test_status_trends_and_the_record_count_a_cancelled_restore(incident_home, source, is_back):
    home = incident_home
    first, last = restore_after_a_cancel(home.estate, source)
    verdict = "recovered" if is_back else "partly recovered (without mi-c)"
    status = home.command("status", last.run, "-o", "json")
    (trend,) = home.command("trends", "-o", "json")["runs"]
    folder = home.folder(first.run)
    assert trend["result"] == verdict
    assert status["judgement"]["headline"].startswith(verdict)
    assert verdict in home.command("status", first.run)
    assert f">{verdict}" in (folder / "record.html").read_text().lower()
    assert status["recovered_after_ms"] == trend["rto_ms"]
    assert (trend["rto_ms"] is not None) == is_back
    for part in ("story", "record-period"):
        assert ("mi-c" in report_text(folder, part, "record.html")) != is_back


@pytest.mark.parametrize(("source", "has_time"), [("mi-c", False), ("mi-b", True)])
def test_a_stated_start_gives_no_time_while_an_instance_is_down(incident_home, source, has_time):
    estate = incident_home.estate
    first, last = map(estate.facts, restore_after_a_cancel(estate, source))
    last = replace(last, incident=replace(last.incident, is_named=False))
    row = {"run": last.run, "name": STATED_START, "by": "olga", "at": INCIDENT}
    stated = judge_stated_start([last, first], [row | {"value": "2026-11-22T01:00:00Z"}])
    assert (stated.rto.actual_ms is not None) == has_time


@pytest.mark.parametrize("kind", [EventKind.GEO_RESTORE, EventKind.VAULT_REPAIR])
def test_a_package_has_the_geo_restores_and_the_time_of_its_event(incident_home, monkeypatch, kind):
    home, module = incident_home, "drengine.cli.evidence.write_package"
    monkeypatch.setattr(f"{module}.open_own_key", lambda _: kits.signer("olga"))
    monkeypatch.setattr(f"{module}.why_no_pdf", lambda: "not needed")
    if kind is EventKind.GEO_RESTORE:
        story, _ = restore_after_a_cancel(home.estate, "mi-b")
    else:
        story = play_event(home.estate, kind, RowState.REPLACED, restore_minutes=90)
    home.command("report", story.run, "--package", "a.zip")
    assert "recomputed: recovered" in home.command("verify", "a.zip", *home.trust)
    (trend,) = home.command("trends", "-o", "json")["runs"]
    with ZipFile("a.zip") as package:
        (name,) = (name for name in package.namelist() if name.endswith(STATEMENT))
        statement = json.loads(package.read(name))
    assert {row["run"] for row in statement["runs"]} == set(trend["event_runs"])
    assert statement["figures"]["RTO"][0] == trend["rto_ms"]
    online, total = statement["figures"]["databases"]
    assert f"{online} of {total} managed" in report_text(
        home.folder(story.run), "story", "record.html"
    )


@pytest.mark.parametrize(
    ("state", "is_lost"), [(RowState.WRITTEN_OFF, True), (RowState.REPLACED, False)]
)
def test_an_excluded_instance_is_lost_until_it_is_geo_restored(incident_home, state, is_lost):
    estate = incident_home.estate
    play_event(estate, EventKind.REBUILD, state)
    (event,) = list_events(incident_home.store)
    runs = [read_sources(incident_home.store, run).facts() for run in event.run_ids()]
    losses = judge_incident(runs).losses.lasting
    assert any(loss.is_exclusion for loss in losses) == is_lost


def test_nobody_has_excluded_an_instance_that_was_lost_without_a_partner(incident_home):
    estate = incident_home.estate
    facts = estate.facts(play_event(estate, EventKind.REBUILD, RowState.WRITTEN_OFF))
    losses = judge_incident([replace(facts, without_partner=("mi-c",))]).losses.lasting
    named = [("mi-b" in loss.text, "mi-c" in loss.text, "excluded" in loss.text) for loss in losses]
    assert named == [(True, False, True), (False, True, False)]
