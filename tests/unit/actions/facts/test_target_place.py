"""What is read of the place in which the target is to be created."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError, NotAuthorized
from drengine.estate.azure_resources import HsmOffer

REFUSED = NotAuthorized("no right", status=403)
BUSY = AzureError("later", status=503, transient=True)
UNREGISTERED = AzureError("not registered", status=409)
SIGNED_OUT = NotAuthorized("az login", status=401)


def observed(name: str, answer: Any, location: str = "West Europe") -> dict[str, Any]:
    async def told(*_: Any) -> Any:
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def has_group(group: str) -> bool:
        return group == "rg"

    cloud = SimpleNamespace(
        hsms=SimpleNamespace(has_group=has_group),
        subscription=SimpleNamespace(hsm_offer=told, geographies=told, policies_against=told),
    )
    inventory = {"hsm": {"name": "source", "location": "North Europe"}}
    given = context(cloud, inventory=inventory, inputs={"location": location})
    return asyncio.run(REGISTRY.observers[name](given))


def test_group_registration_and_regions_are_read_together():
    assert observed("target-place", HsmOffer("Registered", ("westeurope",))) == {
        "group": "rg",
        "exists": True,
        "location": "westeurope",
        "registration": "Registered",
        "usable": True,
        "regions": ["westeurope"],
        "unread": "",
    }


def test_both_places_are_told_with_their_geographies():
    told = {"northeurope": "Europe", "uksouth": "United Kingdom"}
    assert observed("geography", told, "UK South") == {
        "source": {"location": "northeurope", "geography": "Europe"},
        "target": {"location": "uksouth", "geography": "United Kingdom"},
        "unread": "",
    }


def test_a_group_is_not_asked_of_a_provider_that_answers_nothing():
    seen = observed("target-place", HsmOffer("NotRegistered", ("westeurope",)))
    assert (seen["exists"], seen["usable"]) == (None, False)


@pytest.mark.parametrize("name", ["target-place", "geography", "policies"])
def test_a_service_that_only_warns_never_holds_a_gate_up(name):
    for error in (REFUSED, BUSY, UNREGISTERED, SIGNED_OUT):
        assert observed(name, error)["unread"] == error.message


def test_deleted_hsms_of_the_region_count_with_the_living_ones():
    async def listed() -> Any:
        return [SimpleNamespace(location=place) for place in ("westeurope", "uksouth")]

    cloud = SimpleNamespace(hsms=SimpleNamespace(all=listed, deleted=listed))
    given = context(cloud, inputs={"location": "West Europe"})
    assert asyncio.run(REGISTRY.observers["target-neighbours"](given)) == {"hsms": 2}
