"""Calls that block: nobody waits for them longer than they want to."""

import asyncio
import threading

import pytest

from drengine.azure.blocking_calls import run_in_loop


async def in_thread(function, *arguments, seconds=None):
    async with asyncio.timeout(seconds):
        return await asyncio.get_running_loop().run_in_executor(None, function, *arguments)


def test_a_command_ends_while_a_name_server_is_still_silent():
    responds, has_responded = threading.Event(), threading.Event()

    def look_up():
        responds.wait(60)
        has_responded.set()

    with pytest.raises(TimeoutError):
        run_in_loop(in_thread(look_up, seconds=0.01))
    assert not has_responded.is_set()
    responds.set()


def test_what_a_thread_finds_or_raises_arrives():
    assert run_in_loop(in_thread(int, "7")) == 7
    with pytest.raises(ValueError, match="seven"):
        run_in_loop(in_thread(int, "seven"))
