"""A failover group fails over through drengine's own adapter."""

import pytest

from drengine.azure.cloud import AzureCloud
from drengine.common.errors import AzureError

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize("data_loss", [False, True])
async def test_the_region_of_the_secondary_becomes_the_primary(own_lab, sign_in, finish, data_loss):
    async with AzureCloud(sign_in(own_lab)) as cloud:
        groups = await cloud.sql.failover_groups(await cloud.sql.instances())
        first, second = sorted(groups, key=lambda group: group.role)
        await finish(cloud, await cloud.sql.start_failover(second, data_loss=data_loss))
        groups = await cloud.sql.failover_groups(await cloud.sql.instances())
        assert {group.location: group.role for group in groups} == {
            first.location: "Secondary",
            second.location: "Primary",
        }
        with pytest.raises(AzureError) as refused:
            await cloud.sql.start_failover(second, data_loss=data_loss)
    assert refused.value.service_code == "InstanceFailoverGroupFailoverRequestOnPrimary"
