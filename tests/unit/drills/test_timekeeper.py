"""A turn moves the clock by the engine's processor time, and then to the next event."""

from types import SimpleNamespace

import pytest

from drengine.drills.timekeeper import Timekeeper
from drengine.drills.turns import IdleReport
from drengine.engine.state.run import RunStatus, StepStatus

START_MS = 1_000_000


class NotingClock:
    def __init__(self):
        self.moves_ms = []

    def now_ms(self):
        return self.moves_ms[-1] if self.moves_ms else START_MS

    def set_speed(self, _speed):
        pass

    def move(self, until_ms):
        self.moves_ms.append(until_ms)


class Approver:
    """Answers a gate when the clock has reached `due_ms`."""

    is_ceremony_running = False

    def __init__(self, clock, due_ms):
        self._clock = clock
        self.pending = {("run", "gate"): due_ms} if due_ms else {}
        self.answers = 0

    def answer(self, _view):
        self.answers += sum(due_ms <= self._clock.now_ms() for due_ms in self.pending.values())


def moves_in_turn(status, wait, answer_due_ms=None):
    """Return the times to which one turn moves the clock, in milliseconds since its start."""
    step = SimpleNamespace(id="gate", status=status)
    state = SimpleNamespace(
        status=RunStatus.RUNNING, steps={"gate": step}, first_record={"actions": {}}
    )
    view = SimpleNamespace(states={"run": state}, inbox=[])
    clock = NotingClock()
    engine = SimpleNamespace(wait=wait, resume=lambda: None)
    Timekeeper(clock, engine).take_turn(view, Approver(clock, answer_due_ms))
    return [at_ms - START_MS for at_ms in clock.moves_ms]


@pytest.mark.parametrize(("cpu_ms", "expected_ms"), [(30, 200), (250, 250)])
def test_without_people_the_clock_moves_once(cpu_ms, expected_ms):
    wait = IdleReport(START_MS + 200, cpu_ms)

    assert moves_in_turn(StepStatus.SENDING, wait) == [expected_ms]


def test_the_clock_moves_on_to_an_answer_that_is_not_due_yet():
    moves_ms = moves_in_turn(StepStatus.AWAITING_APPROVAL, IdleReport(None, 30), START_MS + 500)

    assert moves_ms == [30, 500]


def test_no_more_time_passes_after_an_answer():
    wait = IdleReport(START_MS + 200, 30)

    assert moves_in_turn(StepStatus.AWAITING_APPROVAL, wait, START_MS + 20) == [30]
