import json
import os
import time
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.machine_time import MachineTime

from drengine.common.clock import LabClock as EngineClock
from drengine.lab.clock import ClockSetting, LabHomeClock


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> MachineTime:
    machine = MachineTime()
    monkeypatch.setattr("drengine.common.clock.time", machine)
    # The lab stamps its file with the real time: a reader recognizes a change by that.
    lab_time = SimpleNamespace(time=machine.time, time_ns=time.time_ns)
    monkeypatch.setattr("drengine.lab.clock.time", lab_time)
    return machine


def test_virtual_time_is_a_line_through_the_written_point() -> None:
    setting = ClockSetting(wall_ms=1_000, virtual_ms=50_000, speed=600.0)
    assert setting.virtual(1_000) == 50_000
    assert setting.virtual(2_000) == 650_000


def test_a_new_clock_shows_wall_time(clock: LabHomeClock, machine: MachineTime) -> None:
    assert clock.now_ms() == machine.boot_epoch_ms
    assert clock.speed == 1.0


def test_changing_the_speed_does_not_jump(clock: LabHomeClock, machine: MachineTime) -> None:
    machine.passed_ms += 1_000
    before = clock.now_ms()
    clock.set(speed=1000.0)
    assert clock.now_ms() == before
    assert clock.speed == 1000.0
    machine.passed_ms += 1_000
    clock.set(speed=1.0)
    assert clock.now_ms() == before + 1_000_000


def test_time_can_be_set_and_advanced(clock: LabHomeClock) -> None:
    clock.set(now_ms=1_000_000)
    clock.set(advance_ms=5_000)
    assert clock.now_ms() == 1_005_000


def test_another_reader_of_the_file_sees_a_change(tmp_path: Path, clock: LabHomeClock) -> None:
    other = LabHomeClock(tmp_path / "clock.json")
    clock.set(now_ms=123_000_000)
    assert other.now_ms() == 123_000_000
    assert set(json.loads((tmp_path / "clock.json").read_text())) == {
        "wall_ms",
        "virtual_ms",
        "speed",
    }


def test_a_wait_is_shorter_the_faster_time_runs(clock: LabHomeClock) -> None:
    clock.set(speed=100.0)
    assert clock.wall_delay(clock.now_ms() + 100_000) == 1.0
    assert clock.wall_delay(clock.now_ms() - 1) == 0.0


def test_time_never_runs_backwards(clock: LabHomeClock) -> None:
    with pytest.raises(ValueError, match="negative"):
        clock.set(speed=-1)
    assert clock.speed == 1.0


def test_a_clock_that_stands_still_moves_by_steps_only(
    clock: LabHomeClock, machine: MachineTime
) -> None:
    clock.set(speed=0)
    before = clock.now_ms()
    machine.passed_ms += 1_000
    assert clock.wall_delay(before + 1) > 60
    assert clock.wall_delay(before) == 0.0
    clock.set(advance_ms=500)
    assert clock.now_ms() == before + 500


def test_the_engine_sees_two_settings_of_one_moment(tmp_path: Path) -> None:
    file = tmp_path / "clock.json"
    lab, engine = LabHomeClock(file), EngineClock(file)
    engine.now_ms()
    before = file.stat().st_mtime_ns
    lab.set(advance_ms=3_600_000)
    os.utime(file, ns=(before, before))
    assert engine.now_ms() == lab.now_ms()


def test_the_engines_clock_never_goes_back_when_time_is_slowed_down(
    tmp_path: Path, machine: MachineTime
) -> None:
    """The point from which a new speed counts is older than the file that says so."""
    file = tmp_path / "clock.json"
    lab, engine = LabHomeClock(file), EngineClock(file)
    lab.set(speed=900.0)
    slower = ClockSetting(machine.boot_epoch_ms, lab.now_ms(), 60.0)
    machine.passed_ms += 1_000
    before = engine.now_ms()
    (tmp_path / "new").write_text(json.dumps(asdict(slower)))
    (tmp_path / "new").replace(file)
    assert engine.now_ms() == before
    machine.passed_ms += 15_000
    assert engine.now_ms() == before + 60_000


@pytest.mark.parametrize(("now_ms", "stop_ms"), [(7_000, 7_500), (7_500, 7_500), (7_501, 8_500)])
def test_a_clock_that_skips_waits_stops_at_the_next_half_second(
    clock: LabHomeClock, now_ms: int, stop_ms: int
) -> None:
    clock.set(now_ms=now_ms)
    clock.skip_waits()
    assert clock.now_ms() == stop_ms


@pytest.mark.parametrize(("now_ms", "stop_ms"), [(7_000, 7_001), (7_999, 7_999)])
def test_a_running_clock_never_stops_on_a_whole_second_unless_it_is_told_to(
    clock: LabHomeClock, now_ms: int, stop_ms: int
) -> None:
    clock.set(now_ms=now_ms)
    clock.set(speed=0)
    assert clock.now_ms() == stop_ms
    clock.set(speed=0, now_ms=9_000)
    clock.set(speed=0, advance_ms=1_000)
    assert clock.now_ms() == 10_000


@pytest.mark.parametrize(
    ("speed", "real_ms", "may_have_slept"),
    [(1, 3000, True), (1, 200, False), (0, 3000, False), (600, 3000, False)],
)
def test_a_moved_clock_is_a_suspension_only_if_the_process_stood_still_in_real_time(
    tmp_path: Path,
    clock: LabHomeClock,
    machine: MachineTime,
    speed: int,
    real_ms: int,
    may_have_slept: bool,
) -> None:
    clock.set(speed=speed)
    engine_clock = EngineClock(tmp_path / "clock.json")
    engine_clock.now_ms()
    assert not engine_clock.may_have_slept()
    machine.passed_ms += real_ms
    clock.set(advance_ms=21_000_000)
    engine_clock.now_ms()
    assert engine_clock.may_have_slept() is may_have_slept
