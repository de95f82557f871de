"""What the plan says of instances, failover groups and partners."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_reads import context

from drengine.actions.key_use.key_users import find_users, instances_path
from drengine.actions.key_use.keys_in_use import instances_by_hsm
from drengine.actions.registry import REGISTRY
from drengine.actions.rules.failover import check_earlier_failovers
from drengine.actions.rules.sql import target_has_needed_keys
from drengine.actions.sql.groups import discover_groups
from drengine.common.errors import AzureError, InputError
from drengine.estate.access.left_out import LEFT_OUT_CONSUMERS, LeftOut
from drengine.estate.access.restored_instances import RestoredInstance
from drengine.estate.azure_resources import (
    Consumer,
    Database,
    FailoverGroup,
    Instance,
    InstanceKey,
    Protector,
)
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import MANAGED_INSTANCE
from drengine.estate.session_knowledge import IndexedHsm
from drengine.runbook.types.findings import Severity, all_hold

MI = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances"
SOURCE, OTHER = (f"https://{name}.managedhsm.azure.net/keys/tde/1" for name in ("source", "other"))


class Pair:
    """A failover group: the primary uses the lost HSM, its partner another one."""

    def __init__(self, *listed: str) -> None:
        self.listed = listed or ("first", "second")
        self.asked: set[str] = set()

    async def instances(self, _: str = "") -> list[Instance]:
        return [
            Instance(f"{MI}/{name}", name, "rg", f"{name}land", "Ready", "GP", "", ("p",))
            for name in self.listed
        ]

    async def get(self, _: str) -> None:
        """What no list has is not there."""

    async def failover_groups(self, _: Any) -> list[FailoverGroup]:
        pair = (f"{MI}/first", f"{MI}/second")
        return [FailoverGroup("f", "fog", "rg", "firstland", "Primary", "", *pair)]

    async def keys(self, instance: str) -> list[InstanceKey]:
        self.asked.add(instance.rsplit("/", 1)[-1])
        uri = SOURCE if instance.endswith("first") else OTHER
        return [InstanceKey("row", "AzureKeyVault", uri, "AA")]

    async def protector(self, instance: str, *_: object) -> Protector:
        (row,) = await self.keys(instance)
        return Protector("row", "AzureKeyVault", row.uri, "AA", auto_rotation=False)

    async def databases(self, _: str) -> list[Database]:
        return [Database("pay", "Online")]

    def given(self, **values: Any) -> Any:
        cloud = SimpleNamespace(sql=self, rows=self, consumers=FakeConsumers())
        inputs = {f"{name}_instances": each for name, each in values.items()}
        return context(cloud, values={"hsm": "source", **values}, inputs=inputs)


def found(world: Pair, **values: Any) -> Any:
    (group,) = asyncio.run(discover_groups(world.given(**values)))
    return group


def test_a_primary_is_shown_with_its_partner_that_uses_another_hsm():
    group = found(Pair())
    assert (group["name"], group["failover_group"]["name"]) == ("fog", "fog")
    assert [(one["name"], one["role"]) for one in group["members"]] == [
        ("first", "Primary"),
        ("second", "Secondary"),
    ]
    given = context(None, plan={"groups": [group]})
    (shown,) = asyncio.run(REGISTRY.observers["planned-groups"](given))["groups"]
    assert shown["instances"][1]["protector"] == f"{OTHER}: left as it is"


def test_a_primary_whose_partner_is_in_another_subscription_is_no_standalone_instance():
    group = found(Pair("first"))
    partner = {"failover_group": "fog", "role": "Primary", "partner": f"{MI}/second"}
    assert group["elsewhere"] == partner
    given = context(None, plan={"groups": [group]})
    assert (
        asyncio.run(REGISTRY.observers["planned-groups"](given))["groups"][0]["elsewhere"]
        == partner
    )


def test_nothing_is_asked_of_an_instance_that_is_written_off_and_its_partner_is_told_what_to_do():
    world = Pair()
    group = found(world, written_off=["SECOND"], write_off_reason="the region is destroyed")
    assert world.asked == {"first"}
    assert group["failover_group"] is None
    assert group["written_off"]["partner"] == f"{MI}/second"
    proof = REGISTRY.actions["proof.databases"]
    verified = asyncio.run(proof.verify(world.given(groups=[group], watch_ms=0)))
    assert not all_hold(verified.findings)  # its key is still on the lost HSM
    told = [one for one in verified.findings if "partner second was declared lost" in one.message]
    assert "sqlmi-lost-primary" in told[0].advice


@pytest.mark.parametrize("reason", ["", "  ", None])
def test_an_instance_is_written_off_with_a_reason_only(reason):
    world = Pair()
    with pytest.raises(InputError, match="second: no reason is given"):
        found(world, written_off=["second"], write_off_reason=reason)
    assert world.asked == set()


def test_an_instance_that_only_resource_graph_shows_can_be_written_off():
    indexed = Consumer(f"{MI}/new", MANAGED_INSTANCE, "new", "rg", "lostland", "s", SOURCE)
    cloud = SimpleNamespace(sql=Pair(), consumers=FakeConsumers([indexed]))
    given = context(cloud, inventory={"instances": []})
    values = {"hsm": "source", "written_off": ["new"], "write_off_reason": "lost"}
    values["inventory"] = given.inputs["inventory"]
    groups = asyncio.run(discover_groups(replace(given, values=values)))
    assert [group["name"] for group in groups] == ["fog"]


class SecondRegionDown(Pair):
    """The list fails, and only the first instance can be read."""

    is_hsm_lost = False

    async def instances(self, _: str = "") -> list[Instance]:
        raise AzureError("the list failed", status=502, transient=True)

    async def get(self, instance: str) -> Any:
        if instance.endswith("second"):
            raise AzureError("its region is down", status=503, transient=True)
        return (await super().instances())[0]

    async def find(self, _: str) -> Any:
        return Mock(spec=IndexedHsm) if self.is_hsm_lost else None

    def stating(self, *, is_hsm_lost: bool = False, **values: str) -> Any:
        self.is_hsm_lost = is_hsm_lost
        indexed = [
            Consumer(f"{MI}/{name}", MANAGED_INSTANCE, name, "rg", f"{name}land", "s", SOURCE)
            for name in self.listed
        ]
        cloud = SimpleNamespace(sql=self, hsms=self, consumers=FakeConsumers(indexed))
        return context(cloud, values={"hsm": "source", **values})


@pytest.mark.parametrize("loss", [{"is_hsm_lost": True}, {"lost_region": "secondland"}])
def test_without_an_inventory_a_failed_list_is_passed_only_after_a_stated_loss(loss):
    with pytest.raises(AzureError, match="the list failed"):
        asyncio.run(discover_groups(SecondRegionDown().stating()))
    (group,) = asyncio.run(discover_groups(SecondRegionDown().stating(**loss)))
    assert [member.get("unread") for member in group["members"]] == [None, "its region is down"]


def test_recover_knows_a_silent_instance_from_resource_graph_and_keeps_the_gap():
    ctx = SecondRegionDown().stating()
    users = asyncio.run(find_users(ctx.cloud, ctx.where, "source"))
    instances = instances_by_hsm(users, {}, ctx.where.hsm_suffix)["source"]
    assert [instance.location for instance in instances] == ["firstland", "secondland"]
    assert instances_path("s") in users.errors


def test_a_name_that_no_instance_has_is_not_taken_for_one_that_is_written_off():
    world = Pair()
    gone = {"id": f"{MI}/gone", "name": "gone"}  # Azure lists it no more
    for name, is_known in (("second", True), (f"{MI}/GONE", True), ("secnod", False)):
        given = context(
            SimpleNamespace(sql=world, consumers=FakeConsumers()), inventory={"instances": [gone]}
        )
        values = {"hsm": "source", "written_off": [name], "write_off_reason": "lost"}
        values["inventory"] = given.inputs["inventory"]
        looking = replace(given, values=values)
        if is_known:
            assert asyncio.run(discover_groups(looking))
        else:
            with pytest.raises(InputError, match="names secnod: neither") as refused:
                asyncio.run(discover_groups(looking))
            assert refused.value.hint == "Instances that are known: first, gone, second"


def test_a_failover_group_and_an_instance_of_one_name_are_told_apart():
    class Alike(Pair):
        async def failover_groups(self, _: Any) -> list[FailoverGroup]:
            pairs = [("first", "second"), ("first-2", "second-2")]
            return [
                FailoverGroup(f"{a}{role}", "fog", "rg", "", role, "", f"{MI}/{a}", f"{MI}/{b}")
                for a, b in pairs
                for role in ("Primary", "Secondary")
            ]

        async def keys(self, _: str) -> list[InstanceKey]:
            return [InstanceKey("row", "AzureKeyVault", SOURCE, "AA")]

    world = Alike("first", "second", "first-2", "second-2", "FOG", "other")
    groups = asyncio.run(discover_groups(world.given()))
    assert [group["name"] for group in groups] == ["FOG", "fog-first", "fog-first-2", "other"]
    assert [group["failover_group"]["name"] for group in groups[1:3]] == ["fog", "fog"]


class Silent(Pair):
    """Two more instances use the lost HSM; some of what is asked is answered with 503."""

    def __init__(self, *silent: str) -> None:
        super().__init__("first", "second", "third", "fourth")
        self.silent = silent

    async def failover_groups(self, instances: Any) -> list[FailoverGroup]:
        if any(f"groups of {one.name}" in self.silent for one in instances):
            raise AzureError("503")
        return [] if instances[0].name == "third" else await super().failover_groups(instances)

    async def keys(self, instance: str) -> list[InstanceKey]:
        if instance.rsplit("/", 1)[-1] in self.silent:
            raise AzureError("503")
        return [InstanceKey("row", "AzureKeyVault", SOURCE, "AA")]


@pytest.mark.parametrize(
    ("silent", "unread"),
    [
        (["fourth"], ["fourth"]),
        (["second"], ["fog"]),
        (["groups of first"], []),  # the other region tells the group, too
        (["groups of third"], ["third"]),
    ],
    ids=str,
)
def test_what_cannot_be_read_is_a_finding_of_its_group_and_the_others_are_planned(silent, unread):
    world = Silent(*silent)
    groups = asyncio.run(discover_groups(world.given()))
    assert [group["name"] for group in groups] == ["fog", "fourth", "third"]
    assert [group["name"] for group in groups if "unread" in group] == unread
    for group in groups:
        rows = [{"name": group["name"], "group": group["name"]}]
        if "unread" in group:
            rows[0]["unplanned"] = group["unread"]
        (finding,) = target_has_needed_keys({"switch": {"instances": rows}}, None)
        assert finding.holds is ("unread" not in group)


@pytest.mark.parametrize("is_recorded", [False, True])
def test_an_unreadable_instance_elsewhere_is_planned_only_if_it_is_known_to_use_the_hsm(
    is_recorded,
):
    far = Instance(f"{MI}/far".replace("/s/", "/t/"), "far", "rg", "north", "Ready", "GP", "", ())

    class Tenant(Pair):
        async def instances(self, _: str = "") -> list[Instance]:
            return [*await super().instances(), far]

        async def keys(self, instance: str) -> list[InstanceKey]:
            if instance == far.id:
                raise AzureError("it is stopped", status=400)
            return await super().keys(instance)

    cloud = SimpleNamespace(sql=Tenant(), consumers=FakeConsumers())
    ctx = context(cloud, inventory={"instances": [far.to_json()] if is_recorded else []})
    ctx = replace(ctx, values={"hsm": "source", "inventory": ctx.inputs["inventory"]})
    names = [group["name"] for group in asyncio.run(discover_groups(ctx))]
    assert names == (["far", "fog"] if is_recorded else ["fog"])


def test_a_plan_for_one_instance_that_cannot_be_read_is_refused():
    class Hidden(Pair):
        async def get(self, _: str) -> None:
            raise AzureError("no permission", status=403)

    far = f"{MI}/far".replace("/s/", "/t/")
    ctx = replace(Hidden().given(), values={"hsm": "source", "only": [far]})
    with pytest.raises(InputError, match="no permission"):
        asyncio.run(discover_groups(ctx))


def test_a_list_that_may_be_filtered_stops_no_plan():
    class Unsure(FakeConsumers):
        async def using(self, *_: Any) -> KeyUsers:
            failure = AzureError("reading the permissions: 500", status=500, transient=True)
            return KeyUsers((), (), errors={instances_path("s"): failure})

    ctx = context(SimpleNamespace(sql=Pair(), consumers=Unsure()), values={"hsm": "source"})
    assert [group["name"] for group in asyncio.run(discover_groups(ctx))] == ["fog"]


def test_a_failing_list_stops_only_a_plan_without_an_inventory():
    class Failing(Pair):
        async def instances(self, _: str = "") -> list[Instance]:
            raise AzureError("listing the instances: 500", status=500, transient=True)

        async def get(self, instance: str) -> Any:
            return next(known for known in await Pair().instances() if known.id == instance)

    cloud = SimpleNamespace(sql=Failing(), hsms=SecondRegionDown(), consumers=FakeConsumers())
    ctx = context(cloud, inventory={"instances": [{"id": f"{MI}/first", "name": "first"}]})
    with pytest.raises(AzureError, match="500"):
        asyncio.run(discover_groups(replace(ctx, values={"hsm": "source"})))
    ctx = replace(ctx, values={"hsm": "source", "inventory": ctx.inputs["inventory"]})
    assert [group["name"] for group in asyncio.run(discover_groups(ctx))] == ["fog"]


def after_geo_restore(*, is_replaced):
    old = RestoredInstance(f"{MI}/first", f"{MI}/new", ("pay",), is_replaced)
    left_out = LeftOut(restored=(old,)).to_json()
    return replace(Pair().given(), requested={LEFT_OUT_CONSUMERS: left_out})


def test_a_plan_leaves_out_an_instance_whose_databases_were_all_geo_restored():
    groups = asyncio.run(discover_groups(after_geo_restore(is_replaced=True)))
    assert "first" not in [member["name"] for group in groups for member in group["members"]]


def test_a_gate_names_the_two_copies_if_other_databases_need_the_key():
    ctx = after_geo_restore(is_replaced=False)
    ctx = replace(ctx, plan={"groups": asyncio.run(discover_groups(ctx))})
    (finding,) = check_earlier_failovers({"group-history": []}, ctx)
    assert finding.severity is Severity.WARN
    assert "pay of first may exist twice" in finding.message
