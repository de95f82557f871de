"""While an HSM's primary region is lost, nothing is reported as read that was only recorded."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from drengine.actions.follow_up import restore_resources
from drengine.actions.follow_up.silent_region import is_region_silent
from drengine.actions.inventory.read_endpoints import addresses_in
from drengine.actions.inventory.take_inventory import _list_backups
from drengine.actions.lookup.find_hsm import resource_group_exists
from drengine.actions.regions import add_region
from drengine.actions.standby import compare
from drengine.common.errors import AzureError
from drengine.common.gather import Listing
from drengine.estate.azure_resources import HsmResource, ResourceGroup
from drengine.estate.complete_inventory import keep_known, last_read_at
from drengine.estate.recovery.missing_resources import Next
from drengine.estate.session_knowledge import recorded_hsm
from drengine.runbook.types.runbook import RunClass
from drengine.runs.plans.make_plan import _hinting_at_outage

GROUP = "/subscriptions/s/resourceGroups/g"
ENTRY: Any = {
    "id": f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs/prod",
    "name": "prod",
    "location": "westeurope",
    "uri": "https://prod.managedhsm.azure.net/",
    "regions": ["northeurope"],
}
RECORDED: Any = recorded_hsm({"hsm": ENTRY})
LIVE = HsmResource(**{name: getattr(RECORDED, name) for name in RECORDED.__dataclass_fields__})


def outage() -> AzureError:
    return AzureError("unavailable", status=503, transient=True)


def context(hsm: HsmResource, lost_region: str = "westeurope") -> Any:
    hsms = SimpleNamespace(
        find=AsyncMock(return_value=hsm),
        regions=AsyncMock(return_value={"northeurope": "Succeeded"}),
        has_group=AsyncMock(side_effect=outage()),
    )
    groups = Listing({"s": [ResourceGroup(GROUP, "westeurope")]}, {})
    cloud = SimpleNamespace(
        hsms=hsms,
        hsm=lambda _: SimpleNamespace(ask=AsyncMock(side_effect=outage())),
        subscription=SimpleNamespace(resource_groups=AsyncMock(return_value=groups)),
    )
    prod = SimpleNamespace(name="prod")
    return SimpleNamespace(
        cloud=cloud,
        source=prod,
        target=prod,
        where=SimpleNamespace(subscription="s"),
        plan={"recovery": {"lost_region": lost_region}},
        by_action={},
    )


@pytest.mark.parametrize(
    ("hsm", "lost_region", "expected"),
    [
        (RECORDED, "westeurope", Next.PEOPLE),
        (LIVE, "northeurope", Next.PEOPLE),
        (LIVE, "westeurope", Next.NOTHING),
    ],
)
async def test_an_hsm_with_one_region_left_is_not_protected(
    monkeypatch, hsm, lost_region, expected
):
    monkeypatch.setattr(add_region, "inventory_if_any", lambda _: {"hsm": ENTRY})
    (change,) = await add_region.region_changes(context(hsm, lost_region))
    assert change.next is expected


async def test_a_failed_comparison_is_a_task_only_while_the_region_is_lost(monkeypatch):
    monkeypatch.setattr(restore_resources, "survey_planned", AsyncMock(side_effect=outage()))
    (change,) = (
        await restore_resources.survey_despite_outage(context(RECORDED), "retention")
    ).changes
    assert (change.next, "can't be read" in change.why) == (Next.PEOPLE, True)
    with pytest.raises(AzureError):
        await restore_resources.survey_despite_outage(context(LIVE), "retention")


@pytest.mark.parametrize(
    ("hsm", "region", "error", "is_silent"),
    [
        (RECORDED, "westeurope", None, True),
        (LIVE, "westeurope", outage(), False),
        (LIVE, "northeurope", outage(), True),
        (LIVE, "northeurope", None, False),
        (LIVE, "northeurope", AzureError("deleted", status=404), False),
        (LIVE, "northeurope", AzureError("throttled", status=429, transient=True), False),
    ],
)
async def test_a_region_is_down_while_its_hsm_or_else_its_instances_give_no_response(
    hsm, region, error, is_silent
):
    if error:
        error.unanswered_tries = 2
    cloud = context(hsm).cloud
    read = AsyncMock(side_effect=error)
    cloud.sql = SimpleNamespace(protector=read, ask_databases=read)
    recovery: Any = SimpleNamespace(
        state=SimpleNamespace(first_record={"inputs": {"source_hsm": "prod"}}),
        plan={
            "lost": {"failovers": []},
            "groups": [{"members": [{"id": "a", "location": region}]}],
        },
    )
    assert await is_region_silent(cloud, recovery, region) is is_silent


async def test_nobody_is_asked_to_delete_an_hsm_that_only_a_record_shows():
    task = await compare._left_over_task(context(LIVE), replace(RECORDED, name="old"))
    assert task.text.startswith("old may be left over")
    assert not task.command


def test_a_copied_hsm_keeps_the_time_of_its_last_read():
    lists = ("instances", "failover_groups", "consumers", "standbys", "endpoints", "roles")
    inventory: Any = {name: [] for name in (*lists, "canaries", "backups", "keys")}
    inventory |= dict.fromkeys(("locks", "diagnostic_settings", "azure_roles", "hsm_settings"))
    inventory |= {"hsm": ENTRY, "key_roles_known": True, "taken_at": "day 1"}
    for day in ("day 2", "day 3"):
        inventory = keep_known({**inventory, "taken_at": day}, inventory, {"hsm"})
    assert last_read_at(inventory, "hsm") == "day 1"


async def test_a_resource_group_is_found_although_its_hsms_cannot_be_listed():
    assert await resource_group_exists(context(LIVE), "g")
    with pytest.raises(AzureError):  # a list may be filtered, so it never shows an absence
        await resource_group_exists(context(LIVE), "other")


def test_a_plan_that_a_server_error_stops_has_a_next_step():
    with pytest.raises(AzureError) as failure, _hinting_at_outage(RunClass.INCIDENT):
        raise outage()
    assert "plan again" in failure.value.hint


async def test_a_container_that_fails_with_the_region_stops_no_inventory():
    cloud: Any = SimpleNamespace(
        storage=SimpleNamespace(list_folders=AsyncMock(side_effect=outage()))
    )
    url = "https://backups.blob.core.windows.net/hsm"
    notes: dict[str, str] = {}
    assert await _list_backups(cloud, "prod", url, notes, may_be_lost=True) is None
    assert list(notes) == ["the backups were not listed: unavailable"]


def test_an_empty_address_in_a_dns_record_is_not_that_of_another_endpoint():
    record = {"aRecords": [{"ipv4Address": ""}, {"ipv4Address": "10.0.0.4"}]}
    assert addresses_in(record) == {"10.0.0.4"}
