"""Somebody else who works in the subscription of a trial."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from campaigns.faults.host import Host
from campaigns.faults.rehearsal import COPY
from drengine.azure.auth import open_session
from drengine.azure.cloud import AzureCloud
from drengine.engine.state.operations import Operation, OperationState
from drengine.estate.azure_resources import HsmResource, NewHsm
from drengine.lab import commands


class Stranger:
    """Does with HSMs what a person does with `az`, and waits for the end of it."""

    def __init__(self, host: Host) -> None:
        self._session = open_session("environment", True, environ=commands.env(host.lab))
        self._status, self._lab = host.stage.status, host.lab
        self._group = f"{self._status['resource_group']}-rehearsal"

    def _do(self, act: Callable[[AzureCloud], Coroutine[Any, Any, Any]]) -> Any:
        async def signed_in() -> Any:
            async with AzureCloud(self._session) as cloud, asyncio.timeout(30):
                return await act(cloud)

        commands.set_clock(self._lab, speed=600)
        try:
            return asyncio.run(signed_in())
        finally:
            commands.set_clock(self._lab, speed=1)

    def deletes(self) -> None:
        """Delete the copy."""
        self._do(self._delete)

    def purges(self) -> None:
        """Purge the copy, which is deleted."""
        self._do(self._purge)

    def replaces(self, tags: dict[str, str] | None = None) -> HsmResource:
        """Purge what has the copy's name, if anything, and create another HSM of that name."""

        async def replace(cloud: AzureCloud) -> HsmResource:
            if (old := await cloud.hsms.get(self._group, COPY)) is not None:
                await self._delete(cloud)
                await self._purge(cloud)
            new = NewHsm(
                resource_group=self._group,
                name=COPY,
                location="northeurope",
                tenant=self._status["tenant"],
                admins=(self._status["object_id"],),
                purge_protection=False,
                soft_delete_days=7,
                tags=tags or (dict(old.tags) if old else {}),
            )
            await _ended(cloud, await cloud.hsms.create_hsm(new))
            made = await cloud.hsms.get(self._group, COPY)
            assert made is not None
            return made

        made: HsmResource = self._do(replace)
        return made

    async def _delete(self, cloud: AzureCloud) -> None:
        await _ended(cloud, await cloud.hsms.start_delete(self._group, COPY))

    async def _purge(self, cloud: AzureCloud) -> None:
        await _ended(cloud, await cloud.hsms.start_purge("northeurope", COPY))


async def _ended(cloud: AzureCloud, operation: Operation) -> None:
    while (await cloud.operations.poll(operation)).state is OperationState.RUNNING:
        await asyncio.sleep(0.02)
