"""After a year of two operators, each quarter's report is true, and the same on every machine.

The runner checks only on a few days here; `make year` has it check on each.
"""

import json
import os
import re
import subprocess
import sys
from contextlib import closing
from datetime import date
from zipfile import ZipFile

import pytest
from campaigns.year import story
from campaigns.year.story import WAITS, YEAR, ms_of
from campaigns.year.truth import HSM, Span, Truth, day_of
from replay.promised.program import ROOT, Program
from replay.promised.release import NEWEST, released_code, why_not
from replay.promised.samples import SECRET

from drengine.lab import commands

IS_WHOLE = "EVERY_DAY" in os.environ
pytestmark = [pytest.mark.slow, pytest.mark.timeout(7200 if IS_WHOLE else 600)]

QUARTERS = [Span.of_quarter(YEAR, number) for number in (1, 2, 3, 4)]
WHOLE_YEAR = Span(str(YEAR), date(YEAR, 1, 1), date(YEAR + 1, 1, 1))
POLL_MS = 60_000
each_period = pytest.mark.parametrize("span", [*QUARTERS, WHOLE_YEAR], ids=lambda span: span.name)


@pytest.fixture(scope="module")
def year(tmp_path_factory):
    with story.new_year(tmp_path_factory.mktemp("year")) as played:
        story.play(played, story.EVERY_DAY if IS_WHOLE else story.FEW_DAYS)
        yield played


@pytest.fixture(scope="module")
def truth(year):
    return Truth(year.lab)


@pytest.fixture(scope="module")
def reports(year):
    """The reports of a machine that has seen nothing of the year, before anyone else has asked."""
    return {span: report(year, "new", span) for span in (*QUARTERS, WHOLE_YEAR)}


def report(year, machine, span, *options):
    return year.say(machine, "report", "--period", span.name, *options)


def figures(printed):
    """Return a report without the members that are about the command's own files."""
    return {name: value for name, value in printed.items() if name not in ("files", "key", "next")}


@pytest.mark.parametrize("span", QUARTERS, ids=lambda span: span.name)
def test_both_operators_get_the_report_of_a_new_machine(year, reports, span):
    assert reports[span]["sources"]["unread"] == []
    for machine in ("olga", "omar"):
        assert figures(report(year, machine, span)) == figures(reports[span])


@each_period
def test_the_days_with_a_backup_and_the_longest_gap_are_the_lab_s(truth, reports, span):
    checks = reports[span]["checks"]
    assert checks["days"] == truth.backup_days(span)
    gap = checks["longest_gap"]
    assert (gap and (gap["first_day"], gap["last_day"], gap["days"])) == truth.longest_gap(span)


@each_period
def test_the_open_findings_are_those_that_the_last_check_showed(year, reports, span):
    last_check = year.checks[max(day for day in year.checks if day < str(span.after))]
    still_open = [row for row in reports[span]["checks"]["findings"] if row["ended_ms"] is None]
    assert sorted(row["message"] for row in still_open) == sorted(
        finding["message"] for finding in last_check["findings"]
    )


def test_the_failed_backup_blocks_a_recovery_until_the_next_backup(truth, reports):
    findings = reports[QUARTERS[0]]["checks"]["findings"]
    (failed,) = (row for row in findings if "The account is full" in row["message"])
    days = [day_of(row["virtual_ms"]) for row in truth.backups_before(ms_of("04-01 00:00"))]
    assert (day_of(failed["since_ms"]), failed["is_blocker"]) == (date(YEAR, 2, 20), True)
    assert day_of(failed["ended_ms"]) == min(day for day in days if day > date(YEAR, 2, 20))


def test_each_event_is_counted_once_in_the_quarter_in_which_it_began(year, reports):
    def runs(span, name):
        return [row["runs"] for row in reports[span][name]]

    failed, passed, incident = (played.runs for played in year.events.values())
    assert [runs(span, "events") for span in QUARTERS] == [[failed], [passed, incident], [], []]
    assert [runs(span, "continued") for span in QUARTERS] == [[], [], [incident], []]
    in_quarters = [row for span in QUARTERS for row in reports[span]["events"]]
    assert (reports[WHOLE_YEAR]["events"], runs(WHOLE_YEAR, "continued")) == (in_quarters, [])
    for row, played in zip(in_quarters, year.events.values(), strict=True):
        assert played.began_ms <= row["began_ms"] < row["last_ms"] <= played.ended_ms
        assert (row["subject"], row["is_lab"]) == (HSM, True)


def test_only_the_rehearsal_whose_backup_the_lab_restored_has_passed(year, truth, reports):
    failed, passed, _ = reports[WHOLE_YEAR]["events"]
    assert truth.rows("hsm.restore.done", "first") == []
    assert (failed["category"], failed["has_failed"]) == ("test", True)
    assert failed["recovery_time"]["actual_ms"] is None
    assert (failed["end"], failed["cancelled_runs"]) == ("finished", 0)

    began_ms, restored_ms = (
        year.events["passed rehearsal"].began_ms,
        truth.time_of("hsm.restore.done"),
    )
    proved_ms = began_ms + passed["recovery_time"]["actual_ms"]
    assert (passed["category"], passed["has_failed"]) == ("test", False)
    assert restored_ms <= proved_ms <= truth.time_of("hsm.delete", "second")
    backup = truth.backups_before(began_ms)[-1]
    age_ms = began_ms - backup["virtual_ms"]
    assert age_ms <= passed["backup_age"]["actual_ms"] <= age_ms + POLL_MS

    none, *later = (reports[span]["last_restore"] for span in QUARTERS)
    assert none is None
    for restore in later:
        assert (restore["event"], restore["folder"]) == (passed["id"], backup["detail"]["folder"])
        assert restored_ms <= restore["at_ms"] <= passed["last_ms"]


