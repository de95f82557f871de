"""`ceremony init-domain` reports an HSM as active only when Azure has said so."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from drengine.cli.ceremony import init_domain
from drengine.model.cloud import OperationState


def test_a_lost_operation_is_followed_until_the_hsm_is_active(monkeypatch):
    statuses = ["NotActivated", "NotActivated", "Active"]

    async def poll(_):
        return SimpleNamespace(state=OperationState.LOST, retry_after_ms=0)

    async def hsms():
        return [SimpleNamespace(name="new", activation_status=statuses.pop(0))]

    monkeypatch.setattr(init_domain, "poll_delay_ms", lambda *_: 0)
    cloud = SimpleNamespace(operations=SimpleNamespace(poll=poll), hsms=SimpleNamespace(all=hsms))
    asyncio.run(init_domain._wait_for_activation(cloud, "new", None))
    assert statuses == []
