"""Play one walk, and collect what the lab contradicts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from campaigns.estates.incidents.terminals import Machines, Room
from campaigns.walks.azure import Azure
from campaigns.walks.judge import Fault, judge_ending, judge_look
from campaigns.walks.on_call import Operator
from campaigns.walks.route import FINISHED, INTERRUPTED, Event, Route


@dataclass
class Walk:
    """A walk that has begun. `transcript.txt` in its folder has every screen."""

    azure: Azure
    room: Room
    operator: Operator

    def step(self, event: Event) -> list[Fault]:
        """Let an event happen, and judge the look after it."""
        self.room.note(f"EVENT {event}")
        faults = []
        if event.kind in (INTERRUPTED, FINISHED):
            ending = self.operator.recover(event.target, stops_at_gate=event.kind == INTERRUPTED)
            if not event.target:  # with a named store, other outages are elsewhere
                faults += judge_ending(ending, self.azure.read_state(), self.operator.team)
        elif refusal := self.azure.cause(event):
            self.room.note(f"It didn't happen: {refusal}")
        self.azure.wait(event.minutes)
        for fault in faults:
            self.room.note(f"FAULT {fault}")
        return faults + self.look()

    def look(self) -> list[Fault]:
        state = self.azure.read_state()
        self.room.note(f"LAB {state.describe()}")
        faults = judge_look(self.operator.look(), state, self.operator.team)
        for fault in faults:
            self.room.note(f"FAULT {fault}")
        return faults


@contextmanager
def begin(route: Route, folder: Path, machines: Machines) -> Iterator[Walk]:
    """Build a route's estate in an empty folder."""
    with ExitStack() as stack:
        azure = Azure(route, folder / "lab", stack)
        room = Room(machines, azure.clock, folder)
        stack.callback(room.close)
        operator = Operator(azure, room, folder, stack)
        azure.wait(minutes=12)
        if "kit" in route.traits:
            operator.create_kit()
        yield Walk(azure, room, operator)


def play(route: Route, folder: Path, machines: Machines) -> Iterator[str]:
    """Yield each fault of a walk, with the number of the event after which it was seen."""
    with begin(route, folder, machines) as walk:
        for number, event in enumerate(route.events, 1):
            yield from (f"after event {number} ({event}): {fault}" for fault in walk.step(event))
