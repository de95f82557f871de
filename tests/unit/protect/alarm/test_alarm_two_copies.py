"""Both watchers alarm for two copies of a database, and a failed read ends no alarm."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
from support.alarm_job import VAULT, Job, tenant_with

from drengine.cli.recover.outages import OutageReport
from drengine.common.times import MINUTE_MS
from drengine.estate.consumers.two_copies import CopiesReading, RestoredDatabase, TwoCopies
from drengine.present.focus import Focus
from drengine.present.outages import KeyStoreName
from drengine.present.watch import TenantWatch
from drengine.protect.probe.judge import judge_reading
from drengine.protect.probe.state import ProbeReading, ProbeState
from drengine.protect.scan.result import judge_tenant
from drengine.protect.scan.summary import state_verdict
from drengine.protect.scan.urgent import list_urgent

NEW = VAULT.consumers[0].resource.id
OLD = f"{NEW.rpartition('/')[0]}/old"
ORDERS, STOCK = (RestoredDatabase(NEW, name, OLD, name) for name in ("orders", "stock"))
READINGS = {
    ".": CopiesReading(),
    "1": CopiesReading((TwoCopies((ORDERS,)),)),
    "2": CopiesReading((TwoCopies((ORDERS, STOCK)),)),
    "?": CopiesReading(unread=(ORDERS, STOCK)),
}
MARKS = {"unusable": "!", "usable": "v"}
SERIES = [("?11.1", " ! v!"), (".1?1?.", " !   v"), ("1221.", "!!  v")]


def scan_of(letter, *facts):
    return replace(tenant_with(*facts), copies=READINGS[letter])


def run_scans(job, letters):
    sent = (job.run(scan_of(letter)) for letter in letters)
    return "".join("".join(MARKS[status] for _, status in messages) or " " for messages in sent)


@pytest.mark.parametrize(("letters", "messages"), SERIES)
def test_the_scans_alarm_reports_each_change_once(letters, messages):
    assert run_scans(Job(), letters) == messages


@pytest.mark.parametrize(("letters", "messages"), SERIES)
def test_the_probe_reports_each_change_once(letters, messages):
    state, sent = ProbeState(), ""
    for minute, letter in enumerate(letters):
        reading = ProbeReading("hsm", minute * MINUTE_MS, uses=1, copies=READINGS[letter])
        result = judge_reading(state, reading)
        assert not (result.is_news and state.is_routine(reading))
        state = result.state
        sent += "".join(MARKS[result.describe(notice)[0]] for notice in result.notices) or " "
    assert sent == messages


def test_an_acceptance_outlasts_a_failed_read_but_covers_no_further_database():
    job = Job()
    assert run_scans(job, "1") == "!"
    job.ignored = ("two-copies:old",)
    assert run_scans(job, "1?12") == "v  !"


def test_accepted_copies_hide_no_lost_key_of_their_instance():
    job = Job("two-copies:old")
    run_scans(job, "11")
    assert job.run(scan_of("1", "disabled")) == [("vault/kv/no-key", "unusable")]


def test_the_scan_calls_it_an_outage_without_a_deadline_or_a_recovery():
    result = judge_tenant(scan_of("1"))
    assert state_verdict(result)[0].startswith("Outage: orders is online on old and")
    assert list_urgent(result.outages, result.tenant.read_ms) == []
    assert not any("recover" in line for line in result.next_commands)
    assert Focus().list_outages(result.tenant) == []


def report_of(letter, *named):
    watch = TenantWatch(Mock(), Mock(), Focus(named=frozenset(named)))
    watch.tenant, watch.refresh = scan_of(letter), Mock()
    return OutageReport(watch)


@pytest.mark.parametrize(
    ("letter", "named", "is_said", "is_counted"),
    [(".", [], False, False), ("1", [], True, True), ("1", [KeyStoreName("other")], True, False)],
)
def test_the_result_of_recover_has_the_two_copies(letter, named, is_said, is_counted):
    down = report_of(letter, *named).conclude(has_ended=True, may_wait=True)
    assert any("orders is online on old" in line for line in down.lines) is is_said
    assert down.has_two_copies is is_counted


def test_recover_names_the_two_copies_when_it_has_nothing_to_do(capsys):
    with report_of("1").reporting():
        pass
    assert "orders is online on old" in capsys.readouterr().err
