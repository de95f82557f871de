"""Make a key in a Key Vault of a lab, as somebody else would while a run is under way."""

import asyncio
from pathlib import Path

from azure.keyvault.administration._internal import http_challenge_cache

from drengine.azure.auth import open_session
from drengine.azure.cloud import AzureCloud
from drengine.lab import commands


def create_key(lab: Path, vault: str, key: str) -> None:
    """Create an RSA key in a vault of the lab at `lab`."""

    async def create() -> None:
        async with AzureCloud(
            open_session("environment", True, environ=commands.env(lab))
        ) as cloud:
            found = next(one for one in await cloud.vaults.all() if one.name == vault)
            await cloud.vaults.create_key(found, key, "RSA", 2048, {}, expires=None)

    # the SDK keeps challenges per host, with the tenant of the last lab
    http_challenge_cache.clear()
    asyncio.run(create())
    http_challenge_cache.clear()
