"""Read a backup container that is private or has lost its region, and find a writable one."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, TypeVar
from urllib.parse import urlsplit

from drengine.actions.lookup.storage import is_shut_out
from drengine.azure.ports import Cloud
from drengine.errors import AzureError
from drengine.model.backup_folders import FOLDER_START, account_of, is_secondary, secondary_url
from drengine.model.cloud import StorageTarget
from drengine.model.gather import each
from drengine.model.storage_survival import Survival, survival_of

T = TypeVar("T")

_TIMEOUT_SECONDS: Final = 30.0
_AT_ONCE: Final = 64


async def read_either_endpoint(
    cloud: Cloud, url: str, read: Callable[[str], Awaitable[T]], lost_region: str = ""
) -> tuple[str, T | None]:
    """Read a container or account, at its secondary endpoint if the primary doesn't respond.

    Returns:
        The URL that was used, and the result. The result is None if only an HSM can reach the URL.

    Raises:
        AzureError: the primary's error, if neither endpoint can be used.
    """

    async def read_at(endpoint_url: str) -> tuple[str, T | None]:
        try:
            return endpoint_url, await _with_timeout(endpoint_url, read(endpoint_url))
        except AzureError as error:
            if await is_shut_out(cloud, endpoint_url, error, lost_region):
                return endpoint_url, None
            raise

    try:
        return await read_at(url)
    except AzureError as error:
        if error.transient and not is_secondary(url) and await _may_have_secondary(cloud, url):
            with suppress(AzureError):
                return await read_at(secondary_url(url))
        raise


async def _with_timeout(url: str, read: Awaitable[T]) -> T:
    """Return the result of a read, or raise a transient `AzureError` if it takes too long."""
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            return await read
    except TimeoutError:
        text = f"{url}: a response took longer than {_TIMEOUT_SECONDS:.0f} s"
        raise AzureError(text, transient=True) from None


async def _may_have_secondary(cloud: Cloud, url: str) -> bool:
    """Return whether an account may have a readable secondary endpoint; true if unknown."""
    with suppress(AzureError):
        account = await _with_timeout(url, cloud.subscription.storage_account(account_of(url)))
        if account is not None:
            return survival_of(account, account.location) in (Survival.READ_ONLY, Survival.UNKNOWN)
    return True


async def namesakes(cloud: Cloud, url: str) -> list[str]:
    """Return the containers of the same name in other accounts that respond.

    Only the name shows that a container is meant for an HSM's backups: no other is proposed.
    """

    async def exists(container_url: str) -> bool:
        with suppress(AzureError):
            await _with_timeout(
                container_url,
                cloud.storage.list_folders(StorageTarget(container_url), FOLDER_START),
            )
            return True
        return False

    with suppress(AzureError):
        # The other account is often kept with the first, in whatever subscription that is.
        if own_account := await _with_timeout(
            url, cloud.subscription.storage_account(account_of(url))
        ):
            await _with_timeout(url, cloud.hsms.locate([], [own_account.id]))
    try:
        addresses = (await _with_timeout(url, cloud.subscription.blob_addresses())).entries
    except AzureError:
        return []
    candidates = [
        address + urlsplit(url).path
        for address in addresses
        if account_of(address) != account_of(url)
    ]
    checks = await each(exists, candidates, at_once=_AT_ONCE)
    return [
        container for container, does_exist in zip(candidates, checks, strict=True) if does_exist
    ]
