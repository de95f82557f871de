"""What runs amount to, taken together: controls, coverage, differences, trends; on the command line."""

import json
import re
from dataclasses import replace

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan
from support.memory_store import MemoryStore
from support.periods import coverage_of
from support.schemas import fully_described

from drengine.cli.evidence.compare import _format_trend
from drengine.cli.main import run
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.records import RecordType as R
from drengine.estate.recovery.outcome import ProtectionFacts, Verdict
from drengine.evidence.controls import MISSING, all_controls, supports_of
from drengine.evidence.controls.coverage import NOT_REVIEWED, Coverage
from drengine.evidence.controls.predicates import FOLLOW_UP_PREDICATES, PREDICATES
from drengine.evidence.corrective_actions_store import STATED_START
from drengine.evidence.event.identity import Event, EventRole, EventRun
from drengine.evidence.facts.collect import collect
from drengine.evidence.facts.corrective_actions import follow_up_of
from drengine.evidence.period.events import CANCELLED_EARLY, describe_event
from drengine.evidence.period.trends import list_trends
from drengine.evidence.report.compare import difference
from drengine.evidence.report.deviations import happenings_of
from drengine.runbook.types.runbook import RunClass

pytestmark = pytest.mark.expensive

DAY = 86_400_000
INCIDENT = "2026-11-22T09:30:00.000Z"
PLANNED = "2026-11-22T09:58:00.000Z"  # as the input `incident_at`, it means that no one gave one
FRAMEWORKS = {
    "dora", "dora-rts-2024-1774", "hipaa", "iso-22301-2019", "iso-27001-2022", "mas-trm-2021",
    "nist-800-34-r1", "nist-800-53-r5", "pci-dss-4.0.1", "soc-2",
}  # fmt: skip


@pytest.fixture(scope="module")
def told():
    def make(
        run_class=RunClass.DRILL, tale=recovery_stories.recover, *, lab=True, later_ms=0, **inputs
    ):
        store = MemoryStore()
        story = Story(store, make_plan(run_class, lab=lab, **inputs))
        story.now += later_ms
        tale(story)
        return collect(story.plan, {row.run: list(store.read(row.run)) for row in store.runs()})

    return make


def trend(*events, additions=()):
    """Return the rows of these events, each of which is a recovery's facts and its follow-ups'."""
    listed = [
        Event(
            runs[0].run,
            [
                EventRun(
                    facts.run, EventRole.FOLLOW_UP if facts.protection else EventRole.RECOVERY, 0
                )
                for facts in runs
            ],
            RunClass(runs[0].run_class),
            runs[0].is_lab,
        )
        for runs in events
    ]
    return list_trends(
        (describe_event(event, runs, additions), runs, additions)
        for event, runs in zip(listed, events, strict=True)
    )


def test_trends_and_diff_show_the_judgement_of_the_record_beside_the_sealed_verdict(told):
    failed = replace(told(), verdict=Verdict.NOT_RECOVERED)
    comparison = ProtectionFacts(failed.run, is_protected=True)
    follow_up = replace(told(later_ms=DAY), run="r-follow-up", protection=comparison)

    (first,) = trend([failed, follow_up])

    assert (first["verdict"], first["result"]) == ("not recovered", "recovered after a repair")
    assert difference(failed, failed, [follow_up])["result"][0] == first["result"]
    assert trend([failed])[0]["result"] == "not recovered"


def row(rows, name):
    return next(each for each in rows if each.id == name)


def test_the_nine_frameworks_are_there_each_control_with_words_and_needs_of_its_own():
    controls = all_controls()
    assert {each.framework for each in controls} == FRAMEWORKS
    assert len({(each.framework, each.id) for each in controls}) == len(controls)
    assert all(each.title and each.paraphrase for each in controls)
    assert all(each.needs or each.beyond_a_run for each in controls)
    known = PREDICATES.keys() | FOLLOW_UP_PREDICATES.keys()
    assert {need for each in controls for need in each.needs} == known


def test_a_control_is_supported_or_says_what_is_missing_and_is_never_more(told):
    for facts in (told(), told(RunClass.TABLETOP, lambda story: story.create(), lab=False)):
        for each in supports_of(facts):
            assert each.because or each.missing
            assert re.fullmatch(r"(not |partly )?supported by this run(, in a lab)?", each.level)
            assert each.is_supported is not bool(each.missing)


