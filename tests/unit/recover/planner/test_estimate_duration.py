"""The estimate of a way counts the steps that its plan will have."""

import asyncio
from types import SimpleNamespace

import pytest

from drengine.common.errors import NotAuthorized
from drengine.recover.planner.compare_options import AssessedLoss, find_conditions
from drengine.recover.planner.estimate_duration import Conditions, time_to_key
from drengine.recover.planner.fill_inputs import PlanProposal
from drengine.recover.planner.find_documents import RecoveryDocuments
from drengine.recover.planner.options import (
    CATCH_UP,
    REBUILD,
    TAKE_OVER,
    TRIAGE,
    UNDELETE,
    AzureState,
    LostHsm,
    RecoveryOption,
)
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import RunClass

pytestmark = pytest.mark.expensive

WHERE = CloudIdentity("AzureCloud", "t", "s", "p")
ID = "/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/managedHSMs/prod"


def conditions(policy, why_not="", hsm=None, regions=(), recorded=None, **given):
    async def policies_against(new):
        return policy(new)

    cloud = SimpleNamespace(subscription=SimpleNamespace(policies_against=policies_against))
    session = SimpleNamespace(cloud=cloud, identity=WHERE)
    reader = SimpleNamespace(read=lambda _, read: asyncio.run(read(session)))
    proposal = PlanProposal(LostHsm("prod", None, None, None), given, known_id=ID)
    inventory = {"hsm": {"location": "westeurope", **(hsm or {})}, **(recorded or {})}
    azure = AzureState(WHERE, instance_regions={"prod": regions})
    loss = AssessedLoss(
        azure, proposal, RecoveryDocuments("prod"), inventory, (), RunClass.INCIDENT, 0
    )
    return find_conditions(reader, loss, [RecoveryOption(REBUILD, "", why_not)])


def protected(new):
    return [] if new.purge_protection else ["purge-protection"]


def refused(_):
    raise NotAuthorized("checking the policies: 403")


@pytest.mark.parametrize(
    ("policy", "requires"), [(protected, True), (lambda _: ["region"], False), (refused, False)]
)
def test_only_a_policy_that_purge_protection_satisfies_requires_it(policy, requires):
    assert conditions(policy) == Conditions(requires_protection=requires)


@pytest.mark.parametrize(
    ("regions", "recorded", "is_slower"),
    [
        (["west", "north"], {}, True),
        (["west", "north"], {"failover_groups": [{"name": "fog"}]}, True),
        (["west", "north"], {"failover_groups": []}, False),
        (["west", "west"], {}, False),
    ],
)
def test_a_failover_group_takes_longer_to_switch(regions, recorded, is_slower):
    estate = conditions(refused, regions=regions, recorded=recorded)
    assert (time_to_key(REBUILD, estate).takes_ms > time_to_key(REBUILD).takes_ms) is is_slower


def test_no_policy_is_read_where_no_rebuild_is_possible():
    assert conditions(protected, "it can still be undeleted") == Conditions()


@pytest.mark.parametrize(
    "late",
    [Conditions(requires_protection=True), Conditions(RunClass.DRILL)],
    ids=["policy", "drill"],
)
def test_an_hsm_that_is_created_only_after_the_first_approval_adds_its_two_minutes(late):
    assert time_to_key(REBUILD, late).takes_ms - time_to_key(REBUILD).takes_ms == 120_000


def test_only_a_new_name_takes_the_time_to_switch_the_instances():
    old_name = time_to_key(REBUILD, Conditions(keeps_name=True))
    new_name = time_to_key(REBUILD, Conditions(requires_protection=True))
    assert new_name.takes_ms - old_name.takes_ms == 337_000


@pytest.mark.parametrize(
    ("access", "given", "needs"),
    [
        ("Disabled", {}, True),
        ("Disabled", {"operator_addresses": ["203.0.113.10"]}, False),
        ("Disabled", {"allow_all_networks": True}, False),
        ("Enabled", {}, False),
        ("Enabled", {"public_access": "false"}, True),
    ],
)
def test_this_machine_needs_an_endpoint_unless_the_firewall_allows_it(access, given, needs):
    hsm = {"private_endpoints": ["/endpoint"], "public_access": access}
    found = conditions(refused, hsm=hsm, **given)
    assert found == Conditions(endpoints=1, needs_endpoint=needs)


@pytest.mark.parametrize(
    ("way", "needs", "seconds"),
    [(UNDELETE, True, 620), (REBUILD, True, 310), (REBUILD, False, 163), (TAKE_OVER, True, 0)],
    ids=["undelete", "before the ceremony", "beside the ceremony", "a standby has them already"],
)
def test_endpoints_count_where_databases_wait_for_them(way, needs, seconds):
    private = Conditions(endpoints=2, needs_endpoint=needs)
    assert time_to_key(way, private).takes_ms - time_to_key(way).takes_ms == seconds * 1000


@pytest.mark.parametrize("way", [REBUILD, UNDELETE, TAKE_OVER, CATCH_UP])
def test_the_planned_time_is_between_those_of_the_shortest_and_longest_recordings(way):
    time = time_to_key(way)
    assert 0 < time.quick_ms < time.takes_ms < time.slow_ms


def test_the_range_of_a_private_rebuild_allows_for_this_machines_endpoint_being_the_last():
    one, three = (
        time_to_key(REBUILD, Conditions(endpoints=count, needs_endpoint=True)) for count in (1, 3)
    )
    assert three.slow_ms - one.slow_ms == 620_000


def test_the_old_name_fits_the_window_only_with_a_connected_ceremony():
    connected, offline = (
        time_to_key(REBUILD, Conditions(keeps_name=True, ceremony=kind))
        for kind in ("connected", "offline")
    )
    assert offline.takes_ms - connected.takes_ms == 360_000
    assert (connected.fits_window, offline.fits_window) == (True, False)


def test_an_hsm_that_is_created_protected_needs_no_update_before_its_endpoints():
    early, protected = (
        time_to_key(REBUILD, Conditions(endpoints=4, requires_protection=required))
        for required in (False, True)
    )
    assert early.takes_ms - protected.takes_ms == 240_000 - 120_000  # less the first approval


def test_a_larger_backup_takes_longer_to_restore():
    large = time_to_key(REBUILD, Conditions(backup_bytes=30_000_000))
    assert large.takes_ms - time_to_key(REBUILD).takes_ms == 300_000


def test_a_repair_takes_longer_for_each_endpoint_that_it_creates():
    with_two = time_to_key(TRIAGE, Conditions(lost_endpoints=2))
    assert with_two.takes_ms - time_to_key(TRIAGE).takes_ms == 2 * 310_000
