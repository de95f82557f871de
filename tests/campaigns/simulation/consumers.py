"""Disks, an account and a SQL server follow to another HSM, whatever dies or gets lost meanwhile."""

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from campaigns.simulation.fate import Fate
from campaigns.simulation.hsms import SUFFIX, SimHsm
from campaigns.simulation.repeats import unlooked
from campaigns.simulation.scene import plan, planned_consumers, source_keys, source_roles
from campaigns.simulation.sql import key_row
from campaigns.simulation.trace import Request
from campaigns.simulation.world import Simulation, Story
from drengine.common.errors import AzureError
from drengine.common.ids import child_id
from drengine.engine.state.operations import Operation, OperationKind
from drengine.engine.state.run import RunStatus
from drengine.estate.azure_resources import Consumer, Database, InstanceKey, NewHsm, Protector
from drengine.estate.consumers.key_users import KeyUsers

if TYPE_CHECKING:
    from campaigns.simulation.cloud import SimCloud

POINTS = 200
TAKES_MS = 10_000


class SimConsumers:
    """The consumers, each with its key and the time from which on the new one is seen."""

    def __init__(self, cloud: SimCloud) -> None:
        self._cloud = cloud
        self.found = {one["id"]: one for one in planned_consumers()["switched"]}
        self.moved: dict[str, tuple[int, str]] = {}
        self.rows = [key_row(self.found["/srv"]["key_uri"])]
        self.linked: dict[str, int] = {}
        self.refuses = ""
        self.run = cloud.root

    async def subscriptions(self) -> list[str]:
        return await self._cloud.subscriptions()

    async def using(self, host: str, subscriptions: tuple[str, ...], *_: object) -> KeyUsers:
        return await self._cloud.using(host, subscriptions)

    async def read(self, consumer: Consumer) -> Consumer:
        await self._cloud.read("consumers.read")
        seen_ms, kid = self.moved.get(consumer.id, (0, ""))
        is_seen = kid and self._cloud.now() >= seen_ms
        return replace(consumer, key_uri=kid if is_seen else self.found[consumer.id]["key_uri"])

    async def start_repoint(self, consumer: Consumer, kid: str) -> Operation:
        def effect(request: Request) -> Operation:
            if consumer.name == self.refuses:
                raise AzureError("it needs the old key", status=400, service_code="BadRequest")
            request.seen_ms = self._cloud.now() + TAKES_MS
            self.moved.setdefault(consumer.id, (request.seen_ms, kid))
            return self._cloud.job(request, TAKES_MS, OperationKind.ARM)

        return await self._sent("repoint", "switch", consumer.name, effect)

    async def keys(self, _: str) -> list[InstanceKey]:
        await self._cloud.read("consumers.keys")
        now = self._cloud.now()
        return [row for row in self.rows if self.linked.get(row.name, 0) <= now]

    async def protector(self, server: str) -> Protector:
        await self._cloud.read("consumers.protector")
        return Protector("", "AzureKeyVault", self.found[server]["key_uri"], "", auto_rotation=True)

    async def put_key(self, _: str, key_name: str, kid: str) -> Operation:
        def effect(request: Request) -> Operation:
            if key_name not in self.linked:
                self.linked[key_name] = self._cloud.seen_from(request)
                self.rows.append(replace(key_row(kid), name=key_name))
            return self._cloud.job(request, TAKES_MS, OperationKind.ARM)

        return await self._sent("link-server", "link-keys", "srv", effect)

    async def put_protector(self, server: str, key_name: str) -> Operation:
        def effect(request: Request) -> Operation:
            (row,) = [one for one in self.rows if one.name == key_name]
            request.seen_ms = self._cloud.now() + TAKES_MS
            self.moved.setdefault(server, (request.seen_ms, row.uri))
            return self._cloud.job(request, TAKES_MS, OperationKind.ARM)

        return await self._sent("repoint", "switch", "srv", effect)

    async def start_auto_rotation(self, server: str, key_name: str) -> Operation:
        return await self.put_protector(server, key_name)

    async def databases(self, _: str) -> list[Database]:
        await self._cloud.read("consumers.databases")
        return [Database("shop", "Online")]

    async def _sent(self, name: str, step: str, consumer: str, effect: Any) -> Operation:
        child = child_id(child_id(self.run, "consumers"), consumer)
        return await self._cloud.change(name, effect, (child, step))  # type: ignore[return-value]


def repoint(seed: int) -> Story:
    """Simulate one switch of all consumers, with crashes and troubles by its seed."""
    fate = replace(Fate.of(seed, POINTS).calm(), sql=False, only_lasting=False)
    simulation = Simulation(plan(keys=fate.keys, runbook="consumers-repoint"), fate)
    cloud = simulation.cloud
    cloud.consumers = SimConsumers(cloud)  # type: ignore[assignment]
    cloud.consumers.refuses = "acc" if seed % 2 else ""
    new = NewHsm("rg", "target", "northeurope", "t", (), True, 90)
    living = SimHsm(new, 0, 0, active_ms=0, keys=list(source_keys(fate.keys)), roles=source_roles())
    cloud.hsms_by_name["target"] = living
    return simulation.until_over(seed, "")


def wrong_in(story: Story) -> list[str]:
    """Return what is wrong at the end; empty is good."""
    return [f"seed {story.seed}: {problem}" for problem in _problems(story)]


def _problems(story: Story) -> Iterator[str]:
    cloud, users = story.cloud, story.cloud.consumers
    yield from story.watch.problems
    yield from unlooked(story.trace)
    if story.state.status is not RunStatus.FINISHED:
        yield f"the run is {story.state.status}"
    wanted = {one for one in users.found if one.strip("/") != users.refuses}
    if {*users.moved} != wanted:
        yield f"switched are {sorted(users.moved)}"
    if any(f"//target.{SUFFIX}/" not in kid for _, kid in users.moved.values()):
        yield "one uses another HSM"
    if {"create", "restore", "delete", "upload"} & {*cloud.ledger}:
        yield f"what took effect is {cloud.ledger}"
