"""Everything that uses an HSM's keys is found, and what cannot be read hides nothing else."""

from collections.abc import Iterator
from typing import Any

import pytest

from drengine.actions.key_use.key_users import find_users
from drengine.azure.cloud import AzureCloud
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import DISK_SET, SQL_SERVER, STORAGE_ACCOUNT
from drengine.lab import commands
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec

HOST, NEW = "contoso--hsm.managedhsm.azure.net", "contoso--hsm-dr.managedhsm.azure.net"
ESTATE = EstateSpec(
    groups=(),
    disk_encryption_sets=(ConsumerSpec("disks", "westeurope", "app-wrap"),),
    storage_accounts=(ConsumerSpec("contoso-files", "westeurope", "app-wrap"),),
    sql_servers=(InstanceSpec("contoso-shop", "westeurope", ("shop",), "app-wrap"),),
)


@pytest.fixture(scope="module")
def moving(start_lab: Any) -> Iterator[Any]:
    """A lab with a second HSM that has the keys of the first."""
    for lab in start_lab(estate=ESTATE):
        commands.disaster(lab.home, "recovered-elsewhere")
        yield lab


async def users(cloud: AzureCloud, host: str) -> KeyUsers:
    return await find_users(cloud, await cloud.identity.whoami(), host.partition(".")[0])


async def test_each_kind_is_found_with_its_key_and_its_identity(moving, sign_in):
    async with AzureCloud(sign_in(moving)) as cloud:
        found = await users(cloud, HOST)
        assert [one.type for one in found.consumers] == [DISK_SET, SQL_SERVER, STORAGE_ACCOUNT]
        assert all(
            one.key_uri.startswith(f"https://{HOST}/keys/app-wrap") for one in found.consumers
        )
        assert all(len(one.principals) == 1 for one in found.consumers)
        assert (found.subscriptions, found.unread) == ((moving.status["subscription"],), ())
        assert (await users(cloud, "other.managedhsm.azure.net")).consumers == ()


async def test_servers_that_cannot_be_listed_are_a_gap_and_resource_graph_still_shows_them(
    moving, sign_in
):
    refused = {"status": 403, "code": "AuthorizationFailed", "count": 0}
    commands.add_fault(moving.home, kind="status", path=".*Microsoft.Sql/servers", **refused)
    try:
        async with AzureCloud(sign_in(moving)) as cloud:
            found = await users(cloud, HOST)
    finally:
        commands.clear_faults(moving.home)
    assert [one.type for one in found.consumers] == [DISK_SET, SQL_SERVER, STORAGE_ACCOUNT]
    assert "listing the servers of SQL Database" in found.unread[0]


async def test_what_has_moved_is_found_at_the_new_host_alone(moving, sign_in, finish):
    async with AzureCloud(sign_in(moving)) as cloud:
        for one in (await users(cloud, HOST)).consumers:
            kid = one.key_uri.replace(HOST, NEW)
            if one.type == SQL_SERVER:
                row = f"contoso--hsm-dr_{'_'.join(kid.split('/')[4:])}"
                await finish(cloud, await cloud.consumers.put_key(one.id, row, kid))
                await finish(cloud, await cloud.consumers.put_protector(one.id, row))
            else:
                await finish(cloud, await cloud.consumers.start_repoint(one, kid))
        assert (await users(cloud, HOST)).consumers == ()
        assert len((await users(cloud, NEW)).consumers) == 3
