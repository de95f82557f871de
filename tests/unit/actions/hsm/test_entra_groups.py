"""An instance that has its role through a group gets none of its own, and raises no alarm."""

import asyncio
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, ours

from drengine.actions.action import Absent
from drengine.actions.hsm.grants import GRANT, scopes_over_role_limit
from drengine.actions.sql.key_access import list_instances, read_consumers
from drengine.common.errors import NotAuthorized
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.estate.access.diagnose import diagnose
from drengine.estate.azure_resources import (
    Database,
    Instance,
    KeyVersion,
    Protector,
    RoleAssignment,
)
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER

KID = "https://target.managedhsm.azure.net/keys/tde/2"
GROUP = RoleAssignment("g", "/keys/tde", CRYPTO_SERVICE_USER, "group")
SUCCEEDED = OperationStatus(OperationState.SUCCEEDED)
DENIED = OperationStatus(OperationState.FAILED, error_code="AzureKeyVaultMissingPermissions")


def instance(name: str) -> dict[str, Any]:
    return {
        "id": f"/managedInstances/{name}",
        "resource_group": "rg",
        "principals": [name],
        "keys": ["source_tde_1"],
        "protector": {"uri": KID},
        "databases": [{"name": "hr", "status": "Online"}],
    }


@dataclass
class World:
    """An HSM with its roles, and instances whose validations end as listed."""

    roles: list[RoleAssignment]
    results: dict[str, Any] = field(default_factory=dict)
    can_validate: bool = True
    reason: str = ""
    sent: list[str] = field(default_factory=list)

    def context(self, **more: Any) -> Any:
        async def get(*_: str) -> Any:
            return ours()

        hsms = SimpleNamespace(get=get, all=self.all, deleted=self.keys)
        cloud = SimpleNamespace(hsms=hsms, sql=self, operations=self, hsm=lambda _: self)
        return context(cloud, **more)

    async def all(self) -> list[Any]:
        return [ours(activation_status="Active")]

    async def get(self, name: str) -> Instance:
        return Instance(name, "a", "rg", "westeurope", "Ready", "", "", ("a",))

    async def keys(self, *_: str) -> list[Any]:
        return []

    async def protector(self, _: str) -> Protector:
        return Protector("target_tde_2", "AzureKeyVault", KID, "T", auto_rotation=False)

    async def inaccessible(self, _: str) -> list[Database]:
        return [Database("hr", "Inaccessible", self.reason, reason_key=KID)]

    async def versions(self, _: str) -> list[KeyVersion]:
        return [KeyVersion("tde", "2", KID, "", (), enabled=True, created=1)]

    async def version(self, *_: str) -> None:
        return None

    async def role_assignments(self, *_: str) -> list[RoleAssignment]:
        return self.roles

    async def put_role_assignment(self, grant: RoleAssignment) -> None:
        self.sent.append(f"grant {grant.principal}")
        self.roles.append(grant)

    def tries_keys(self) -> bool:
        return self.can_validate

    async def start_validate(self, instance: str, kid: str) -> Operation:
        assert kid == KID
        name = instance.rpartition("/")[2]
        self.sent.append(f"validate {name}")
        if isinstance(self.results[name], Exception):
            raise self.results[name]
        return Operation(OperationKind.ARM, name)

    async def poll(self, operation: Operation) -> OperationStatus:
        return self.results[operation.url]


def sent_by_the_step(world: World, *names: str) -> list[str]:
    """Run the step as the engine does; each validation is polled after a minute."""

    async def run() -> None:
        outputs: dict[str, Any] = {}
        members = [instance(name) for name in names]
        ctx = world.context(values={"members": members}, outputs={"step": outputs})
        more = isinstance(await GRANT.probe(ctx), Absent)
        while more:
            ctx = replace(ctx, before=await GRANT.before(ctx), intent_at_ms=ctx.now_ms - 60_000)
            result = await GRANT.start(ctx)
            if isinstance(result, Operation):
                status = await GRANT.poll(ctx, result)
                assert status.state is OperationState.SUCCEEDED
                result = GRANT.outputs_of(status)
            outputs.update(result)
            verified = await GRANT.verify(ctx)
            assert all(one.holds for one in verified.findings)
            outputs.update(verified.outputs)
            more = verified.more
        assert not isinstance(await GRANT.probe(ctx), Absent)

    asyncio.run(run())
    return world.sent


def test_only_the_instance_that_cannot_use_the_key_gets_a_role():
    world = World([GROUP], {"a": SUCCEEDED, "b": DENIED})
    assert sent_by_the_step(world, "a", "b") == ["validate a", "validate b", "grant b"]


@pytest.mark.parametrize(
    "result",
    [
        NotAuthorized("403"),
        OperationStatus(OperationState.RUNNING),
        OperationStatus(OperationState.LOST),
    ],
    ids=["not permitted", "too slow", "lost"],
)
def test_a_validation_without_a_result_does_not_block_the_role(result):
    assert sent_by_the_step(World([GROUP], {"a": result}), "a") == ["validate a", "grant a"]


@pytest.mark.parametrize(
    ("world", "sent"),
    [
        (World([GROUP, replace(GROUP, principal="a")]), []),
        (World([replace(GROUP, principal="me")]), ["grant a"]),
        (World([replace(GROUP, scope="/keys/other")]), ["grant a"]),
        (World([GROUP], can_validate=False), ["grant a"]),
    ],
    ids=["own role", "no group", "group of another key", "older API version"],
)
def test_no_time_is_spent_on_a_validation_that_cannot_save_a_role(world, sent):
    assert sent_by_the_step(world, "a") == sent


@pytest.mark.parametrize(("can_validate", "crowded"), [(True, {}), (False, {"/keys/tde": 12})])
def test_eleven_instances_of_one_group_do_not_crowd_their_key(can_validate, crowded):
    members = [instance(f"mi{number}") for number in range(11)]
    inventory = {"instances": members, "roles": [GROUP.to_json()]}
    ctx = World([], can_validate=can_validate).context(inventory=inventory)
    assert scopes_over_role_limit(ctx, [{"members": members}]) == crowded


@pytest.mark.parametrize(
    ("world", "lacks"),
    [
        (World([GROUP], reason="AkvKeyDisabled"), []),
        (World([GROUP], reason="AzureKeyVaultMissingPermissions"), ["/keys/tde"]),
        (World([], reason="AkvKeyDisabled"), ["/keys/tde"]),
    ],
    ids=["still in the group", "removed from it", "the group lost its role"],
)
def test_a_triage_reports_a_missing_role_only_if_the_group_no_longer_gives_it(world, lacks):
    ctx = world.context(
        inventory={"instances": [instance("a")], "roles": [GROUP.to_json()]},
        plan={"groups": [{"members": [instance("a")]}]},
    )
    causes = diagnose(asyncio.run(read_consumers(ctx, list_instances(ctx)))).causes
    assert [cause.repair.scope for cause in causes if cause.link == "role"] == lacks
