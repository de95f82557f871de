"""All reads of a process share one limit and Azure's budgets."""

import asyncio
from types import SimpleNamespace

import pytest
from support.machine_time import MachineTime

from drengine.azure import rate_limits
from drengine.azure.hsm_data import AzureHsmData
from drengine.azure.rate_limits import BUCKET, PER_SECOND, UNDER_WAY, Budget, Pace
from drengine.common.clock import LabClock
from drengine.common.gather import gather
from drengine.estate.azure_resources import RoleAssignment
from drengine.lab.clock import LabHomeClock as ClockOfLab


@pytest.fixture
def machine(monkeypatch):
    machine = MachineTime()
    without_real_sleep = SimpleNamespace(**{**vars(asyncio), "sleep": machine.sleep_async})
    monkeypatch.setattr(rate_limits, "time", machine)
    monkeypatch.setattr(rate_limits, "asyncio", without_real_sleep)
    return machine


async def test_of_hundreds_of_reads_only_so_many_are_under_way_at_once():
    now, most, shared = 0, 0, Pace()

    async def read() -> None:
        nonlocal now, most
        async with shared.turn("one"):
            now += 1
            most = max(most, now)
            await asyncio.sleep(0)
            now -= 1

    await gather(*(read() for _ in range(300)))
    assert most == UNDER_WAY


def test_who_reads_more_than_the_resource_manager_allows_waits_before_it_refuses():
    budget = Budget(lambda: 0.0)
    waits = [budget.take() for _ in range(BUCKET + 2 * PER_SECOND)]
    assert set(waits[:BUCKET]) == {0.0}
    assert waits[-1] == 2.0


async def test_a_read_that_was_refused_makes_all_others_wait_as_long_as_the_service_asks(
    machine, azure, cloud, new_reply, monkeypatch
):
    monkeypatch.setattr(rate_limits, "LONGEST_PAUSE_SECONDS", 30.0)
    azure.answer(new_reply(429, {"retry-after": "1"}), new_reply(200, body={"value": []}))
    await cloud.sql.instances()
    assert machine.passed_ms == 1_000


async def test_a_pause_holds_for_every_read_of_that_service_and_for_no_other(machine):
    shared = Pace()
    shared.slow_down("one", "", 0.2)
    async with shared.turn("other"):
        assert machine.passed_ms == 0
    async with shared.turn("one"):
        assert machine.passed_ms == 200


async def test_a_pause_for_one_subscription_holds_up_no_read_of_another(machine):
    shared = Pace()
    shared.slow_down("arm", "arm/subscriptions/one", 30.0)
    async with shared.turn("arm", "arm/subscriptions/other"):
        assert machine.passed_ms == 0


async def test_reads_that_wait_for_their_turn_keep_a_pause_that_began_meanwhile(machine):
    shared, left = Pace(), []

    async def refused() -> None:
        async with shared.turn("one"):
            left.append(machine.passed_ms)
            await asyncio.sleep(0)
        shared.slow_down("one", "", 0.2)

    await asyncio.gather(*(refused() for _ in range(rate_limits.UNDER_WAY + 1)))
    assert left[-1] - left[0] == 200


async def test_in_a_lab_whose_time_is_faster_a_pause_is_as_long_as_the_labs_seconds(
    machine, tmp_path, monkeypatch
):
    monkeypatch.setattr("drengine.common.clock.time", machine)
    monkeypatch.setattr("drengine.common.clock._sleep", machine.sleep_async)
    monkeypatch.setattr("drengine.lab.clock.time", machine)
    lab_clock = LabClock(tmp_path / "clock.json")
    ClockOfLab(tmp_path / "clock.json").set(speed=1_000)
    shared = Pace()
    shared.follow(lab_clock)
    shared.slow_down("one", "", 20.0)
    began_ms = lab_clock.now_ms()
    async with shared.turn("one"):
        assert 19_000 <= lab_clock.now_ms() - began_ms <= 22_000
        assert 19 <= machine.passed_ms <= 22


def test_few_lists_of_roles_are_asked_for_at_once(monkeypatch):
    asked, most = 0, 0

    async def roles_at(_self: AzureHsmData, scope: str) -> list[RoleAssignment]:
        nonlocal asked, most
        asked += 1
        most = max(most, asked)
        await asyncio.sleep(0)
        asked -= 1
        return [RoleAssignment(scope, scope, "role", "principal")]

    monkeypatch.setattr(AzureHsmData, "_roles_at", roles_at)
    data = object.__new__(AzureHsmData)
    found = asyncio.run(data.role_assignments(*(f"key-{number}" for number in range(50))))
    assert len(found) == 51
    assert most < 5, "an HSM answers five a second"


async def test_a_reading_that_yields_waits_while_another_loop_has_spent_much_of_the_budget():
    run, beside, is_awaited = Pace(), Pace(), False
    beside.yield_unless(lambda: is_awaited)

    async def read(pace, budget):
        async with pace.turn("arm", budget):
            return budget

    for _ in range(BUCKET):
        await read(run, "busy subscription")
    waiting = asyncio.create_task(read(beside, "busy subscription"))

    assert await read(beside, "idle subscription")
    await asyncio.sleep(0)
    assert not waiting.done()
    is_awaited = True
    assert await waiting
