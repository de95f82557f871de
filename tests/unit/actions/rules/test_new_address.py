"""The first gate of a rebuild says what the choice of the name means."""

from types import SimpleNamespace

import pytest

from drengine.actions.rules.catalogue import RULES
from drengine.estate.consumers.kinds import DISK_SET, STORAGE_ACCOUNT
from drengine.runbook.types.findings import Severity

CONSUMERS = [["st-app", STORAGE_ACCOUNT], ["des-app", DISK_SET]]
RECORDED = {"known": {"consumer_types": CONSUMERS}}
SEARCHED = {
    "consumers": {
        "switched": [{"name": name, "type": kind} for name, kind in CONSUMERS],
        "people": [],
    }
}


def rebuild(target, plan):
    return SimpleNamespace(inputs={"source_hsm": "old", "target_hsm": target}, plan=plan)


@pytest.mark.parametrize("plan", [RECORDED, SEARCHED])
def test_a_new_name_warns_of_the_storage_account_only(plan):
    (finding,) = RULES["new-address"].check({}, rebuild("new", plan))
    assert finding.severity is Severity.WARN
    assert ("st-app" in finding.message, "des-app" in finding.message) == (True, False)
    assert finding.advice.endswith("To check the name: az keyvault check-name --name old")


@pytest.mark.parametrize(("target", "plan"), [("OLD", SEARCHED), ("new", {"known": None})])
def test_the_old_name_or_an_estate_without_consumers_has_no_warning(target, plan):
    assert RULES["new-address"].check({}, rebuild(target, plan)) == ()


@pytest.mark.parametrize(("inaccessible", "is_advised"), [([], True), (["orders"], False)])
def test_another_name_is_advised_only_before_the_deadline_runs(inaccessible, is_advised):
    facts = {
        "target-name": {"name": "old", "free": True},
        "old-name": {"refused": "", "made": False},
        "key-losses": {"inaccessible": inaccessible},
    }
    (finding,) = RULES["name-available"].check(facts, rebuild("old", {}))
    assert ("a new name" in finding.advice) is is_advised
