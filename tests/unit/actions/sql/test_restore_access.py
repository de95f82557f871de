"""The run removes what people approved, once, and nothing that came on top."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, target

from drengine.actions.action import Absent, Present, StepContext
from drengine.actions.sql.key_access import read_access
from drengine.actions.sql.restore_access import RESTORE_ACCESS
from drengine.common.errors import GuardError, NotAuthorized, Waiting
from drengine.estate.azure_resources import Database, Instance, InstanceKey, KeyVersion, Protector

KID = "https://target.managedhsm.azure.net/keys/tde/1"
KEY = KeyVersion("tde", "1", KID, "", (), enabled=True, created=1)
MEMBER = {"id": "/mi", "resource_group": "rg", "keys": ["target_tde_1"]}
PLAN = {"groups": [{"members": [MEMBER]}]}
NOW = 1_795_000_000


@dataclass
class World:
    """One instance, its HSM and its key, which requests change."""

    versions_there: list[KeyVersion] = field(default_factory=lambda: [KEY])
    principals: tuple[str, ...] = ("p",)
    roles: list[Any] = field(default_factory=list)
    purged_at: str | Exception | None = None
    sent: list[Any] = field(default_factory=list)

    async def all(self) -> list[Any]:
        return [target(activation_status="Active")]

    async def deleted(self) -> list[Any]:
        return []

    async def get(self, _: str) -> Instance:
        return Instance("/mi", "mi", "rg", "westeurope", "Ready", "", "", self.principals)

    async def keys(self, _: str) -> list[InstanceKey]:
        return [InstanceKey("target_tde_1", "AzureKeyVault", KID, "T")]

    async def protector(self, _: str) -> Protector:
        return Protector("target_tde_1", "AzureKeyVault", KID, "T", auto_rotation=False)

    async def inaccessible(self, _: str) -> list[Database]:
        return [Database("hr", "Inaccessible", "AkvKeyDisabled", reason_key=KID)]

    async def versions(self, _: str) -> list[KeyVersion]:
        return self.versions_there

    async def purge_date(self, _: str) -> str | None:
        if isinstance(self.purged_at, Exception):
            raise self.purged_at
        return self.purged_at

    async def role_assignments(self, *_: str) -> list[Any]:
        return self.roles

    async def change_key(self, kid: str, attributes: Any) -> None:
        self.sent.append((kid, attributes))
        self.versions_there = [replace(KEY, **attributes)]

    async def recover_key(self, key: str) -> None:
        self.sent.append(key)
        self.versions_there = [KEY]

    async def put_role_assignment(self, assignment: Any) -> None:
        self.sent.append((assignment.principal, assignment.scope))
        self.roles = [*self.roles, assignment]


def seen(world: World, read: Any = None) -> StepContext:
    """Return what the action is given, after the run has read `read`, or the world as it is."""
    cloud = SimpleNamespace(hsms=world, sql=world, hsm=lambda _: world)
    ctx = context(cloud, plan=PLAN, now_ms=NOW * 1000)
    facts = asyncio.run(read_access(ctx))[0] if read is None else read
    return replace(ctx, values={"approved": facts})


def restore(ctx: StepContext) -> None:
    """Remove causes, one by one, until none is left."""
    while isinstance(asyncio.run(RESTORE_ACCESS.probe(ctx)), Absent):
        ctx = replace(ctx, before=asyncio.run(RESTORE_ACCESS.before(ctx)))
        asyncio.run(RESTORE_ACCESS.start(ctx))
        assert all(found.holds for found in asyncio.run(RESTORE_ACCESS.verify(ctx)).findings)


@pytest.mark.parametrize(
    ("world", "request_"),
    [
        (World([replace(KEY, enabled=False)]), (KID, {"enabled": True})),
        (World([replace(KEY, exp=5)]), (KID, {"exp": NOW + 90 * 86_400})),
        (World([replace(KEY, nbf=NOW + 99)]), (KID, {"nbf": NOW - 300})),
        (World([], purged_at="2027-01-01T00:00:00Z"), "tde"),
    ],
)
def test_each_cause_is_removed_by_one_request(world, request_):
    ctx = seen(world)
    assert isinstance(asyncio.run(RESTORE_ACCESS.probe(ctx)), Absent)
    restore(ctx)
    assert world.sent == [("p", "/keys/tde"), request_]
    assert isinstance(asyncio.run(RESTORE_ACCESS.probe(ctx)), Present)


def test_many_instances_get_their_roles_after_one_look_at_all():
    world = World()
    members = [{**MEMBER, "id": f"/mi-{number}"} for number in range(40)]
    ctx = replace(seen(world), plan={"groups": [{"members": members}]})
    ctx = replace(ctx, values={"approved": asyncio.run(read_access(ctx))[0]})
    ctx = replace(ctx, before=asyncio.run(RESTORE_ACCESS.before(ctx)))
    asyncio.run(RESTORE_ACCESS.start(ctx))
    assert len(world.sent) == 32


def test_a_cause_that_no_one_approved_is_left_alone():
    world = World()
    ctx = seen(world)
    world.versions_there = [replace(KEY, enabled=False)]
    with pytest.raises(GuardError, match="is disabled: no one has approved"):
        asyncio.run(RESTORE_ACCESS.before(ctx))
    assert world.sent == []


def test_a_new_identity_gets_the_role_that_the_lost_one_had():
    world = World(principals=())
    ctx = seen(world)
    assert isinstance(asyncio.run(RESTORE_ACCESS.probe(ctx)), Present), "others do not wait for it"
    ctx = replace(ctx, inputs={**ctx.inputs, "group": PLAN["groups"][0]})
    with pytest.raises(Waiting, match="az sql mi update -g rg -n mi --assign-identity"):
        asyncio.run(RESTORE_ACCESS.before(ctx))
    world.principals = ("new",)
    restore(ctx)
    assert world.sent == [("new", "/keys/tde")]


def test_a_deleted_key_is_recovered_once_this_account_may_see_it():
    world = World([], purged_at=NotAuthorized("403", status=403))
    ctx = seen(world)
    world.purged_at = "2027-01-01T00:00:00Z"
    restore(ctx)
    assert "tde" in world.sent
