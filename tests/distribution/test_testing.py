"""The test kit for actions of other packages finds what a crash breaks."""

from dataclasses import dataclass, field
from itertools import count
from typing import Any

import pytest

from drengine.api import (
    Absent,
    Action,
    ActionSpec,
    Finding,
    Kept,
    Parameter,
    Present,
    ProbeResult,
    Repeat,
    StepContext,
    Verified,
    block,
    ok,
)
from drengine.testing import play_crashes

pytestmark = pytest.mark.expensive

ROOM = ActionSpec(
    "room.book", "Book a room", (Parameter("room", "its name"),), repeat=Repeat.FINDABLE
)


@dataclass(frozen=True)
class Book(Action):
    """Book a room; what is wrong with it is the test's choice."""

    booked: list[str] = field(default_factory=list)
    is_blind: bool = False
    keeps: bool = False

    async def probe(self, ctx: StepContext) -> ProbeResult:
        there = ctx.values["room"] in self.booked and not self.is_blind
        return Present() if there else Absent()

    async def start(self, ctx: StepContext) -> dict[str, Any]:
        self.booked.append(ctx.values["room"])
        return {}

    async def verify(self, ctx: StepContext) -> Verified:
        del ctx
        return Verified((ok("booked", "it is booked"),))

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        del ctx
        return None

    async def undo(self, ctx: StepContext) -> dict[str, Any]:
        if not self.keeps:
            self.booked.remove(ctx.values["room"])
        return {}

    async def verify_undone(self, ctx: StepContext) -> tuple[Finding, ...]:
        is_there = ctx.values["room"] in self.booked
        return ((block if is_there else ok)("booked", "it is booked, or not"),)

    def manual(self, ctx: StepContext) -> str:
        return f"book {ctx.values['room']}"


def play(action: Book):
    rooms = (f"room-{number}" for number in count())
    return play_crashes(action, lambda: {"room": next(rooms)})


def test_a_sound_action_survives_every_crash_and_its_rollback():
    played = play(Book(ROOM))
    assert played.crashes > 20
    assert played.decided_by_people == 0


def test_an_action_that_does_not_see_its_own_effect_is_found():
    with pytest.raises(
        AssertionError, match=r"doing room\.book, crash at .*: it took effect 2 times"
    ):
        play(Book(ROOM, is_blind=True))


def test_a_rollback_that_leaves_the_effect_is_found():
    with pytest.raises(AssertionError, match=r"undoing room\.book, crash at .*: undo refused"):
        play(Book(ROOM, keeps=True))
