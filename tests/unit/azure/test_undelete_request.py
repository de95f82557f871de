"""The full undelete request follows only a policy's definite refusal of the short one."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from drengine.azure.hsms import ArmHsms
from drengine.common.errors import AzureError, DrError, UnknownOutcome
from drengine.estate.azure_resources import DeletedHsm

HSM_ID = "/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/managedHSMs/prod"
DELETED = DeletedHsm("prod", "westeurope", "", "", False, HSM_ID, {"cost": "7"})


def fail_undelete(*errors):
    """Return the last error's message, and the bodies that were sent."""
    send = AsyncMock(side_effect=errors)
    hsms = ArmHsms(Mock(send=send), Mock(own="s"), Mock())
    with pytest.raises(DrError) as caught:
        asyncio.run(hsms.start_recover(DELETED, "t", "Standard_B1"))
    return caught.value.message, [call.args[-1] for call in send.call_args_list]


@pytest.mark.parametrize("error", [UnknownOutcome("lost"), AzureError("no role", status=403)])
def test_no_other_failure_leads_to_a_second_request(error):
    assert len(fail_undelete(error)[1]) == 1


def test_if_azure_rejects_the_full_request_the_policy_is_still_named():
    denial = AzureError("disallowed by policy require-tag", status=403)
    message, (short, full) = fail_undelete(denial, AzureError("invalid", status=400))
    assert "require-tag" in message
    assert short["properties"] == {"tenantId": "t", "createMode": "Recover"}
    assert full["properties"] == short["properties"] | {"enableSoftDelete": True}
    assert (short.get("tags"), full["tags"]) == (None, {"cost": "7"})
