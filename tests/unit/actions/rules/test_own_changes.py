"""At a gate that asks again, a rule omits what its own run caused, and nothing else."""

from dataclasses import replace
from typing import Any

import pytest

from drengine.actions.rules.catalogue import RULES
from drengine.actions.rules.contract import RuleContext
from drengine.actions.rules.target import UNKNOWN_DOMAIN
from drengine.engine.state.own_changes import OwnStep, OwnWork
from drengine.runbook.types.findings import Severity
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import RunClass

CTX = RuleContext(
    run_class=RunClass.INCIDENT,
    root="r-1",
    step="gate",
    now_ms=0,
    where=CloudIdentity("AzureCloud", "t", "s", "p"),
    inputs={"source_hsm": "old", "target_hsm": "new"},
)
STANDBY = {"name": "new", "standby": "new", "source": "old", "standby_of": "old", "exists": True}
TAKEN_OVER = {
    "standby": STANDBY
    | {"activation": "Active", "purge_protection": True, "refreshed_at": "2026", "location": "x"}
    | {"younger_keys": [], "state": "taken-over"}
}
CAUGHT_UP = {"backup_at": "2026", "refreshed_at": "2026", "younger": [], "deleted": []}
PLACE = {"group": "rg", "location": "x", "usable": True, "exists": True, "unread": ""}
NO_USERS = {"users": [], "gaps": []}
PAIR = {"members": [{"name": "a", "role": "Primary"}, {"name": "b", "role": "Secondary"}]}


def done(action: str, **values: Any) -> OwnStep:
    return OwnStep(action=action, values=values, is_done=True, has_acted=True)


def complaints(rule: str, facts: dict, *steps: OwnStep) -> list[str]:
    findings = RULES[rule].check(facts, replace(CTX, own_work=OwnWork(steps)))
    return [finding.message for finding in findings if finding.severity is not Severity.OK]


def abandoned(*problems: str) -> dict:
    return {"abandoned-hsm": {"name": "new", "run": "r-0", "domain": "", "problems": problems}}


@pytest.mark.parametrize(
    ("rule", "facts", "step"),
    [
        ("H03", {"target-keys": {"names": ["tde"]}}, done("hsm.restore")),
        (
            "keys-kept",
            {
                "key-difference": {"source": "old", "target": "new", "unread": "", "common": 0}
                | {"only_target": [["tde", "1"]], "only_source": []}
            },
            done("hsm.restore"),
        ),
        (
            "keys-lost",
            {"earlier": {"name": "new"}, "earlier-users": NO_USERS},
            done("living.restore"),
        ),
        ("standby-ready", TAKEN_OVER, done("standby.mark", state="taken-over")),
        (
            "catch-up-allowed",
            {"catch-up": STANDBY | CAUGHT_UP | {"state": "ready"}},
            done("standby.refresh"),
        ),
        (
            "H06",
            {
                "target-place": PLACE | {"registration": "Registered", "regions": ["x"]},
                "target-neighbours": {"hsms": 5},
            },
            done("hsm.create"),
        ),
        (
            "source-not-recoverable",
            {
                "source-hsm": {"name": "old", "exists": True, "soft_deleted": None}
                | {"provisioning": "Succeeded", "activation": "Active"}
            },
            done("practice.create"),
        ),
        (
            "name-available",
            {"target-name": {"name": "new", "soft_deleted": {"scheduled_purge_date": "2027"}}},
            done("hsm.delete_copy"),
        ),
        ("adoptable", abandoned(UNKNOWN_DOMAIN), done("securitydomain.upload")),
    ],
)
def test_a_finding_is_omitted_only_once_the_run_has_caused_it(rule, facts, step):
    assert len(complaints(rule, facts, replace(step, is_done=False, has_acted=False))) == 1
    assert len(complaints(rule, facts, done("hsm.backup"))) == 1
    assert complaints(rule, facts, step) == []


def test_keys_on_the_target_are_reported_while_a_restore_may_still_be_sent():
    facts = {"target-keys": {"names": ["tde"]}}
    assert complaints("H03", facts, OwnStep(action="hsm.restore", has_acted=True))
    assert complaints("H03", facts, done("hsm.restore"), OwnStep(action="hsm.restore"))


def test_a_takeover_that_someone_else_has_marked_is_still_reported():
    found_marked = replace(done("standby.mark", state="taken-over"), has_acted=False)
    assert complaints("standby-ready", TAKEN_OVER, found_marked)
    assert complaints("standby-ready", TAKEN_OVER, done("standby.mark", state="ready"))


def test_an_adopted_hsm_that_another_run_has_tagged_is_still_reported():
    facts = abandoned(UNKNOWN_DOMAIN, "it carries the run tag 'r-2'")
    assert complaints("adoptable", facts, done("securitydomain.upload")) == [
        "new can't be adopted: it carries the run tag 'r-2'"
    ]


def test_only_the_instances_that_are_not_switched_yet_depend_on_a_cached_key():
    facts = {"key-losses": {"inaccessible": [], "cached": ["a", "b", "c"]}}
    alone = {"members": [{"name": "c", "role": "Standalone"}]}
    switches = [
        done("sql.set_protector", group=PAIR, role="Secondary"),
        done("sql.set_protector", group=alone, role="Primary"),
        done("sql.set_protector", group=PAIR, role="Primary"),
    ]
    assert complaints("T02", facts, *switches[:1])[0].startswith("2 instances")
    assert complaints("T02", facts, *switches[:2])[0].startswith("1 instance")
    assert complaints("T02", facts, *switches) == []


def test_a_half_switched_group_is_not_reported_for_its_mixed_rotation():
    ready = {"group": "fog", "state": "Ready", "has_identity": True, "moves": True}
    instances = [ready | {"name": "a", "rotates": True}, ready | {"name": "b", "rotates": False}]
    nothing = dict.fromkeys(("partners", "in_lost_region", "unrecorded", "gone"), ())
    facts = {"switch": {"instances": instances, **nothing}}
    assert len(complaints("switch", facts)) == 1
    assert (
        complaints("switch", facts, done("sql.set_protector", group=PAIR, role="Secondary")) == []
    )


def test_a_role_that_the_triage_has_granted_is_no_longer_missing():
    cause = {"text": "a has no role", "advice": "The run assigns it.", "facts": {}, "by_run": True}
    triage = {"consumers": 1, "has_work": True, "warnings": [cause]}
    facts = {"key-access": {"hsm": {"name": "old", "state": "Active"}, "triage": triage}}
    in_child_run = OwnStep(action="sql.restore_access")
    assert len(complaints("key-access", facts)) == 1
    assert complaints("key-access", facts, done("sql.restore_access"), in_child_run) == []
