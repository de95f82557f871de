"""Find out which regions respond, while the search still waits for its lists.

A lost region may leave a list without a response, and afterwards each read of its resources. If
both waits run at the same time, the later reads of that region fail at once.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from drengine.azure.ports import Cloud
from drengine.azure.read_timeouts import Silence
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.common.read_limit import ReadLimit
from drengine.estate.consumers.kinds import (
    LISTED,
    MANAGED_INSTANCE,
)

_BEGIN_SECONDS: Final = 3.0
"""A healthy search of a small tenant has ended by then, and Resource Graph has responded."""

_TRY_SECONDS: Final = (10.0, 15.0)
"""With these, it ends just before a list that hangs does."""

_TYPES: Final = (MANAGED_INSTANCE, *LISTED)


@asynccontextmanager
async def scouting(cloud: Cloud, silence: Silence | None) -> AsyncIterator[None]:
    """If the block takes long, read some resources of each region, only for `silence` to learn."""

    async def read(resource_id: str) -> None:
        with suppress(AzureError):
            await cloud.resources.get(resource_id)

    async def scout() -> None:
        await asyncio.sleep(_BEGIN_SECONDS)
        with ReadLimit(try_seconds=_TRY_SECONDS).applying():
            await each(read, silence.list_samples(_TYPES) if silence else ())

    task = asyncio.create_task(scout())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])
