"""What the kit's acceptances say about revoked access."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.kits import Site, signer, with_person
from support.revoked_access import ACCESS, REVOCATION, ROLE_ACCEPTANCE, inventory, lost_role, role

from drengine.common.canonical_json import plain
from drengine.engine.state.run import RunStatus
from drengine.estate.access.left_out import LEFT_OUT_CONSUMERS, LeftOut
from drengine.estate.access.revocations import Standing
from drengine.evidence.report.readiness import ReadinessCheck
from drengine.kit import revocations
from drengine.kit.format.members import change_roles
from drengine.kit.open_work import OpenWork, put_acceptance
from drengine.kit.revocations import ending_key, read_revocations
from drengine.runbook.types.runbook import RunClass
from drengine.runs.drive.later_revocations import follow_later_revocations
from drengine.runs.history.record_in_kit import _end_included_revocations
from drengine.runs.past_checks.returned_access import returned_access_findings


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path)
    site.change(lambda content: with_person(content, "otto", "operator", "database-owner"))
    return site


def accept(site, by, revoked, key=ROLE_ACCEPTANCE):
    with site.open() as kit:
        put_acceptance(kit, key, "", "customer offboarded", signer(by), revoked)
        kit.flush()


def read_standings(site):
    with site.open() as kit:
        found = read_revocations(kit, lambda: inventory(lost_role()))
    return [(revocation.by, revocation.standing) for revocation in found]


def test_an_acceptance_of_an_earlier_release_counts_once_it_is_given_again(site):
    accept(site, "otto", revoked=None)
    assert read_standings(site) == [("otto", Standing.EARLIER_RELEASE)]
    accept(site, "olga", [ACCESS])
    assert read_standings(site) == [("olga", Standing.IN_FORCE)]


def test_a_revocation_outlasts_its_signer(site):
    accept(site, "otto", [ACCESS])
    site.change(
        lambda old: replace(old, people=change_roles(old.people, "otto", 0, drop=["operator"]))
    )
    assert read_standings(site) == [("otto", Standing.SIGNER_LEFT)]


def test_returned_access_is_a_finding_whose_acceptance_ends_the_revocation(site):
    accept(site, "olga", [ACCESS])
    with site.open() as kit:
        stored = kit.put_object(json.dumps(inventory(roles=[role("p-srv")])).encode())
        check = ReadinessCheck("r", "contoso", is_lab=True, at_ms=1, todo=(), inventory=stored)
        (finding,) = returned_access_findings(kit, check)
    assert finding.id == "access-srv"
    accept(site, "olga", [], key=finding.key)
    assert read_standings(site) == []


@pytest.mark.parametrize(
    ("planned", "expected"),
    [
        (LeftOut(), [ACCESS]),
        (LeftOut(revocations=(REVOCATION,)), []),
        (LeftOut(included=(REVOCATION,)), []),
    ],
)
def test_a_run_learns_only_of_a_revocation_that_its_plan_did_not_know(
    site, monkeypatch, planned, expected
):
    monkeypatch.setattr(revocations, "last_checked_inventory", lambda _: inventory(lost_role()))
    plan = SimpleNamespace(summary={LEFT_OUT_CONSUMERS: planned.to_json()})
    accept(site, "olga", [ACCESS])
    with site.open() as kit:
        later = follow_later_revocations(kit, plan)()
    assert [revocation.access for revocation in later] == expected


@pytest.mark.parametrize(("only_prove", "is_ended"), [(False, True), (True, False)])
def test_only_an_approved_run_ends_the_revocation_of_a_consumer_that_it_includes(
    site, only_prove, is_ended
):
    included = LeftOut.choose([REVOCATION], [ACCESS.name], ())
    plan = {"summary": {LEFT_OUT_CONSUMERS: plain(included.to_json())}}
    store = SimpleNamespace(get_document=lambda *_: plan)
    run = SimpleNamespace(run="r-1", status=RunStatus.FINISHED, run_class=RunClass.INCIDENT)
    run.first_record = {"inputs": {"only_prove": only_prove}}

    with site.open() as kit:
        _end_included_revocations(kit, store, run, signer("olga"))
        assert (ending_key(ACCESS) in OpenWork.read(kit).accepted) is is_ended
