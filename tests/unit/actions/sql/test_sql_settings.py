"""Retention, tags and automatic rotation are restored as recorded, and nothing is taken away."""

import asyncio
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context

from drengine.actions.follow_up.restore_resources import KINDS, PUT_BACK
from drengine.actions.inventory.read_settings import read_retention
from drengine.actions.key_use.instances import as_instance
from drengine.common.errors import AzureError, NotAuthorized
from drengine.estate.azure_resources import (
    Database,
    FailoverGroup,
    Instance,
    InstanceKey,
    Protector,
)
from drengine.estate.consumers.retention import lengthen_retention, recorded_retention
from drengine.estate.recovery.missing_resources import Change, Next

MI = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances"
A, B = f"{MI}/a", f"{MI}/b"
OLD, NEW = (f"https://{hsm}.managedhsm.azure.net/keys/tde/1" for hsm in ("source", "target"))
ON_TARGET = Protector("target_tde_1", "AzureKeyVault", NEW, "", auto_rotation=False)
KEPT = {"days": 35, "weekly": "P4W", "yearly": "P10Y", "week_of_year": 2}


@dataclass
class World:
    """A failover group from `a` to `b` with one database, after a late heal and reseeding."""

    policy: dict[str, Any] = field(default_factory=lambda: {"days": 7})
    tags: dict[str, str] = field(default_factory=dict)
    status: dict[str, str] = field(default_factory=lambda: {A: "Online", B: "Online"})
    protectors: dict[str, Protector] = field(default_factory=lambda: {A: ON_TARGET, B: ON_TARGET})
    group_state: str = "CATCH_UP"
    primary: str = A
    linked: str = NEW
    newest: str = "1"
    error: AzureError | None = None
    reads: int = 0
    sent: list[tuple[str, Any]] = field(default_factory=list)

    async def get(self, instance: str) -> Instance:
        return as_instance({"id": instance, "name": "a", "resource_group": "rg", "location": "x"})

    async def databases(self, instance: str) -> list[Database]:
        status = self.status[instance]
        return [Database("hr", status, tags=self.tags)] if status else []

    async def inaccessible(self, instance: str) -> list[Database]:
        return [one for one in await self.databases(instance) if one.status == "Inaccessible"]

    async def retention(self, *_: str) -> dict[str, Any]:
        self.reads += 1
        if self.error:
            raise self.error
        return self.policy

    async def protector(self, instance: str) -> Protector:
        return self.protectors[instance]

    async def keys(self, _: str) -> list[InstanceKey]:
        return [InstanceKey("key", "AzureKeyVault", self.linked, "")]

    async def busy(self, _: str) -> list[str]:
        return []

    async def failover_groups(self, near: list[Instance]) -> list[FailoverGroup]:
        role = "Primary" if near[0].id == self.primary else "Secondary"
        pair = self.primary, A if self.primary == B else B
        group = FailoverGroup("", "fog", "rg", "x", role, self.group_state, *pair)
        return [group] if self.group_state else []

    def context(self, **database: Any) -> Any:
        async def record(resource: str, body: Any) -> None:
            self.sent.append((resource.removeprefix(MI), body))

        async def document(_: str) -> dict[str, Any]:
            return {"tags": self.tags}

        async def newest(_: str) -> Any:
            return SimpleNamespace(version=self.newest)

        cloud = SimpleNamespace(
            sql=self,
            resources=SimpleNamespace(put_resource=record, patch_resource=record, get=document),
            hsm=lambda _: SimpleNamespace(newest=newest),
        )
        protector = {"uri": OLD, "auto_rotation": True}
        recorded = {"protector": protector, "databases": [{"name": "hr", **database}]}
        inventory = {
            "instances": [{"id": one, **recorded} for one in (A, B)],
            "failover_groups": [{"primary": A, "secondary": B}],
        }
        return context(cloud, inventory=inventory)

    def compare(self, kind: str, **database: Any) -> list[Change]:
        return list(asyncio.run(KINDS[kind].compare(self.context(**database))))

    def send(self, kind: str, change: Change) -> None:
        asyncio.run(KINDS[kind].send(self.context(), {"id": change.id, "body": change.body}))


def states(changes: list[Change]) -> str:
    return " ".join(one.next for one in changes)


@pytest.mark.parametrize(
    ("now", "before", "expected"),
    [
        ({"days": 14}, {"days": 35}, {"days": 35}),
        ({"days": 35, "weekly": "P1Y"}, {"days": 14, "weekly": "P8W"}, None),
        ({"monthly": "P12M"}, {"monthly": "P1Y"}, None),
        ({"monthly": "P52W"}, {"monthly": "P12M"}, {"monthly": "P12M"}),
        ({"weekly": "PT9000H"}, {"weekly": "P1W"}, None),
        ({"weekly": "P8W"}, {"monthly": "P3M"}, {"weekly": "P8W", "monthly": "P3M"}),
    ],
)
def test_a_retention_is_only_lengthened_field_by_field(now, before, expected):
    assert lengthen_retention(now, before) == (expected or now)


def test_only_valid_fields_of_a_recorded_retention_are_used():
    edited = {"days": True, "weekly": "P4W; ls", "yearly": "P1Y", "week_of_year": 99, "tier": "x"}
    assert recorded_retention(edited) == {"yearly": "P1Y", "week_of_year": 1}


