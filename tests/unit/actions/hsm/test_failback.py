"""Both HSMs are compared by the versions of their keys, and the original is known again."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.hsm.failback import (
    discover_original,
    observe_key_difference,
    observe_original,
)
from drengine.actions.lookup.target import RUN_TAG
from drengine.common.errors import NotAuthorized
from drengine.estate.azure_resources import KeyVersion, NameCheck, RoleAssignment

PLACE = {"source_hsm": "source", "resource_group": "rg", "location": "northeurope"}


class Data:
    """The keys of one HSM: name -> its versions."""

    def __init__(self, **keys: list[KeyVersion]) -> None:
        self.found = keys

    async def key_names(self) -> list[str]:
        return sorted(self.found)

    async def versions(self, name: str) -> list[KeyVersion]:
        return self.found[name]

    async def role_actions(self) -> dict[str, list[str]]:
        return {}

    async def role_assignments(self) -> list[RoleAssignment]:
        return [RoleAssignment("r", "/keys", "role", name) for name in self.found]


class Shut(Data):
    async def key_names(self) -> list[str]:
        raise NotAuthorized("403", status=403)


def key(name: str, version: str, *, enabled: bool = True) -> KeyVersion:
    return KeyVersion(name, version, "", "", (), enabled)


def compared(present: Data, original: Data) -> Any:
    cloud = SimpleNamespace(hsm=lambda uri: present if "source" in uri else original)
    return asyncio.run(observe_key_difference(context(cloud)))


def test_keys_are_compared_version_by_version():
    present = Data(tde=[key("tde", "1"), key("tde", "2")], app=[key("app", "1")])
    original = Data(tde=[key("tde", "1", enabled=False)], late=[key("late", "9")])
    seen = compared(present, original)
    assert seen["common"] == 1
    assert seen["only_source"] == [["app", "1"], ["tde", "2"]]
    assert seen["only_target"] == [["late", "9"]]
    assert seen["changed"] == [["tde", "1"]]
    assert seen["roles_only_target"] == [["late", "role", "/keys"]]


def test_an_hsm_that_does_not_let_its_keys_be_listed_is_named():
    assert compared(Data(), Shut())["unread"] == "403"


class Hsms:
    def __init__(self, *live: Any) -> None:
        self.live, self.hsms = live, self

    async def all(self) -> Any:
        return self.live

    async def check_name(self, _: str) -> NameCheck:
        return NameCheck(available=True)

    async def deleted(self) -> Any:
        return ()


def group(name: str, *regions: str) -> dict[str, Any]:
    fog = {"name": name} if len(regions) > 1 else None
    roles = zip(regions, ("Primary", "Secondary"), strict=False)
    members = [{"location": region, "role": role} for region, role in roles]
    return {"name": name, "failover_group": fog, "members": members}


GROUPS = [
    group("returns", "northeurope", "westeurope"),
    group("elsewhere", "northeurope", "francecentral"),
    group("failed back by hand", "westeurope", "northeurope"),
    group("alone", "westeurope"),
]


def planned(hsm: Any) -> Any:
    values = {"hsm": "target", "resource_group": "rg", "location": "West Europe", "groups": GROUPS}
    return asyncio.run(discover_original(context(Hsms(*([hsm] if hsm else [])), values=values)))


def seen(then: Any, *now: Any, **inputs: str) -> Any:
    plan = {"original": planned(then)}
    return asyncio.run(observe_original(context(Hsms(*now), plan=plan, inputs={**PLACE, **inputs})))


def problems(then: Any, now: Any) -> Any:
    return seen(then, now)["problems"]


LIVING = target(activation_status="Active")


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"created_at": "2031-01-01T00:00:00Z"}, "another HSM than when the plan was made"),
        ({"tags": {RUN_TAG: "r-another"}}, "run r-another has claimed it"),
        ({"activation_status": "NotActivated"}, "never held a key"),
        ({"location": "francecentral"}, "it is in francecentral, and the plan says northeurope"),
    ],
)
def test_an_original_that_is_not_as_planned_is_told(change, why):
    assert problems(LIVING, LIVING) == []
    (found,) = problems(LIVING, replace(LIVING, **change))
    assert why in found


def test_where_the_original_is_gone_the_plan_names_the_place_of_the_new_one():
    found = planned(None)
    assert found["alive"] is False
    assert found["id"].endswith(
        "/resourceGroups/rg/providers/Microsoft.KeyVault/managedHSMs/target"
    )


def test_only_failover_groups_with_their_secondary_in_the_old_region_return():
    (returns,) = planned(LIVING)["failovers"]
    assert (returns["name"], returns["to"], returns["data_loss"]) == (
        "returns",
        "West Europe",
        False,
    )


@pytest.mark.parametrize(
    ("created", "is_newer"), [("2030-01-01T00:00:00Z", False), ("2020-01-01T00:00:00Z", True)]
)
def test_the_original_is_older_than_the_present_hsm(created, is_newer):
    then = replace(LIVING, created_at="2026-01-01T00:00:00Z")
    present = replace(LIVING, name="source", created_at=created)
    assert seen(then, present, then)["is_newer"] is is_newer


def test_both_hsms_need_the_identity_by_which_they_are_backed_up():
    present, able = replace(LIVING, name="source"), replace(LIVING, identities=("/ID",))
    found = seen(LIVING, present, able, storage_identity="/id")
    assert found["without_identity"] == ["source"]
    assert seen(LIVING, present, LIVING)["without_identity"] == []


def test_the_resource_group_of_the_original_may_be_given_by_its_id():
    own = "/subscriptions/s/resourceGroups/rg"
    hsm = replace(LIVING, id=f"{own}/providers/Microsoft.KeyVault/managedHSMs/target")
    assert seen(hsm, hsm, resource_group=own.upper())["problems"] == []
    elsewhere = own.replace("/subscriptions/", "/subscriptions/other-")
    assert len(seen(hsm, hsm, resource_group=elsewhere)["problems"]) == 1
