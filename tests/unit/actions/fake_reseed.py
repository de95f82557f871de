"""Two managed instances whose secondary databases are seeded again, and the steps that do it."""

import asyncio
import json
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from support.fake_reads import context

from drengine.actions.action import Busy, PastRun, Present
from drengine.actions.follow_up.compare_instances import group_changes
from drengine.actions.follow_up.plan_reseed import discover_reseed
from drengine.actions.follow_up.reseed import DROP_COPIES, REVALIDATE_COPIES
from drengine.actions.sql.group_history import FORCED
from drengine.actions.sql.lost_copies import Pair
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.times import MINUTE_MS, utc_seconds
from drengine.engine.state.operations import Operation, OperationKind, OperationStatus
from drengine.engine.state.run import StepState
from drengine.estate.azure_resources import (
    Database,
    FailoverGroup,
    Instance,
    InstanceKey,
    Permission,
    Protector,
)
from drengine.estate.recovery.missing_resources import Next

A, B = (
    f"/subscriptions/s{x}/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/{x}"
    for x in "ab"
)
FOG = "/subscriptions/sa/resourceGroups/rg/providers/Microsoft.Sql/locations/west/instanceFailoverGroups/fog"
REGIONS = {A: "west", B: "north"}
NOW = 1_795_000_000_000
SINCE = utc_seconds(NOW - 3_600_000)
RECORDED = utc_seconds(NOW - 86_400_000)
FIRST, COPIED, LATER = (f"2026-0{month}-01T00:00:00.5Z" for month in (1, 2, 3))
POLICY = {
    "readWriteEndpoint": {
        "failoverPolicy": "Automatic",
        "failoverWithDataLossGracePeriodMinutes": 90,
    }
}
KID = "https://target.managedhsm.azure.net/keys/tde/1"
SETTINGS = {
    "tier": "GeneralPurpose",
    "databaseFormat": "SQLServer2022",
    "collation": "Latin1",
    "timezoneId": "UTC",
    "dnsZone": "zone",
    "state": "Ready",
}
NAMES = ("hr", "orders")
JOB = Operation(OperationKind.ARM, "https://management.azure.com/job", "1")


def both(status: str, created: str) -> list[Database]:
    return [Database(name, status, created=created) for name in NAMES]


ORIGINALS, COPIES, SEEDED = (
    both("Online", FIRST),
    both("Inaccessible", COPIED),
    both("Online", LATER),
)
PAIR = Pair(
    *("fog", "fog", A, B, "west", "north", POLICY, SINCE, list(NAMES)),
    originals=dict.fromkeys(NAMES, FIRST),
    replicas=dict.fromkeys(NAMES, COPIED),
    copies=list(NAMES),
    recorded_at=RECORDED,
    recorded_primary=A,
)