def test_a_tabletop_supports_no_control_that_needs_a_recovery(told):
    facts = told(RunClass.TABLETOP, lab=False)
    needing = {"recovery-tested", "recovered", "backup-restored", "other-place", "automated"}
    for each in supports_of(facts):
        if needing & set(each.control.needs):
            assert not each.is_supported, each.control.id
            assert "a tabletop recovers nothing" in each.missing


def test_what_is_never_tested_is_overdue_and_what_was_is_until_its_time(told):
    assert all(each.is_overdue(0, DAY) for each in coverage_of([]))
    assert len(coverage_of([])) == len(all_controls())
    facts = told(lab=False)
    found = row(coverage_of([facts]), "CP-4(3)")
    assert not found.is_overdue(facts.last.at_ms + DAY, DAY)
    assert found.is_overdue(facts.last.at_ms + DAY + 1, DAY)


def test_a_run_in_a_lab_clears_nothing_that_is_overdue_unless_it_is_counted(told):
    facts = told()
    assert row(coverage_of([facts]), "CP-4(3)").level == "not supported by this run"
    found = row(coverage_of([facts], count_lab=True), "CP-4(3)")
    assert (found.run, found.level) == (facts.run, "supported by this run, in a lab")
    assert found.is_overdue(facts.last.at_ms, DAY)
    assert not found.is_overdue(facts.last.at_ms, DAY, lab_counts=True)


TRACKED = ("CP-4", "CA-5", "A.5.27", "10.1", "Art. 13")


def supported(facts, doc=None):
    found = supports_of(facts, follow_up_of(doc, facts), count_lab=True)
    return {each.control.id for each in found if each.is_tested}


def test_controls_of_learning_need_tracked_actions_and_not_only_a_list(told):
    facts = told(tale=recovery_stories.troubled)
    action = {"id": "CA-1", "title": "Mend", "owner": "ada", "status": "open", "due": ""}
    of_run, of_other = ({"actions": [{**action, "run": run}]} for run in (facts.run, "r-other"))
    late = {"actions": [{**action, "run": facts.run, "due": "2020-01-31"}]}
    statement = {"reviews": [{"run": facts.run, "by": "ada", "note": "looked", "at": ""}]}
    for doc in (None, of_other, late, statement):
        assert not supported(facts, doc) & {*TRACKED}, doc
    assert supported(facts, of_run) >= {*TRACKED}


def test_a_run_without_deviations_needs_somebody_who_says_so(told):
    facts = told()
    statement = {"reviews": [{"run": facts.run, "by": "ada", "note": "looked", "at": ""}]}
    assert not supported(facts) & {*TRACKED}
    assert supported(facts, statement) >= {*TRACKED}
    other = {"reviews": [{"run": "r-other", "by": "ada", "note": "looked", "at": ""}]}
    assert not supported(facts, other) & {*TRACKED}


@pytest.mark.parametrize(
    ("was", "holds", "words"),
    [
        ("westeurope", True, "of westeurope"),
        ("North Europe", False, "both in northeurope"),
        ("", False, "does not say in which region"),
    ],
)
def test_another_place_is_another_region_and_not_another_name(told, was, holds, words):
    facts = told(location="northeurope", source_hsm="contoso-one", lab=False)
    facts = replace(facts, source_location=was)
    by_id = {each.control.id: each for each in supports_of(facts)}
    for name in ("CP-4(2)", "CP-7"):
        assert by_id[name].is_tested is holds, name
        assert words in " ".join(by_id[name].because + by_id[name].missing)
    # Nothing that the engine reads says where the storage account is.
    assert not by_id["CP-6"].is_supported


def test_a_newer_run_in_a_lab_does_not_stand_for_one_that_was_real(told):
    real = told(RunClass.INCIDENT, lab=False)
    lab = told(later_ms=9 * DAY)
    found = row(coverage_of([lab, real]), "CP-4")
    assert (found.run, found.is_lab) == (real.run, False)
    assert row(coverage_of([lab]), "CP-4").is_lab


def test_a_run_that_was_cut_off_does_not_hide_the_one_before(told):
    good = told(lab=False)
    cut = told(
        tale=lambda story: recovery_stories.recover(story, until="upload"),
        lab=False,
        later_ms=DAY,
        target_hsm="other",
    )
    assert row(coverage_of([good, cut]), "CP-4(3)").run == good.run


def test_a_test_that_was_cut_off_supports_no_part_of_a_control_about_results(told):
    cut = told(tale=lambda story: recovery_stories.recover(story, until="upload"), lab=False)
    rows = coverage_of([cut])
    assert {row(rows, control).level for control in ("A1.2", "A1.3", "CC7.5")} == {MISSING}
    assert row(rows, "AU-3").level != MISSING  # it does have a journal


