"""Without the list of inaccessible databases, a group is judged only if it is plainly intact."""

import asyncio

import pytest
from support.fake_failover_group import COPY, FIRST, FakeGroup

from drengine.actions.sql.lost_copies import Pair, PairState, read_pair
from drengine.common.errors import AzureError
from drengine.estate.consumers.database_listing import PartialListing


class Refusing(FakeGroup):
    async def databases(self, instance: str) -> PartialListing:
        return PartialListing(await super().databases(instance), AzureError("refused", status=404))


def read(world: FakeGroup, recorded: str = "pay") -> PairState:
    pair = Pair("fog", "fog", FIRST, COPY, "west", "north", originals={recorded: "2026"})
    return asyncio.run(read_pair(world.given(), pair))


def test_a_group_whose_databases_are_all_online_is_not_reported_as_missing():
    assert read(Refusing(primary="Online", secondary="Online")).replicas["pay"].status == "Online"


@pytest.mark.parametrize(
    ("world", "recorded"),
    [
        (Refusing(primary="Online", secondary="Inaccessible"), "pay"),
        (Refusing(primary="Online", secondary=""), "pay"),
        (Refusing(primary="Online", secondary="Online", dropped=True), "pay"),
        (Refusing(primary="Online", secondary="Online"), "unlisted"),
    ],
)
def test_nothing_is_decided_about_any_other_group(world, recorded):
    with pytest.raises(AzureError, match="refused"):
        read(world, recorded)