@dataclass
class Azure:
    """Two instances; by default as a late heal leaves them. `primary` is that of their group."""

    on_a: list[Database] = field(default_factory=ORIGINALS.copy)
    on_b: list[Database] = field(default_factory=COPIES.copy)
    primary: str = ""
    name: str = "fog"
    state: str = "CATCH_UP"
    policy: Any = field(default_factory=POLICY.copy)
    log: Any = ()
    logged_as: str = FORCED
    working: tuple[str, ...] = ()
    job: OperationStatus | None = None
    is_b_lost: bool = False
    linked: str = KID
    protector_uri: str = KID
    sizes: Any = (256, 256)
    lacks: tuple[str, ...] = ()
    locked: Any = ()
    settings_of_b: Any = field(default_factory=dict)
    links: Any = ()
    key_losses: Any = ()
    endpoints: tuple[str, ...] = ()
    has_key: bool = True
    accepts_revalidation: bool = False
    asked: list[str] = field(default_factory=list)
    sent: list[Any] = field(default_factory=list)

    @property
    def cloud(self) -> Any:
        resources = SimpleNamespace(
            get=self.document,
            children=self.children,
            logged=self.logged,
            delete_resource=self.delete_resource,
            put_resource=self.put_resource,
        )
        return SimpleNamespace(
            sql=self, resources=resources, operations=self, subscription=self, hsms=self
        )

    async def document(self, instance: str) -> Any:
        if self.sizes is None:
            raise NotAuthorized("no", status=403)
        own = {**SETTINGS, **(self.settings_of_b if instance == B else {})}
        own["storageSizeInGB"] = self.sizes[instance == B]
        return {"sku": {"tier": own.pop("tier")}, "properties": own}

    async def children(self, path: str) -> Any:
        return self.links if path.startswith(B) else ()

    async def all(self) -> Any:
        return [SimpleNamespace(name="target", private_endpoints=self.endpoints)]

    async def losses(self, _: str, since: str) -> Any:
        return [loss for loss in self.key_losses if loss.at >= since]

    async def inaccessible(self, instance: str) -> list[Database]:
        return [one for one in await self.databases(instance) if one.status == "Inaccessible"]

    async def start_validate(self, instance: str, kid: str) -> None:
        assert (instance, kid) == (B, KID)
        self.asked.append("test")
        if not self.has_key:
            raise AzureError("denied", status=400, service_code="AzureKeyVaultMissingPermissions")

    async def start_reevaluate(self, instance: str) -> None:
        assert instance == B
        self.asked.append("revalidate")
        if not self.accepts_revalidation:
            code = "SecNoConditionsToMakeDBAccessible"
            raise AzureError("the link is broken", status=400, service_code=code)

    async def protector(self, instance: str) -> Protector:
        await self.get(instance)
        return Protector("key", "AzureKeyVault", self.protector_uri, "AA", False)

    async def ask_databases(self, instance: str) -> None:
        await self.get(instance)

    async def keys(self, _: str) -> list[InstanceKey]:
        return [InstanceKey("key", "AzureKeyVault", self.linked, "AA")]

    async def permissions(self, _: str) -> list[Permission]:
        return [Permission(("*",), self.lacks)]

    async def locks(self, _: str) -> Any:
        return self.locked

    async def deny_assignments(self, _: str) -> Any:
        return ()

    def tries_keys(self) -> bool:
        return True

    async def get(self, instance: str) -> Instance:
        if self.is_b_lost and instance == B:
            raise AzureError("no response", transient=True)
        host = f"{instance[-1]}.zone.database.windows.net"
        return Instance(instance, instance[-1], "rg", REGIONS[instance], "Ready", "", host, ())

    async def databases(self, instance: str) -> list[Database]:
        await self.get(instance)
        return self.on_a if instance == A else self.on_b

    async def failover_groups(self, near: list[Instance]) -> list[FailoverGroup]:
        role = "Primary" if near[0].id == self.primary else "Secondary"
        members = (self.primary, B if self.primary == A else A)
        seen = ("id", self.name, "rg", near[0].location, role, self.state, *members)
        return [FailoverGroup(*seen, policy=self.policy)] if self.primary else []

    async def busy(self, _: str) -> tuple[str, ...]:
        return self.working

    async def logged(self, group: str, operations: Any, since: str) -> Any:
        if isinstance(self.log, Exception):
            raise self.log
        if self.logged_as not in operations:
            return []
        return [
            (self.logged_as, resource, at)
            for resource, at in self.log
            if resource.startswith(group) and at >= since
        ]

    async def poll(self, _: Operation) -> OperationStatus | None:
        return self.job

    async def delete_resource(self, resource: str) -> None:
        self.sent.append(resource)
        self.on_b = [one for one in self.on_b if resource != f"{B}/databases/{one.name}"]

    async def put_resource(self, resource: str, body: Any) -> None:
        self.sent.append((resource, body))


def step(azure: Azure, pair: Pair = PAIR, **more: Any) -> Any:
    """Return the context of a step whose run has tested the key, waited and revalidated."""
    tests = {KID: {"first_ms": NOW - 3_600_000, "last_ms": NOW, "count": 1}}
    outputs = {"step": {"key_tests": tests, "revalidated_ms": NOW}}
    values = {"pair": json.loads(json.dumps(pair.to_json()))}
    return context(azure.cloud, **{"values": values, "outputs": outputs, **more})


def send(action: Any, ctx: Any) -> Any:
    """Send one request as the engine does, and return its verification."""
    ctx = replace(ctx, before=asyncio.run(action.before(ctx)))
    asyncio.run(action.start(ctx))
    return asyncio.run(action.verify(ctx))