def test_an_incident_is_no_part_of_a_test_and_a_test_no_part_of_an_incident(told):
    incident, test = (
        coverage_of([told(it, lab=False)]) for it in (RunClass.INCIDENT, RunClass.DRILL)
    )
    assert [row(rows, "A1.3").level == MISSING for rows in (incident, test)] == [True, False]
    assert [row(rows, "Art. 11(8)").level == MISSING for rows in (incident, test)] == [False, True]


@pytest.mark.parametrize("overdue", [[], ["CA-1"]])
def test_lessons_arent_shown_as_used_once_their_action_is_overdue(told, overdue):
    facts, coverage = told(lab=False), Coverage(overdue=overdue)
    action = {"id": "CA-1", "run": facts.run, "status": "open", "due": "2026-12-31"}
    coverage.add([facts], {"actions": [action]})
    assert (row(coverage.rows(), "Art. 13").ms is None) == bool(overdue)


def test_a_later_tabletop_does_not_stand_for_a_recovery(told):
    real = told(RunClass.INCIDENT, lab=False)
    tabletop = replace(told(lab=False, later_ms=DAY), run="r-talked", run_class="tabletop")
    assert row(coverage_of([real, tabletop]), "CC8.1").run == real.run


def test_the_order_of_runs_does_not_change_the_coverage(told):
    runs = [told(lab=False), told(lab=False, later_ms=DAY, tale=recovery_stories.troubled), told()]
    assert coverage_of(runs) == coverage_of(reversed(runs))


def test_a_difference_names_what_changed_and_nothing_else(told):
    one, other = told(), told(tale=recovery_stories.troubled)
    assert difference(one, one)["criteria"] == {}
    assert all(each["was_ms"] == each["is_ms"] for each in difference(one, one)["steps"])
    found = difference(one, other)
    as_in_the_report = [len(happenings_of(one)), len(happenings_of(other))]
    assert found["deviations"] == as_in_the_report
    assert as_in_the_report[0] < as_in_the_report[1] < len(other.deviations)
    assert any(each["was_ms"] != each["is_ms"] for each in found["steps"])
    assert found["same_runbook"]


def test_a_trend_compares_runs_of_one_kind_only(told):
    runs = [
        told(),
        told(RunClass.INCIDENT, lab=False),
        told(tale=recovery_stories.troubled, later_ms=DAY, target_hsm="two"),
    ]
    first, _, last = trend(*([facts] for facts in runs))
    assert first["rto_ms"]
    assert first["rto_before_ms"] is None
    assert last["rto_before_ms"] == first["rto_ms"]
    assert set(last["slowest"]) < set(last["steps"])


def cancelled(minutes):
    def tale(story):
        recovery_stories.recover(story, until="upload")
        return story.wait(minutes).say(R.RUN_CANCELLED, actor="operator:dana", reason="enough")

    return tale


def test_a_trend_does_not_compare_a_run_that_recovered_nothing(told):
    runs = [
        told(),
        told(tale=cancelled(90), later_ms=DAY, target_hsm="two"),
        told(tale=cancelled(5), later_ms=2 * DAY, target_hsm="three"),
        told(tale=recovery_stories.troubled, later_ms=3 * DAY, target_hsm="four"),
    ]
    first, second, third, last = trend(*([facts] for facts in runs))
    assert [each["rto_ms"] for each in (second, third)] == [None, None]
    assert [each["rto_before_ms"] for each in (second, third)] == [None, None]
    assert [each["rto"] for each in (second, third)] == ["not shown", "not shown"]
    assert last["rto_before_ms"] == first["rto_ms"]


@pytest.mark.parametrize(
    ("run_class", "until", "result"),
    [
        (RunClass.DRILL, "", CANCELLED_EARLY),
        (RunClass.DRILL, "upload", "not recovered"),
        (RunClass.INCIDENT, "", "not recovered"),
    ],
)
def test_only_a_test_that_sent_nothing_is_not_a_failed_recovery(told, run_class, until, result):
    def tale(story):
        story = recovery_stories.recover(story, until=until) if until else story.create()
        story.say(R.RUN_CANCELLED, actor="operator:dana", reason="enough")

    assert trend([told(run_class, tale)])[0]["result"] == result


