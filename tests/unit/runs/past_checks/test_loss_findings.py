"""Lost key versions are one finding, which an acceptance or a retirement ends only for them."""

import json
from dataclasses import replace

import pytest

from drengine.common.errors import InputError
from drengine.estate.consumers.key_problems import DISABLED
from drengine.estate.differences import fixes
from drengine.estate.differences.check_snapshot import (
    LOST_KEYS,
    MISSING,
    BackupsAtStake,
    Losses,
    LostKey,
    Purge,
)
from drengine.evidence.report.readiness import ReadinessCheck, stopped_check
from drengine.kit.open_work import OpenWork
from drengine.kit.retirements import Retirement
from drengine.runbook.types.findings import Acceptance
from drengine.runs.past_checks.history import HsmHistory, choose_findings
from drengine.runs.past_checks.lost_resources import ResourceTracker

pytestmark = pytest.mark.expensive

CHECK = ReadinessCheck("r-1", "old", is_lab=False, at_ms=9, todo=())
NEEDED = BackupsAtStake(("mi/sales",), "2037-01-01T00:00:00Z")


def lost(name, day=1, **details):
    found = {"hsm": "old", "seen_ms": 5, "batch": f"old@2027-01-0{day}T00:00:00.000Z"}
    return LostKey(**{"name": name, "version": "1", "state": MISSING, **found, **details})


def history_with(*keys, accepted=(), retirements=(), check=CHECK):
    tracker = ResourceTracker(losses=Losses(keys, has_databases=True))
    tracker = ResourceTracker.from_json(json.loads(json.dumps(tracker.to_json())))
    work = OpenWork((), (), {finding.key: Acceptance("", "", "ada", 1) for finding in accepted})
    return HsmHistory("old", (check,), tracker, work, 9, retirements=retirements)


def findings(history):
    return [todo for todo in history.assess().todo if todo.rule == LOST_KEYS]


@pytest.mark.parametrize(
    ("details", "is_failure"),
    [
        ({}, False),
        ({"linked_by": ("the managed instance mi",)}, True),
        ({"backups": NEEDED}, True),
        ({"backups": BackupsAtStake(unchecked=("mi",))}, True),
    ],
)
def test_it_is_a_failure_if_a_consumer_or_a_backup_may_need_a_version(details, is_failure):
    history = history_with(lost("a"), lost("b", **details))
    assert [finding.stops for finding in findings(history)] == [is_failure]
    assert any("keys that open" in remark for remark in history.assess().remarks) != is_failure


def test_a_stopped_instance_that_never_used_the_hsm_is_named_in_a_warning():
    (finding,) = findings(history_with(lost("a", backups=BackupsAtStake(unrelated=("theirs",)))))
    assert (finding.stops, "theirs" in finding.message) == (False, True)


def test_the_repair_comes_first_with_one_command_on_each_line():
    purged = lost("a", purge=Purge.DONE, command="restore a", linked_by=("mi",))
    (finding,) = findings(history_with(purged, lost("b", state=DISABLED, command="enable b")))
    *repair, details, offer = finding.advice.splitlines()
    assert repair == ["To repair it:", "restore a;", "enable b;"]
    assert details.startswith("a is purged.")
    assert offer.startswith("If that is intended: ")
    assert "a/1 (linked by mi)" in finding.message


def test_a_key_whose_name_is_in_use_gets_a_warning_about_a_restore():
    (finding,) = findings(history_with(lost("a", purge=Purge.NAME_IN_USE, hsm_backup="folder")))
    assert fixes.RESTORE_NEEDS_PURGE in finding.advice


def test_an_operation_that_az_refuses_is_kept_by_a_rest_request():
    fix = fixes.allow_operations("h", ("a", "1"), ["sign", "deriveKey"], "https://h.hsm.net/")
    (patch,) = fix.commands
    assert patch == (
        "az rest --method patch --url 'https://h.hsm.net/keys/a/1?api-version=7.5' --resource"
        """ https://hsm.net --body '{"key_ops": ["deriveKey", "sign"]}'"""
    )


def test_one_command_accepts_thousands_of_versions_but_none_that_is_lost_later():
    many = [lost(f"key-{n}", day=1 + n % 2, command=f"recover {n}") for n in range(5_000)]
    (first,) = findings(history_with(*many))
    assert len(first.message + first.advice) < 2_000
    assert choose_findings([first.id], [history_with(*many)])[0].key == first.key
    assert findings(history_with(*many[3:], accepted=[first])) == []
    with pytest.raises(InputError):
        choose_findings([first.id], [history_with(*many, lost("late", day=3))])

    later = history_with(*many, lost("late", day=3), accepted=[first])
    (second,) = findings(later)
    assert ("late/1" in second.message, "key-" in second.message) == (True, False)
    assert [accepted.finding.id for accepted in later.assess().accepted] == [first.id]


def test_a_check_that_stops_keeps_the_finding_and_promises_nothing_about_backups():
    stopped = replace(CHECK, todo=(stopped_check("Azure is down", ""),))
    history = history_with(lost("a"), check=stopped)
    assert (len(findings(history)), history.assess().remarks) == (1, ())


@pytest.mark.parametrize(
    ("state", "changes", "is_reported"),
    [
        (DISABLED, {}, False),
        (MISSING, {"is_deleted": True}, False),
        (MISSING, {}, True),
        (DISABLED, {"versions": ("2",)}, True),
        (DISABLED, {"hsm": "rehearsal"}, True),
        (DISABLED, {"at_ms": 4}, True),  # an inventory has found it enabled since
    ],
)
def test_a_retirement_explains_only_what_its_run_did(state, changes, is_reported):
    retirement = replace(Retirement("old", "a", ("1",), is_deleted=False, at_ms=6), **changes)
    history = history_with(lost("a", state=state, backups=NEEDED), retirements=[retirement])
    assert bool(findings(history)) == is_reported
    assert any("mi/sales" in remark for remark in history.assess().remarks) != is_reported


@pytest.mark.parametrize("is_use_known", [True, False])
def test_backups_are_called_unrestorable_only_if_sql_is_known_to_have_had_the_key(is_use_known):
    backups = BackupsAtStake(NEEDED.databases, NEEDED.until, is_use_known=is_use_known)
    (finding,) = findings(history_with(lost("a", backups=backups)))
    assert ("may not be restorable" in finding.message) is is_use_known
    assert "mi/sales, retained until 2037-01-01" in finding.message
