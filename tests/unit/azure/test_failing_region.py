"""A read that keeps failing while a region is lost is retried only the first time."""

import pytest

from drengine.azure.cloud import AzureCloud
from drengine.azure.read_timeouts import Silence
from drengine.common.errors import AzureError

IDENTITY = "/subscriptions/s/resourceGroups/g/providers/Microsoft.ManagedIdentity/x/name"


@pytest.mark.parametrize(("lost_region", "requests"), [("westeurope", 3 + 1), ("", 3 + 3)])
async def test_a_failing_read_is_sent_once_after_its_retries_were_in_vain(
    azure, new_session, new_reply, lost_region, requests
):
    azure.script = lambda _: new_reply(503, body={"error": {"code": "ServiceUnavailable"}})
    session = new_session()
    session.transport.silence = Silence(lost_region=lost_region)
    async with AzureCloud(session) as cloud:
        for _ in range(2):
            with pytest.raises(AzureError, match="503"):
                await cloud.subscription.principal_of(IDENTITY)
    assert len(azure.authorised()) == requests
