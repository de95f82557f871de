"""Callers share a read only if it starts after they have asked."""

import asyncio
from itertools import count

from drengine.azure.shared_read import SharedRead
from drengine.common.errors import AzureError


def numbered_reads(failing=0):
    numbers = count(1)

    async def read():
        number = next(numbers)
        await asyncio.sleep(0)
        if number == failing:
            raise AzureError("unavailable", status=503)
        return number

    return SharedRead(read)


async def ask_together_and_later(shared):
    together = await asyncio.gather(*(shared.get() for _ in range(3)), return_exceptions=True)
    return [*together, await shared.get()]


def test_callers_that_arrive_during_a_read_share_the_next_and_a_later_one_reads_again():
    assert asyncio.run(ask_together_and_later(numbered_reads())) == [1, 2, 2, 3]


def test_a_failure_reaches_all_who_share_the_read_and_nobody_else():
    first, second, third, later = asyncio.run(ask_together_and_later(numbered_reads(failing=2)))
    assert (first, second.status, third.status, later) == (1, 503, 503, 3)


def test_a_cancelled_read_leaves_the_next_caller_to_read():
    async def cancel_first():
        shared = numbered_reads()
        first, second = (asyncio.create_task(shared.get()) for _ in range(2))
        await asyncio.sleep(0)
        first.cancel()
        return await second

    assert asyncio.run(cancel_first()) == 2
