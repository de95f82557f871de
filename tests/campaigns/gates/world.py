"""Stand-ins for actions, and what their requests have changed."""

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

from campaigns.gates.graphs import FACT, SPECS
from campaigns.gates.oracle import Oracle, Place
from drengine.actions.action import (
    Absent,
    Action,
    Present,
    ProbeResult,
    Registry,
    StepContext,
    Undecidable,
    Verified,
)
from drengine.common.errors import StepFailed, UnknownOutcome
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.runbook.types.catalogue import COMMAND, READ_COMMAND, Repeat
from drengine.runbook.types.findings import block, ok


@dataclass
class Work:
    """What a step has to do: one or two requests, of which some are done and verified."""

    parts: int
    done: int = 0
    verified: int = 0


@dataclass
class World:
    """What the stand-ins act on.

    Attributes:
        meanwhile: called during each read, so that people can act at that moment.
        has_faults: whether requests are sometimes refused, or their responses lost.
    """

    random: Random
    oracle: Oracle
    events: Counter[str]
    meanwhile: Callable[[], None]
    has_faults: bool = True
    works: dict[Place, Work] = field(default_factory=dict)

    def work(self, place: Place) -> Work:
        if place not in self.works:
            is_command = self.oracle.step_at(place).action == COMMAND
            self.works[place] = Work(1 if is_command else self.random.choice((1, 1, 1, 2)))
        return self.works[place]

    def registry(self) -> Registry:
        actions = {name: StandIn(spec, self) for name, spec in SPECS.items()}
        return Registry(actions, {}, {FACT: self.read}, {}, {"file": lambda *_: ()})

    async def read(self, _ctx: StepContext) -> str:
        self.meanwhile()
        if self.random.random() < 0.3:  # other steps overtake this one
            await asyncio.sleep(self.random.random() / 10)
        return "unchanged"


@dataclass(frozen=True)
class StandIn(Action):
    world: World

    def _work(self, ctx: StepContext) -> Work:
        return self.world.work((ctx.run, ctx.step))

    async def probe(self, ctx: StepContext) -> ProbeResult:
        await self.world.read(ctx)
        work = self._work(ctx)
        if ctx.is_in_doubt and self.spec.repeat is Repeat.NEVER:
            return Undecidable("only a person can find out")
        if work.done > work.verified or work.done >= work.parts:
            return Present({"value": "found"})
        return Absent()

    async def before(self, ctx: StepContext) -> dict[str, Any]:
        await self.world.read(ctx)
        return {}

    async def start(self, ctx: StepContext) -> Operation | dict[str, Any]:
        world = self.world
        if self.spec.changes or self.spec.name == READ_COMMAND:
            world.oracle.check_request((ctx.run, ctx.step), ctx.now_ms)
        if not self.spec.changes:
            return {}
        chance = world.random.random() if world.has_faults else 1
        if chance < 0.04:
            raise StepFailed("the request was refused")
        if chance < 0.08:
            raise UnknownOutcome("the request was lost")
        self._work(ctx).done += 1
        await world.read(ctx)
        if chance < (0.3 if self.spec.repeat is Repeat.NEVER else 0.12):
            raise UnknownOutcome("the response was lost")
        if self.spec.name != COMMAND and world.random.random() < 0.3:
            return Operation(OperationKind.ARM, "operation", retry_after_ms=1000)
        return {"value": "printed"}

    async def poll(self, ctx: StepContext, operation: Operation) -> OperationStatus:
        del operation
        await self.world.read(ctx)
        is_running = self.world.random.random() < 0.3
        return OperationStatus(OperationState.RUNNING if is_running else OperationState.SUCCEEDED)

    async def verify(self, ctx: StepContext) -> Verified:
        await self.world.read(ctx)
        outputs = {"answer": self.world.random.choice(("yes", "no"))}
        if not self.spec.changes:
            return Verified((), outputs)
        work = self._work(ctx)
        work.verified = work.done
        if not work.done:
            result, verified = "fails", Verified((block("done", "it isn't there"),))
        elif work.done < work.parts:
            result, verified = "has more to send", Verified((), more=True)
        else:
            result, verified = "passes", Verified((ok("done", "it is there"),), outputs)
        if ctx.marked_evidence:
            self.world.events[f"a marked step {result}"] += 1
        return verified

    def manual(self, ctx: StepContext) -> str:
        del ctx
        return "manually"
