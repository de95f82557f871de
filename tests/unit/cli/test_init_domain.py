"""`ceremony init-domain` reports a download as successful only when Azure has shown that."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from drengine.cli.ceremony import init_domain
from drengine.common.errors import AzureError, StepFailed
from drengine.engine.state.operations import OperationState


def hsm(status):
    return SimpleNamespace(name="new", resource_group="rg", activation_status=status)


def cloud_that_lost_the_operation(*reads):
    lost = SimpleNamespace(state=OperationState.LOST, retry_after_ms=0)
    return SimpleNamespace(
        operations=SimpleNamespace(poll=AsyncMock(return_value=lost)),
        hsms=SimpleNamespace(get=AsyncMock(side_effect=reads)),
    )


def test_a_lost_operation_is_followed_through_an_outage_until_the_hsm_is_active(monkeypatch):
    monkeypatch.setattr(init_domain, "poll_delay_ms", lambda *_: 0)
    outage = AzureError("unavailable", status=503, transient=True)
    cloud = cloud_that_lost_the_operation(hsm("NotActivated"), outage, hsm("Active"))
    asyncio.run(init_domain._wait_for_activation(cloud, hsm("NotActivated"), None))
    assert cloud.hsms.get.await_count == 3


def test_an_hsm_that_was_active_before_does_not_confirm_a_lost_operation():
    cloud = cloud_that_lost_the_operation(hsm("Active"))
    with pytest.raises(StepFailed, match="is saved"):
        asyncio.run(init_domain._wait_for_activation(cloud, hsm("Active"), None))
