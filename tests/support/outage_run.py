"""A run whose one change is for one outage, with people who approve while no process runs."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from drengine.driver.loop import drive
from drengine.engine.run_state import read_state
from drengine.engine.state.records import RecordType, Signal
from drengine.engine.state.run import StepStatus
from drengine.estate.access.occurrence import DueRepair, IntactLinks
from drengine.runbook.types.catalogue import ApprovalScope, Irreversible
from support.two_step_run import RUN, SPEC, Change, TwoStepRun

FOR_ONE_OUTAGE = replace(
    SPEC, approval_scope=ApprovalScope.ONE_OUTAGE, irreversible=Irreversible("it loses data")
)

_ITERATIONS = 100
"""In so many iterations of the event loop, the driver does all that is due."""


@dataclass(frozen=True)
class Repair(Change):
    """A change that may list repairs and consumers to which it gives access."""

    due: list[DueRepair] = field(default_factory=list)
    grantees: tuple[str, ...] = ()
    while_reading: list = field(default_factory=list)

    async def list_due_repairs(self, ctx):
        del ctx
        for happen in self.while_reading:
            happen()
        return self.due

    def list_grantees(self, ctx):
        del ctx
        return self.grantees

    async def before(self, ctx):
        await super().before(ctx)
        return {"causes": {repair.cause: {} for repair in self.due[:1]}}


@dataclass
class OutageRun(TwoStepRun):
    """The run, with what the watchers and the kit know."""

    change: Repair = field(default_factory=lambda: Repair(FOR_ONE_OUTAGE))
    intact: IntactLinks = field(default_factory=IntactLinks)
    revocations: list = field(default_factory=list)
    others: dict[str, Change] = field(default_factory=dict)

    def add_action(self, action: Change) -> None:
        self.others[action.spec.name] = action
        self.specs[action.spec.name] = action.spec

    def world(self):
        world = super().world()
        return replace(
            world,
            registry=replace(world.registry, actions={**world.registry.actions, **self.others}),
            read_intact_links=lambda: self.intact,
            read_later_revocations=lambda: self.revocations,
        )

    def wait(self, minutes: int) -> None:
        self.clock.at_ms += minutes * 60_000

    def keep_waiting(self, *events: Callable[[], object], **settings) -> None:
        """Let one process wait through some events, and stop it. It runs after each of them."""
        world = replace(
            self.world(), waits_for_people=True, inbox_ms=0, may_have_slept=lambda: True
        )
        if not self.store.exists(RUN):
            self.drive()

        async def play() -> None:
            stop = asyncio.Event()
            driving = asyncio.create_task(drive(replace(world, **settings), RUN, stop))
            for event in (int, *events):
                event()
                for _ in range(_ITERATIONS):
                    await asyncio.sleep(0)
            stop.set()
            await driving

        asyncio.run(play())

    def approve(self, name: str = "ada", step: str = "ask", run: str = RUN) -> None:
        """Send an approval of the open request. No process reads it yet."""
        if not self.store.exists(RUN):
            self.drive()
        gate = read_state(self.store, run).steps[step].gate
        body = {"step": step, "request_seq": gate.seq, "digest": gate.digest}
        signal_id = f"{name}-{step}-{gate.seq}"
        self.store.put_signal(
            Signal(signal_id, run, "approve", f"approver:{name}", body, self.clock.at_ms)
        )

    def asking(self) -> dict[str, list[str]]:
        """Return each gate of the root run that asks now, with those who have approved it."""
        steps = read_state(self.store, RUN).steps.values()
        return {
            step.id: [actor.partition(":")[2] for actor in step.gate.approvers]
            for step in steps
            if step.status is StepStatus.AWAITING_APPROVAL
        }

    def voids(self) -> list:
        records = self.store.read(RUN)
        return [record.body for record in records if record.type is RecordType.GATE_VOIDED]
