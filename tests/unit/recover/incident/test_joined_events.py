"""`note --event` joins two events that began apart, for displays only."""

import pytest
from support import kits, recovery_stories
from support.journal_story import MINUTE, START_MS, Story, make_plan
from support.recovery_journals import ELSEWHERE, INCIDENT, RECOVERY, RecoveryJournals
from unit.recover.incident.incident_home import incident_home

from drengine.common.times import utc_ms
from drengine.recover.incident.index import open_index
from drengine.runbook.types.runbook import RunClass
from drengine.runs.history.events import event_of, list_events

__all__ = ["incident_home"]  # a fixture
pytestmark = pytest.mark.expensive

WRITE = "drengine.cli.evidence.write_package"
LOSS = {"incident_at": INCIDENT, "source_hsm": "old", "target_hsm": "new"}
ON_BENS_LAPTOP = LOSS | {"target_hsm": "another"}
VAULT = {"prove": "keyvault.prove_consumers"}


@pytest.mark.parametrize("names_later_first", [True, False])
def test_the_joined_event_has_the_earlier_id_and_planning_still_sees_two(
    incident_home, names_later_first
):
    estate, store = incident_home.estate, incident_home.store
    earlier = estate.recover(**ON_BENS_LAPTOP)
    later = estate.recover(**LOSS)
    runs = [earlier.run, later.run, estate.follow_up(later).run]
    run, other = (runs[2], runs[0]) if names_later_first else (runs[0], runs[2])
    incident_home.command("note", run, "One loss", "--event", other)
    assert [(event.id, event.run_ids()) for event in list_events(store)] == [(earlier.run, runs)]
    assert [event_of(store, run).run_ids() for run in runs] == [runs] * 3
    assert [event.id for event in list_events(store, with_joins=False)] == runs[:2]
    assert event_of(store, runs[2], with_joins=False).id == later.run
    with open_index(incident_home.site.home(), with_joins=False) as index:
        assert [incident.id for incident in index.incidents] == runs[:2]
    incident_home.command("note", run, "Again", "--event", other, code=3)


def test_a_drill_is_not_joined_with_an_incident(incident_home):
    incident = incident_home.estate.recover()
    drill = RecoveryJournals(incident_home.store, "drill", START_MS + 60 * MINUTE).recover()
    incident_home.command("note", drill.run, "One loss", "--event", incident.run, code=3)
    assert len(list_events(incident_home.store)) == 2


def test_an_open_run_is_not_hidden_behind_a_later_recovery(incident_home):
    still_open = incident_home.estate.begin(RECOVERY, **ON_BENS_LAPTOP)
    incident_home.estate.count += 48  # hours, so that neither is taken for the other's attempt
    later = incident_home.estate.recover(**LOSS | {"incident_at": "2026-11-22T09:50:00.000Z"})
    incident_home.command("note", later.run, "One loss", "--event", still_open.run, code=3)
    incident_home.estate.cancel(still_open)
    incident_home.command("note", later.run, "One loss", "--event", still_open.run)


def test_the_package_of_a_joined_event_has_all_runs_and_the_earlier_start(
    incident_home, monkeypatch
):
    home, estate = incident_home, incident_home.estate
    monkeypatch.setattr(f"{WRITE}.open_own_key", lambda _: kits.signer("olga"))
    monkeypatch.setattr(f"{WRITE}.why_no_pdf", lambda: "not needed")
    earlier = estate.recover(**ON_BENS_LAPTOP)
    estate.follow_up(earlier, hsm="another")
    later = estate.recover(**LOSS | {"incident_at": "2026-11-22T09:50:00.000Z"})
    home.command("note", later.run, "One loss", "--event", earlier.run, "--as", "ben")
    home.command("report", earlier.run, "--package", "a.zip")
    verified = home.command("verify", "a.zip", *home.trust, "-o", "json")
    (statement,) = verified["package"]["stated_start"]["statements"]
    assert (len(verified["runs"]), statement["by"]) == (3, "ben")
    assert statement["start_ms"] == utc_ms(INCIDENT)


def test_an_event_in_a_lab_is_not_joined_with_one_outside(incident_home):
    store = incident_home.store
    in_lab = Story(store, make_plan(RunClass.INCIDENT, lab=True)).create()
    outside = Story(store, make_plan(RunClass.INCIDENT, lab=False)).create()
    refusal = incident_home.command("note", in_lab.run, "One loss", "--event", outside.run, code=3)
    assert "only one of them ran in a lab" in refusal


@pytest.mark.parametrize(
    ("actions", "inputs", "why"),
    [
        (RECOVERY, ELSEWHERE, "one is about new, old, and the other about another, other"),
        (RECOVERY, LOSS | {"incident_at": "2026-11-22T10:30:00.000Z"}, "for an earlier loss"),
        ({"copy": "proof.copy"}, {"source_hsm": "old"}, "an event of its own"),
    ],
    ids=["another key store", "a second loss", "a test"],
)
def test_a_join_does_not_cover_the_result_of_another_loss(incident_home, actions, inputs, why):
    estate = incident_home.estate
    first, second = estate.recover(**LOSS), estate.finish(estate.begin(actions, **inputs))
    assert why in incident_home.command("note", first.run, "One", "--event", second.run, code=3)
    assert len(list_events(incident_home.store)) == 2


@pytest.mark.parametrize(
    ("minutes", "has_sent", "is_duplicate"),
    [(90, False, True), (90, True, False), (30, False, False)],
    ids=["beside it", "after a request", "after its end"],
)
def test_a_recovery_keeps_its_result_if_an_attempt_beside_it_was_cancelled_unused(
    incident_home, minutes, has_sent, is_duplicate
):
    estate = incident_home.estate
    first = estate.begin(RECOVERY, **LOSS)
    second = estate.begin({"restore": "hsm.restore", **RECOVERY}, **ON_BENS_LAPTOP)  # an hour later
    if has_sent:
        second.does("restore")
    estate.cancel(second)
    first.wait(minutes)
    estate.finish(first.reads("keys", evidence=recovery_stories.KEYS).reads("work"))
    protection = estate.follow_up(first)
    code = 0 if minutes > 60 else 3
    incident_home.command("note", first.run, "One loss", "--event", second.run, code=code)

    with open_index(incident_home.site.home()) as index:
        incident = index.incident_of(second.run)
    assert incident.id == incident.event.main_run.run == (first if is_duplicate else second).run
    if is_duplicate:
        assert [known.run for known in incident.runs] == [first.run, protection.run]
        assert [known.run for known in incident.earlier_runs] == [second.run]


def test_the_package_of_a_vaults_repair_has_its_cancelled_attempt(incident_home, monkeypatch):
    home, estate = incident_home, incident_home.estate
    monkeypatch.setattr(f"{WRITE}.open_own_key", lambda _: kits.signer("olga"))
    monkeypatch.setattr(f"{WRITE}.why_no_pdf", lambda: "not needed")
    inputs = {"incident_at": INCIDENT, "target_vault": "kv"}
    first = estate.cancel(estate.begin(VAULT, **inputs))
    second = estate.finish(estate.begin(VAULT, **inputs).reads("prove"))
    home.command("note", second.run, "One loss", "--event", first.run)
    assert home.command("report", first.run, "-o", "json")["run"] == second.run
    home.command("report", first.run, "--package", "a.zip")
    assert len(home.command("verify", "a.zip", *home.trust, "-o", "json")["runs"]) == 2
