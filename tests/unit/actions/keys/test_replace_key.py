"""A compromised key's new version is used once every region of the HSM has it."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.keys.replace_key import NEW_VERSION, REPLACE_PROTECTOR
from drengine.estate.azure_resources import KeyVersion, Protector

MADE_SECONDS = 1_800_000_000
OLD, NEW = "1" * 32, "2" * 32
RETIRING = {"key": "tde", "whole": False, "newest": OLD, "versions": [{"version": OLD}]}


class World:
    """An HSM with an old and a new version of a key."""

    def __init__(self, *regions: str) -> None:
        self.regions = regions

    async def all(self) -> list[Any]:
        return [target(regions=self.regions)]

    async def versions(self, key: str) -> list[KeyVersion]:
        times = {OLD: 1, NEW: MADE_SECONDS}
        return [
            KeyVersion(key, version, f"/keys/{key}/{version}", "RSA-HSM", (), True, created)
            for version, created in times.items()
        ]


@pytest.mark.parametrize(
    ("regions", "after_seconds", "left_ms"),
    [((), 10, 0), (("swedencentral",), 10, 350_000), (("swedencentral",), 360, 0)],
)
def test_the_run_waits_until_a_second_region_has_the_new_version(regions, after_seconds, left_ms):
    world = World(*regions)
    cloud = SimpleNamespace(hsm=lambda _: world, hsms=world)
    ctx = replace(context(cloud), plan={"retiring": RETIRING})
    ctx = replace(ctx, now_ms=(MADE_SECONDS + after_seconds) * 1000)
    seen = asyncio.run(NEW_VERSION.verify(ctx))
    assert NEW in seen.findings[0].message
    assert seen.findings[0].holds == (not left_ms)
    assert seen.again_ms == left_ms or not left_ms


def test_people_learn_that_a_replaced_protector_rotates_no_more_by_itself():
    uri = f"https://target.managedhsm.azure.net/keys/tde/{NEW}"
    sql = SimpleNamespace(
        protector=lambda _: _answer(Protector("k", "AzureKeyVault", uri, "", False))
    )
    member = {"id": "/mi", "name": "mi", "role": "Primary", "resource_group": "rg"}
    values = {"retiring": RETIRING, "group": {"name": "mi", "members": [member]}}
    ctx = context(SimpleNamespace(sql=sql), values=values)
    seen = asyncio.run(
        REPLACE_PROTECTOR.verify(replace(ctx, before={"instance": "/mi", "rotates": True}))
    )
    assert [one.rule for one in seen.findings] == ["new-protector", "G03"]


async def _answer(value: Any) -> Any:
    return value
