"""A request to stop reaches the engine from any thread."""

import asyncio

import pytest

from drengine.runs.drive.drive import Stop


async def request_from_a_thread(stop):
    await asyncio.to_thread(stop.request)
    await asyncio.sleep(0)  # if the thread is quick, `to_thread` returns before the loop has a turn


async def test_the_first_request_asks_to_stop_and_the_second_cancels():
    stop, stopping, work = Stop(), asyncio.Event(), asyncio.Future()
    with stop.while_driving(stopping, work):
        assert not stopping.is_set()
        await request_from_a_thread(stop)
        assert (stopping.is_set(), work.cancelled()) == (True, False)
        await request_from_a_thread(stop)
        assert work.cancelled()


@pytest.mark.parametrize(("requests", "is_cancelled"), [(1, False), (2, True)])
async def test_requests_during_the_sign_in_are_not_lost(requests, is_cancelled):
    stop, stopping, work = Stop(), asyncio.Event(), asyncio.Future()
    for _ in range(requests):
        stop.request()
    with stop.while_driving(stopping, work):
        assert (stopping.is_set(), work.cancelled()) == (True, is_cancelled)


def test_a_request_after_the_loop_has_closed_is_only_remembered():
    stop, stopping = Stop(), asyncio.Event()

    async def drive():
        with stop.while_driving(stopping, asyncio.Future()):
            pass

    asyncio.run(drive())
    stop.request()
    assert (stop.is_requested, stopping.is_set()) == (True, False)