def test_a_time_from_an_unknown_start_is_a_lower_bound_and_is_not_compared(told):
    exact, unknown = told(incident_at=INCIDENT), told(incident_at=PLANNED)
    rows = trend([exact], [unknown])
    assert [(row["is_lower_bound"], row["rto_before_ms"]) for row in rows] == [
        (False, None),
        (True, None),
    ]
    assert rows[1]["rto"] == "not known"
    assert ["at least" in " ".join(_format_trend(row)) for row in rows] == [False, True]


def test_a_stated_start_stands_beside_the_sealed_time(told):
    facts = told(incident_at=PLANNED)
    stated = {
        "run": facts.run,
        "name": STATED_START,
        "by": "dana",
        "at": PLANNED,
        "value": INCIDENT,
    }
    (row,) = trend([facts], additions=[stated])
    fully_described(
        "trends",
        json.loads(json.dumps({"schema": "drengine/trends/v1", "runs": [row], "drills": []})),
    )
    assert row["rto_ms"] == trend([facts])[0]["rto_ms"]
    assert row["stated_start"]["recovery_ms"] == row["rto_ms"] + 28 * 60_000


def test_what_a_control_lacks_is_said_of_the_recovery_and_not_of_its_follow_up(told):
    recovery = told(RunClass.INCIDENT, lab=False)
    later = told(RunClass.INCIDENT, lab=False, later_ms=DAY)
    follow_up = replace(later, run="r-follow-up", protection=ProtectionFacts(recovery.run, True))
    untested = [control for control in coverage_of([recovery, follow_up]) if control.ms is None]
    assert {control.run for control in untested} == {recovery.run}


@pytest.fixture
def drengine(tmp_path, monkeypatch, capsys):
    """A home with two drills, and the command line in it."""
    monkeypatch.setenv("DRENGINE_HOME", str(tmp_path))
    with SqliteStore(tmp_path) as store:
        runs = [
            tale(Story(store, make_plan(target_hsm=name))).run
            for name, tale in (
                ("one", recovery_stories.recover),
                ("two", recovery_stories.troubled),
            )
        ]

    def call(*arguments):
        capsys.readouterr()
        assert run([str(each) for each in arguments]) == 0
        return capsys.readouterr().out

    call.runs = runs
    return call


def test_coverage_is_told_by_framework_and_says_what_a_lab_is_not(drengine):
    text = drengine("coverage")
    assert text.count("NIST SP 800-53") == 1
    assert "DRILL" in text
    assert "LAB" in text
    assert "shows nothing about your real systems" in text
    assert NOT_REVIEWED in text
    assert len(text.splitlines()) <= 24
    assert "✓" not in drengine("coverage", "--framework", "all")
    chosen = drengine("coverage", "--count-lab", "--framework", "ISO27001", "--framework", "soc2")
    assert ("◐" in chosen, "A.8.13" in chosen, "NIST" in chosen) == (True, True, False)
    rows = fully_described("coverage", json.loads(drengine("coverage", "-o", "json")))["controls"]
    assert len(rows) == len(all_controls())
    assert all(each["lab"] for each in rows)
    overdue = json.loads(drengine("coverage", "--overdue", "--every", "1s", "-o", "json"))
    assert len(overdue["controls"]) == len([each for each in rows if each["at_ms"] is None]) or (
        len(overdue["controls"]) == len(rows)
    )


def test_two_runs_are_compared_under_their_class(drengine):
    one, other = drengine.runs
    text = drengine("diff", one, other)
    assert text.count("DRILL") == text.count("LAB") == 2
    assert "No step differs" not in text
    assert "No step differs" in drengine("diff", one, one)
    assert json.loads(drengine("diff", one, other, "-o", "json"))["lab"] == [True, True]


def test_trends_show_each_event_with_the_change_since_the_last_of_its_kind(drengine):
    text = drengine("trends")
    assert all(name in text for name in drengine.runs)
    assert re.search(r"\w+ \([+-]\w+\); RTO \w+: met", text)
    rows = fully_described("trends", json.loads(drengine("trends", "-o", "json")))["runs"]
    assert [each["rto_before_ms"] is None for each in rows] == [True, False]


@pytest.mark.parametrize("command", ["trends", "coverage"])
def test_reading_a_run_lists_only_its_own_children(drengine, monkeypatch, command):
    listed = []
    real = SqliteStore.runs
    monkeypatch.setattr(
        SqliteStore, "runs", lambda store, of="": listed.append(of) or real(store, of)
    )
    drengine(command)
    assert listed
    assert "" not in listed