def test_the_incident_s_time_covers_the_outage_across_its_cancelled_run(truth, reports):
    incident = reports[WHOLE_YEAR]["events"][-1]
    assert (incident["category"], incident["end"]) == ("incident", "finished")
    assert (incident["cancelled_runs"], incident["has_failed"]) == (1, False)
    online_ms = truth.time_of("sql.database.online")
    outage_ms = online_ms - truth.time_of("sql.database.inaccessible")
    since_cause_ms = online_ms - truth.time_of("lab.disaster.key-disabled")
    assert outage_ms - POLL_MS <= incident["recovery_time"]["actual_ms"] <= since_cause_ms + POLL_MS


def test_actions_are_open_and_overdue_as_at_each_quarter_s_end(reports):
    def states(span):
        rows = reports[span]["actions"]
        return {row["title"]: (row["was_open"], row["was_overdue"]) for row in rows}

    overdue = {"Scan the backups": (True, True)}
    late_addition = {"=Alert on disabled keys": (True, False)}
    assert [states(span) for span in QUARTERS] == [
        overdue | {"Rehearse again": (True, False)},
        overdue | {"Rehearse again": (False, False)},
        overdue | late_addition,
        overdue | late_addition,
    ]
    rows = reports[WHOLE_YEAR]["actions"]
    assert [(row["id"], row["opened_by"], row["closed_by"]) for row in rows] == [
        ("CA-1", "olga", ""),
        ("CA-2", "olga", "omar"),
        ("CA-3", "omar", ""),
    ]


def test_trends_and_coverage_have_the_report_s_events(year, reports):
    whole = reports[WHOLE_YEAR]
    events = [
        (row["runs"], row["result"], row["recovery_time"]["actual_ms"]) for row in whole["events"]
    ]
    controls = {(row["framework"], row["id"]): row["run"] or None for row in whole["controls"]}
    for machine in ("olga", "new"):
        trends = year.say(machine, "trends")["runs"]
        assert [(row["event_runs"], row["result"], row["rto_ms"]) for row in trends] == events
        covered = year.say(machine, "coverage", codes=(0, 10))["controls"]
        of_all_frameworks = {(row["framework"], row["id"]): row["run"] for row in covered}
        assert {name: of_all_frameworks[name] for name in controls} == controls != {}


@pytest.mark.parametrize(
    ("span", "machine"),
    list(zip(QUARTERS, ("omar", "olga", "laptop", "omar"), strict=True)),
    ids=[span.name for span in QUARTERS],
)
def test_a_package_from_any_machine_verifies_takes_a_sign_off_and_has_no_secret(
    year, reports, span, machine
):
    package, exported = year.folder / f"{span.name}.zip", year.folder / f"people-{span.name}"
    if machine == "laptop":
        year.join(machine, "olga")
    assert figures(report(year, machine, span, "--package", package)) == figures(reports[span])
    sign_off = ("--as", "ines", "--role", "management", "--finding", "Accepted")
    year.say("ines", "evidence", "review", package, *sign_off)
    year.say("olga", "people", "--export", exported)

    verified = year.say("auditor", "verify", package, "--trust", exported / "trust")
    assert "Accepted" in json.dumps(verified)
    line = [sys.executable, "-I", ROOT / "templates/verify.py", package, exported / "trust"]
    standalone = subprocess.run(line, capture_output=True, text=True, check=False)
    assert standalone.returncode == 0, standalone

    with ZipFile(package) as archive:
        files = {name: archive.read(name) for name in archive.namelist()}
    with_journal = {match[1] for name in files if (match := re.search(r"(r-\w+)\.jsonl$", name))}
    rows = [*reports[span]["events"], *reports[span]["continued"]]
    assert with_journal == {run for row in rows for run in row["runs"]}
    environment = year.estate.environment
    secrets = [environment["PHRASE"].encode(), environment["AZURE_CLIENT_SECRET"].encode()]
    secrets += [b'"EncData"', b'"class":"routine"']
    for name, data in files.items():
        assert not SECRET.search(data), name
        assert [secret for secret in secrets if secret in data] == [], name


@pytest.mark.long
def test_an_approver_a_custodian_and_a_deputy_take_part_with_the_previous_release(year):
    if reason := why_not(NEWEST):
        pytest.skip(reason)
    with (
        released_code(NEWEST) as root,
        closing(Program(root, year.folder, year.program.environment)) as older,
    ):
        domain = year.estate.machine.status["security_domain"]
        person = ("--name", "ada", "--contact", "+49", "--location", "safe", "--acknowledge")
        files = ("--custodian-key", domain["keys"][0], "--sd-file", domain["file"])
        code = year.say("ada", "join", *person, *files, program=older)["code"]
        year.say("olga", "people", "--admit", code)
        assert year.say("ada", "join", *files, "--acknowledge", program=older)["can_contribute"]
        assert year.say("ada", "ceremony", program=older)["waiting"] == []

        commands.disaster(year.lab, "access-revoked")
        commands.advance_clock(year.lab, 900)
        plan = year.folder / "deputy.json"
        year.say("deputy", "join", "--key", year.folder / "omar", program=older)
        year.say("deputy", "recover", "--out", plan, codes=(0, 10), program=older)
        run = year.say("deputy", "run", plan, codes=(WAITS,), program=older)["run"]
        (request,) = year.say("ines", "approve", program=older)["waiting"]
        year.say("ines", "approve", "--request", request["request"], "--valid=7d", program=older)
        assert year.say("deputy", "resume", run, program=older)["verdict"] == "recovered"

    (event,) = year.say("olga", "report", "--period", YEAR + 1)["events"]
    assert (event["runs"], event["end"], event["has_failed"]) == ([run], "finished", False)
