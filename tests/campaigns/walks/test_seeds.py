"""Short walks in the lab; `make walks` plays long ones."""

import pytest
from support import launcher

from campaigns.estates.incidents.terminals import Machines
from campaigns.walks.planted import FAULTS, PlantingLauncher
from campaigns.walks.play import begin, play
from campaigns.walks.route import Event, Route

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

CONSUMERS = {
    "mi-first": "contoso--hsm/tde westeurope",
    "sql-shop": "kv-cedar/log northeurope",
    "disks-web": "kv-amber/app westeurope",
}


def route(traits: str, *events: str) -> Route:
    return Route(0, CONSUMERS, frozenset(traits.split()), tuple(map(Event.parse, events)))


@pytest.mark.parametrize(
    "walk",
    [
        route(
            "alarm",
            "vault-deleted kv-amber 2",
            "recover-to-gate - 2",
            "key-disabled kv-cedar:log 12",
            "recover-to-end - 2",
        ),
        route(
            "kit",
            "access-revoked mi-second 12",
            "recover-to-end - 2",
            "region-lost westeurope 12",
            "region-back westeurope:sql,vault,other 2",
        ),
    ],
    ids=["a second vault beside an open repair", "a lost region after a finished incident"],
)
def test_nothing_false_is_said_after_any_event(walk, tmp_path):
    assert list(play(walk, tmp_path, Machines(launcher.shared()))) == []


def test_each_rule_notices_the_fault_that_is_planted_for_it(tmp_path):
    planting = PlantingLauncher(launcher.shared())
    with begin(route(""), tmp_path, Machines(planting)) as walk:
        assert walk.step(Event("key-disabled", "kv-amber:app", 2)) == []
        for planting.rule in FAULTS:
            assert planting.rule in {fault.rule for fault in walk.look()}
