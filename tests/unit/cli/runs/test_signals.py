"""Signals become requests to stop only while the engine drives."""

import asyncio
import signal

import pytest

from drengine.cli.runs.foreground import StopOnSignals, stop_in_worker

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@pytest.fixture(autouse=True)
def _restore_handlers():
    before = {number: signal.getsignal(number) for number in SIGNALS}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


def after(stop, *numbers):
    """Return whether these signals ask the engine to stop, and whether they cancel it."""

    async def drive():
        stopping, work = asyncio.Event(), asyncio.Future()
        with stop.while_driving(stopping, work):
            for number in numbers:
                signal.raise_signal(number)
            for _ in range(5):  # the loop reads the signals, then the requests
                await asyncio.sleep(0)
        return stopping.is_set(), work.cancelled()

    return asyncio.run(drive())


@pytest.mark.parametrize(
    ("numbers", "expected", "code"),
    [
        ([signal.SIGHUP], (False, False), 130),
        ([signal.SIGINT], (True, False), 130),
        ([signal.SIGINT, signal.SIGINT], (True, True), 130),
        ([signal.SIGTERM, signal.SIGINT], (True, True), 143),
    ],
)
def test_the_first_signal_sets_the_exit_code_and_the_second_ends_at_once(numbers, expected, code):
    stop = StopOnSignals()
    assert (after(stop, *numbers), stop.exit_code) == (expected, code)
    assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL


def test_signals_during_a_workers_sign_in_ask_for_one_clean_stop():
    with stop_in_worker() as stop:
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGINT)
        assert after(stop) == (True, False)
    assert signal.getsignal(signal.SIGINT) is signal.SIG_IGN
