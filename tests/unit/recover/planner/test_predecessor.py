"""`recover` searches the lost HSMs that the named one has replaced."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from support.fake_reads import target

from drengine.estate.hsm.lineage import predecessor_tag, succession
from drengine.recover.planner.options import AzureState
from drengine.recover.planner.read_azure import _lost_predecessors

REBUILT = target(name="new", tags=predecessor_tag("old", 2000))


@pytest.mark.parametrize(
    ("others", "taken", "lost"),
    [
        ((), (), ["old", "first"]),
        ((target(name="old"),), ("old",), ["first"]),
        ((), ("first",), ["old"]),
    ],
    ids=["both were purged", "one works", "one may work in another subscription"],
)
def test_only_predecessors_that_are_gone_are_searched(others, taken, lost):
    cloud = Mock()
    cloud.hsms.check_name = AsyncMock(side_effect=lambda name: Mock(available=name not in taken))
    azure = AzureState(Mock(), live=[REBUILT, *others])
    journals = succession("old", "first", 1000)
    assert asyncio.run(_lost_predecessors(cloud, azure, "new", journals)) == lost
