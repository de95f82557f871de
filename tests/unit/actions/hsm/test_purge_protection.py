"""Purge protection is switched on without touching anything else of the HSM."""

import asyncio
from types import SimpleNamespace
from typing import Any

from support.fake_reads import context, ours

from drengine.actions.registry import REGISTRY

RULES = {"bypass": "AzureServices", "defaultAction": "Deny", "ipRules": [{"value": "192.0.2.1/32"}]}


def test_only_purge_protection_is_changed():
    sent = []

    async def get(*_: str) -> Any:
        return ours(network=RULES)

    async def start_update(_group: str, _name: str, body: Any) -> Any:
        sent.append(body)
        return {}

    cloud = SimpleNamespace(hsms=SimpleNamespace(get=get, start_update=start_update))
    asyncio.run(REGISTRY.actions["hsm.protect"].start(context(cloud)))
    assert sent == [{"properties": {"enablePurgeProtection": True}}]