def test_lost_policies_are_set_one_after_the_other_and_a_longer_period_stays():
    world = World(policy={"days": 7, "weekly": "P8W", "tier": "Archive"})
    long, short, *_ = changes = world.compare("retention", retention=KEPT)
    assert states(changes) == "put later put later"
    assert long.body["properties"] == {
        "weeklyRetention": "P8W",
        "monthlyRetention": "PT0S",
        "yearlyRetention": "P10Y",
        "weekOfYear": 2,
        "backupStorageAccessTier": "Archive",
    }
    assert " && ".join(short.commands) == (
        "az sql midb short-term-retention-policy set -g rg --subscription s --mi a -n hr"
        " --retention-days 35"
    )


@pytest.mark.parametrize("status", ["Inaccessible", ""])
def test_a_copy_that_is_still_to_be_reseeded_gets_its_settings_later(status):
    world = World(policy=KEPT, tags={"owner": "hr"}, status={A: "Online", B: status})
    changes = world.compare("retention", retention=KEPT)
    changes += world.compare("database-tags", tags={"owner": "hr"})
    assert states(changes) == "nothing nothing later later nothing later"
    assert {one.why for one in changes} == {""}  # a reason would leave it to people


@pytest.mark.parametrize("recorded", [{}, {"retention": None}, {"retention": {"days": 7}}])
def test_a_database_with_nothing_to_lose_is_not_read(recorded):
    world = World()
    assert (world.compare("retention", **recorded), world.reads) == ([], 0)


def test_a_policy_that_someone_lengthened_after_the_comparison_is_not_shortened():
    world = World()
    change = world.compare("retention", retention={"days": 14})[0]
    world.policy = {"days": 30}
    world.send("retention", change)
    assert world.sent == []


def test_a_retention_that_cannot_be_read_is_left_to_people():
    world = World(error=NotAuthorized("refused", status=403))
    found = world.compare("retention", retention=KEPT)
    assert [(one.next, one.why) for one in found] == [(Next.PEOPLE, "refused")] * 2


def test_an_inventory_stops_asking_an_instance_that_refuses_and_reports_it_once():
    world, lines = World(error=NotAuthorized("refused", status=403)), {}
    cloud: Any = SimpleNamespace(sql=world)
    databases = [Database(f"db{number}", "Online") for number in range(100)]
    found = asyncio.run(read_retention(cloud, asyncio.run(world.get(A)), databases, lines))
    assert (found, world.reads) == ([None] * 100, 1)
    assert [line.partition(" and ")[2] for line in lines] == [
        "90 more on a is not recorded: refused"
    ]


def test_lost_tags_are_added_to_those_that_are_there_when_the_request_is_sent():
    world = World(tags={"Owner": "new"})
    change = world.compare("database-tags", tags={"owner": "old", "cost": "7"})[0]
    world.tags = {"Owner": "new", "added": "since"}
    world.send("database-tags", change)
    tags = {"Owner": "new", "added": "since", "cost": "7"}
    assert world.sent == [("/a/databases/hr", {"tags": tags})]


def test_rotation_begins_with_the_instance_that_is_the_secondary_now():
    assert states(World().compare("rotation")) == "later put"
    assert states(World(primary=B).compare("rotation")) == "put later"
    world = World(protectors={A: ON_TARGET, B: replace(ON_TARGET, auto_rotation=True)})
    changes = world.compare("rotation")
    assert states(changes) == "put nothing"
    world.send("rotation", changes[0])
    own = {"serverKeyName": "target_tde_1", "serverKeyType": "AzureKeyVault"}
    body = {"properties": {**own, "autoRotationEnabled": True}}
    assert world.sent == [("/a/encryptionProtector/current", body)]


@pytest.mark.parametrize(
    ("world", "expected"),
    [
        (World(group_state=""), "later later"),
        (World(group_state="SEEDING"), "later later"),
        (World(status={A: "Online", B: "Inaccessible"}), "later later"),
        (World(newest="2"), "people people"),
        (World(linked=OLD), "people put"),
        (World(protectors=dict.fromkeys((A, B), replace(ON_TARGET, uri=OLD))), "people people"),
    ],
)
def test_rotation_stays_off_before_reseeding_and_where_it_would_change_the_key(world, expected):
    assert states(world.compare("rotation")) == expected


def test_nothing_is_sent_if_the_protector_changed_after_the_comparison():
    world = World()
    change = world.compare("rotation")[1]
    world.protectors[B] = replace(ON_TARGET, key_name="target_other_1")
    with pytest.raises(AzureError, match="has just changed to target_other_1"):
        world.send("rotation", change)
    assert world.sent == []


def test_the_warning_about_postponed_rotation_names_what_is_missing(monkeypatch):
    no_refusals = AsyncMock(return_value=({}, []))
    monkeypatch.setattr("drengine.actions.follow_up.restore_resources._find_refusals", no_refusals)
    world = World(group_state="")
    ctx = replace(world.context(), values={"kind": "rotation"})
    (warning,) = asyncio.run(PUT_BACK.verify(ctx)).findings
    assert [change.title in warning.message for change in world.compare("rotation")] == [True] * 2
