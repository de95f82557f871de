"""Facts that are checked together share their reads, and not the errors of others."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from drengine.actions.lookup.cached_reads import CachedReads
from drengine.common.errors import AzureError
from drengine.common.gather import gather


class Hsms:
    """Lists the HSMs slowly, and refuses at once to list the deleted ones."""

    def __init__(self) -> None:
        self.reads = 0
        self.asked = asyncio.Event()

    async def all(self) -> list[str]:
        self.reads += 1
        self.asked.set()
        for _ in range(9):
            await asyncio.sleep(0)
        return ["contoso--hsm"]

    async def deleted(self) -> list[str]:
        await self.asked.wait()
        raise AzureError("listing the soft-deleted HSMs: forbidden")


def moment_of(hsms: Hsms) -> CachedReads:
    ports = dict.fromkeys(("identity", "rows", "operations", "subscription", "sql", "storage"))
    return CachedReads(SimpleNamespace(**ports, hsms=hsms))  # type: ignore[arg-type]


def test_a_read_that_others_wait_for_outlives_the_fact_that_failed():
    async def look() -> tuple[Any, int]:
        moment = moment_of(hsms := Hsms())

        async def refused() -> str:
            with pytest.raises(AzureError, match="forbidden") as found:
                await gather(moment.hsms.all(), moment.hsms.deleted())
            return found.value.message

        _, found, again = await gather(refused(), moment.hsms.all(), moment.hsms.all())
        assert found is again
        return found, hsms.reads

    assert asyncio.run(look()) == (["contoso--hsm"], 2)


def test_hsms_are_listed_again_once_a_standby_was_located():
    hsms = SimpleNamespace(locate=AsyncMock())
    hsms.all = AsyncMock(side_effect=[["main"], ["main", "standby"]])

    async def look() -> list[Any]:
        moment = moment_of(hsms)
        before = await moment.hsms.all()
        await moment.hsms.locate((), standbys_of="main")
        return [before, await moment.hsms.all()]

    assert asyncio.run(look()) == [["main"], ["main", "standby"]]


def test_a_step_that_is_tried_again_asks_again_for_what_failed():
    async def look() -> int:
        moment, asked = moment_of(hsms := Hsms()), []

        async def deleted() -> str:
            asked.append("deleted")
            raise AzureError("listing the soft-deleted HSMs: no connection")

        hsms.deleted = deleted  # type: ignore[method-assign, assignment]
        for _ in range(2):
            with pytest.raises(AzureError):
                await moment.for_parallel_step().hsms.deleted()
        await moment.for_parallel_step().hsms.all()
        await moment.for_parallel_step().hsms.all()
        assert hsms.reads == 1
        return len(asked)

    assert asyncio.run(look()) == 2


def test_a_reader_that_is_cancelled_ends():
    async def look() -> None:
        reading = asyncio.ensure_future(moment_of(Hsms()).hsms.all())
        await asyncio.sleep(0)
        reading.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading

    asyncio.run(look())


class Sql:
    """Notes which instances were asked for their keys."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def keys(self, instance: str) -> list[str]:
        self.asked.append(instance)
        return []

    async def put_key(self, instance: str, name: str) -> None:
        del instance, name


def test_after_a_link_only_the_keys_of_its_instance_are_read_again():
    async def look() -> list[str]:
        ports = dict.fromkeys(("identity", "rows", "operations", "subscription", "hsms", "storage"))
        moment: Any = CachedReads(SimpleNamespace(**ports, sql=(sql := Sql())))  # type: ignore[arg-type]
        await gather(moment.sql.keys("one"), moment.sql.keys("two"))
        await moment.sql.put_key("one", "key")
        after = moment.after_change(("keys",), moment.changed_resources)
        await gather(after.sql.keys("one"), after.sql.keys("two"))
        return sql.asked

    assert asyncio.run(look()) == ["one", "two", "one"]
