"""The activity log tells since when databases miss their key."""

import asyncio
from urllib.parse import parse_qs, urlsplit

import pytest

from drengine.common.errors import AzureError
from drengine.estate.azure_resources import Instance, KeyLoss

MI = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/mi"


def entry(resource: str, event: str, status: str, at: str) -> dict[str, object]:
    return {
        "resourceId": resource,
        "operationName": {"value": f"Microsoft.Sql/managedInstances/databases/{event}/action"},
        "status": {"value": status},
        "eventTimestamp": at,
    }


@pytest.mark.parametrize(
    "told",
    [
        {"eventName": {"value": "MakeManagedDbInaccessible"}},
        {"eventName": {"value": "MakeManagedDatabaseInaccessible"}},
        {"properties": {"eventName": "MakeManagedDbInaccessible"}},
        {"description": "MakeManagedDbInaccessible: the key cannot be reached"},
    ],
)
@pytest.mark.parametrize("kind", ["managedInstances", "managedServers"])
async def test_a_loss_is_found_wherever_the_entry_names_it(told, kind, azure, cloud, new_reply):
    recorded = entry(MI.replace("managedInstances", kind) + "/databases/pay", "", "Started", "T")
    recorded["operationName"] = {"value": "Microsoft.Sql/managedServers/databases/write"}
    azure.answer(new_reply(200, body={"value": [recorded | {"eventName": {"value": ""}} | told]}))
    assert await cloud.sql.losses("rg", "T") == [KeyLoss("mi", "pay", "T", ended=False)]


async def test_a_loss_has_the_time_at_which_its_own_database_healed(azure, cloud, new_reply):
    lost, back = "MakeManagedDbInaccessible", "MakeManagedDatabaseAccessible"
    page = [
        entry(f"{MI}/databases/pay", back, "Failed", "2026-11-18T10:50:00Z"),
        entry(f"{MI}/databases/pay", lost, "Started", "2026-11-18T10:40:00Z"),
        entry(f"{MI}/databases/PAY", back, "Succeeded", "2026-11-18T10:30:00Z"),
        entry(f"{MI}/databases/pay", lost, "Started", "2026-11-18T10:20:00Z"),
        entry(f"{MI}-2/databases/pay", lost, "Started", "2026-11-18T10:10:00Z"),
    ]
    azure.answer(new_reply(200, body={"value": page}))
    losses = await cloud.sql.losses("rg", "T")
    assert [loss.healed_at for loss in losses] == ["", "2026-11-18T10:30:00Z", ""]


async def test_the_losses_of_a_group_are_returned_with_their_instances_the_oldest_first(
    azure, cloud, new_reply
):
    lost, back = "MakeManagedDbInaccessible", "MakeManagedDatabaseAccessible"
    page = [
        entry(f"{MI}/databases/pay", lost, "Succeeded", "2026-11-18T10:50:00Z"),
        entry(f"{MI}/databases/pay", back, "Started", "2026-11-18T10:30:00Z"),
        entry(f"{MI}/databases/pay", lost, "Failed", "2026-11-18T10:25:00Z"),
        entry(f"{MI.upper()}/databases/pay", lost, "Started", "2026-11-18T10:20:00Z"),
        entry(f"{MI}-2/databases/pay", lost, "Started", "2026-11-18T10:10:00Z"),
        {},
    ]
    azure.answer(new_reply(200, body={"value": page}))

    found = await cloud.sql.losses("rg", "2026-11-17T10:00:00.000Z")

    assert found == [
        KeyLoss("mi-2", "pay", "2026-11-18T10:10:00Z", ended=False),
        KeyLoss("mi", "pay", "2026-11-18T10:20:00Z", ended=False),
        KeyLoss("mi", "pay", "2026-11-18T10:50:00Z", ended=True),
    ]
    (asked,) = azure.authorised()
    wanted = "eventTimestamp ge '2026-11-17T10:00:00.000Z' and resourceGroupName eq 'rg'"
    assert parse_qs(urlsplit(asked.target).query)["$filter"] == [wanted]


async def test_a_failover_group_whose_instances_are_not_named_is_not_taken_apart(
    azure, cloud, new_reply
):
    place = MI.split("/providers", maxsplit=1)[0] + "/providers/Microsoft.Sql/locations/west"
    fog = {"id": f"{place}/instanceFailoverGroups/fog", "name": "fog", "properties": {}}
    azure.answer(new_reply(200, body={"value": [fog]}))
    here = Instance(MI, "mi", "rg", "west", "Ready", "GP", "", ())
    with pytest.raises(AzureError, match="the failover group fog: the answer is not understood"):
        await cloud.sql.failover_groups([here])


async def test_a_long_log_is_read_once_for_hundreds_of_groups_that_ask(azure, cloud, new_reply):
    lost = "MakeManagedDbInaccessible"
    page = [entry(f"{MI}/databases/db-{one}", lost, "Started", "T") for one in range(1_001)]
    azure.answer(new_reply(200, body={"value": page}))
    found = await asyncio.gather(*(cloud.sql.losses("rg", "T") for _ in range(150)))
    assert {len(losses) for losses in found} == {1_001}
    assert len(azure.authorised()) == 1
