"""Ask whether an HSM responds at an address."""

from __future__ import annotations

import asyncio
from typing import Final

from drengine.azure.ports import Cloud
from drengine.errors import AzureError

TIMEOUT_SECONDS: Final = 30.0
"""How long an HSM or a container may take to respond."""


async def responds(cloud: Cloud, uri: str) -> bool:
    """Return whether an HSM responds at all; a refusal counts as a response."""
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await cloud.hsm(uri).ask()
    except AzureError as error:
        return bool(error.status) and not error.transient
    except TimeoutError:
        return False
    return True
