"""A consumer that no check has found on the new production HSM may still be on the old one."""

from unittest.mock import Mock

import pytest

from drengine.estate.consumers.kinds import MANAGED_INSTANCE, kind_of
from drengine.estate.differences.check_snapshot import Protected, Resource
from drengine.runs.past_checks.lost_resources import ResourceTracker

FILES = Resource("/subscriptions/s/files", "storage account")
INSTANCE = Resource("/subscriptions/s/mi", kind_of(MANAGED_INSTANCE).singular)


def advice_after(consumer, days, moved=()):
    tracker = ResourceTracker(frozenset({consumer})).handed_to("new", "old")
    for resources in days:
        protected = Protected(frozenset(resources), dict(moved), frozenset({"s"}), frozenset())
        tracker.compare(Mock(hsm="new", run="r-1", at_ms=1), protected)
        tracker = ResourceTracker.from_json(tracker.to_json())
    return tracker.missing[consumer].finding().advice


@pytest.mark.parametrize(
    ("consumer", "runbook"), [(FILES, "consumers-repoint"), (INSTANCE, "sqlmi-repoint")]
)
def test_it_has_its_switch_command_on_the_next_day_too(consumer, runbook):
    words = advice_after(consumer, [[], []]).split()
    assert {runbook, "source_hsm=old", "target_hsm=new"} <= set(words)


def test_a_consumer_that_was_found_elsewhere_since_gets_no_switch_command():
    assert "source_hsm" not in advice_after(FILES, [[], [FILES], []])
    assert "source_hsm" not in advice_after(INSTANCE, [[]], {INSTANCE.id: "third.vault.azure.net"})
