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
    """Read a container or account; at its secondary endpoint if the primary doesn't respond.

    Returns:
        The URL that was used, and the result; None if only an HSM can reach that URL.

    Raises:
        AzureError: the primary's error, if neither can be used.
    """

    async def attempt(place: str) -> tuple[str, T | None]:
        try:
            return place, await _in_time(place, read(place))
        except AzureError as error:
            if await is_shut_out(cloud, place, error, lost_region):
                return place, None
            raise

    try:
        return await attempt(url)
    except AzureError as error:
        if error.transient and not is_secondary(url) and await _may_have_secondary(cloud, url):
            with suppress(AzureError):
                return await attempt(secondary_url(url))
        raise


async def _in_time(url: str, read: Awaitable[T]) -> T:
    try:
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            return await read
    except TimeoutError:
        text = f"{url}: a response took longer than {_TIMEOUT_SECONDS:.0f} s"
        raise AzureError(text, transient=True) from None


async def _may_have_secondary(cloud: Cloud, url: str) -> bool:
    with suppress(AzureError):
        account = await _in_time(url, cloud.subscription.storage_account(account_of(url)))
        if account is not None:
            return survival_of(account, account.location) in (Survival.READ_ONLY, Survival.UNKNOWN)
    return True


async def namesakes(cloud: Cloud, url: str) -> list[str]:
    """Return the containers of the same name in other accounts that respond.

    Only the name shows that a container is meant for an HSM's backups: no other is proposed.
    """

    async def exists(place: str) -> bool:
        with suppress(AzureError):
            await _in_time(place, cloud.storage.list_folders(StorageTarget(place), FOLDER_START))
            return True
        return False

    with suppress(AzureError):
        # The other account is often kept with the first, in whatever subscription that is.
        if own := await _in_time(url, cloud.subscription.storage_account(account_of(url))):
            await _in_time(url, cloud.hsms.locate([], [own.id]))
    try:
        addresses = (await _in_time(url, cloud.subscription.blob_addresses())).entries
    except AzureError:
        return []
    others = [one + urlsplit(url).path for one in addresses if account_of(one) != account_of(url)]
    found = await each(exists, others, at_once=_AT_ONCE)
    return [one for one, does in zip(others, found, strict=True) if does]