class Run:
    """Drives steps as the engine does, with a clock that moves only while a step waits."""

    def __init__(self, azure: Azure, pair: Pair = PAIR) -> None:
        self.azure, self.pair, self.now_ms = azure, pair, NOW
        self.outputs: dict[str, Any] = {}
        self.while_waiting: Callable[[], None] = lambda: None
        self.last_code = ""
        self.objects = step(azure).objects

    def finish(self, action: Any) -> None:
        own = self.outputs.setdefault("step", {})
        known: dict[str, Any] = {"outputs": self.outputs, "sends": 0}

        def ask(method: Any) -> Any:
            ctx = step(self.azure, self.pair, now_ms=self.now_ms, last_code=self.last_code, **known)
            return asyncio.run(method(replace(ctx, objects=self.objects)))

        for _ in range(10):
            while isinstance(probed := ask(action.probe), Busy):
                self.now_ms += 5 * MINUTE_MS
                self.while_waiting()
            if not isinstance(probed, Present):
                known |= {"before": ask(action.before), "intent_at_ms": self.now_ms, "sends": 1}
                own |= ask(action.start)
            while (verified := ask(action.verify)).watches:
                self.now_ms += verified.again_ms
                self.while_waiting()
            own |= verified.outputs
            if not verified.more:
                self.outputs[action.spec.name] = self.outputs.pop("step")
                return
        pytest.fail("the step doesn't end")

    def drop(self) -> int:
        """Revalidate and drop; return how many minutes that waited."""
        self.finish(REVALIDATE_COPIES)
        self.finish(DROP_COPIES)
        return (self.now_ms - NOW) // MINUTE_MS


def second(databases: list[Database], **changes: str) -> list[Database]:
    """Change the database that is dropped last."""
    return [databases[0], replace(databases[1], **changes)]


GROUP = {
    "failover_group": {"name": "fog"},
    "members": [
        {"id": one, "role": role, "databases": [{"name": name} for name in NAMES]}
        for one, role in ((A, "Primary"), (B, "Secondary"))
    ],
}
VIEW = {"name": "fog", "role": "Primary", "primary": A, "secondary": B}
INVENTORY = {
    "taken_at": RECORDED,
    "failover_groups": [{**VIEW, "policy": POLICY}, {**VIEW, "role": "Secondary"}],
    "instances": [
        {"id": one, "databases": [database.to_json() for database in databases]}
        for one, databases in ((A, ORIGINALS), (B, COPIES))
    ],
}


def planned(
    azure: Azure,
    inventory: Any = INVENTORY,
    groups: Any = (GROUP,),
    steps: Any = (),
    *,
    values: Any = (),
    child_steps: Any = (),
    **inputs: Any,
) -> Any:
    """Plan after a recovery with one child run, and return the context of the new run."""

    inputs = {"target_hsm": "target", **inputs}

    def past(run: str) -> PastRun:
        children = {} if run == "child" else {"fog": SimpleNamespace(run="child")}
        state: Any = SimpleNamespace(
            steps={
                "switch": SimpleNamespace(children=children, began_ms=None),
                **dict(child_steps),
            },
            first_record={"inputs": {"group": GROUP} if run == "child" else inputs},
            created_ms=NOW - 3_600_000,
        )
        if run == "child":
            return PastRun(state, dict(steps), {})
        return PastRun(state, {}, {"groups": groups}, child_runs=("child",))

    ctx = context(azure.cloud, inventory=inventory, past_run=past)
    values = {"run": "root", "inventory": ctx.inputs["inventory"], **dict(values)}
    planning = replace(ctx, values=values, inputs={})  # a discovery gets no inputs
    return replace(ctx, plan={"reseed": asyncio.run(discover_reseed(planning))})


def missing(ctx: Any) -> list[Any]:
    with patch("drengine.actions.follow_up.compare_instances.added_instances", return_value=[]):
        return [one for one in asyncio.run(group_changes(ctx)) if one.next is not Next.NOTHING]


def roles(primary: str) -> dict[str, StepState]:
    return {"sql.roles": StepState("roles", outputs={"primary": primary})}
