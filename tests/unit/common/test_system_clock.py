"""The machine's clock: what is set in the middle of a run moves nothing but what is told of it."""

import asyncio

import pytest
from support.machine_time import MachineTime

from drengine.common.clock import SystemClock

HOUR_MS = 3_600_000


@pytest.fixture
def machine(monkeypatch):
    machine = MachineTime()
    monkeypatch.setattr("drengine.common.clock.time", machine)
    monkeypatch.setattr("drengine.common.clock._sleep", machine.sleep_async)
    return machine


@pytest.mark.parametrize("by_ms", [HOUR_MS, -24 * HOUR_MS])
def test_a_clock_that_is_set_does_not_move_the_run(machine, by_ms):
    clock = SystemClock()
    before = clock.now_ms()
    assert clock.wall_ms() is None
    machine.boot_epoch_ms += by_ms
    machine.passed_ms += 7
    assert clock.now_ms() == before + 7
    assert clock.wall_ms() == before + 7 + by_ms, "the records show what it was set to"


def test_a_clock_catches_up_while_nothing_is_under_way_and_never_goes_back(machine):
    """A virtual machine that was halted over night, while somebody was waited for."""
    clock = SystemClock()
    before = clock.now_ms()
    machine.boot_epoch_ms += 9 * HOUR_MS
    clock.catch_up()
    assert (clock.now_ms(), clock.wall_ms()) == (before + 9 * HOUR_MS, None)
    machine.boot_epoch_ms -= 9 * HOUR_MS
    clock.catch_up()
    assert clock.now_ms() == before + 9 * HOUR_MS


def test_the_next_process_takes_the_clock_as_it_finds_it(machine):
    machine.boot_epoch_ms += HOUR_MS
    clock = SystemClock()
    assert (clock.now_ms(), clock.wall_ms()) == (machine.boot_epoch_ms, None)


def test_a_sleep_is_as_long_as_it_was_asked_for(machine):
    clock = SystemClock()
    machine.boot_epoch_ms -= HOUR_MS
    asyncio.run(clock.sleep_until(clock.now_ms() + 30))
    assert machine.passed_ms == 30


def test_a_real_sleep_does_not_end_early():
    clock = SystemClock()
    before = clock.now_ms()
    asyncio.run(clock.sleep_until(before + 30))
    assert clock.now_ms() - before > 20
