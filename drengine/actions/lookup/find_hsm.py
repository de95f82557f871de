"""Find out whether an HSM exists, and whether it responds.

Azure filters its lists by permission, so an HSM that they lack may still exist.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final, TypeVar

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.azure.ports import Cloud
from drengine.errors import AzureError, NotAuthorized
from drengine.model.cloud import HsmTrace, find_named
from drengine.model.gather import gather
from drengine.model.ids import is_same_id

T = TypeVar("T")

TIMEOUT_SECONDS: Final = 30.0
"""How long an HSM or a container may take to respond."""


async def find_listed_hsm(ctx: StepContext, name: str) -> HsmTrace:
    """Look up an HSM in the lists of existing and of soft-deleted HSMs.

    During a deletion or an undelete, both lists may have it. If neither has it, the result has
    `why_unknown`: Azure filters the lists by permission, so the HSM may still exist.

    Raises:
        AzureError: a list failed for another reason than a missing permission.
    """
    all_live, all_deleted = await gather(
        _list_or_empty(ctx.cloud.hsms.all()), _list_or_empty(ctx.cloud.hsms.deleted())
    )
    live, deleted = find_named(all_live, name), find_named(all_deleted, name)
    if live is None and deleted is None:
        return HsmTrace(why_unknown="no list that you can read shows it")
    return HsmTrace(live=live, deleted=deleted)


async def find_hsm(
    ctx: StepContext, name: str, resource_id: str = "", region: str = ""
) -> HsmTrace:
    """Return whether an HSM exists, is soft-deleted or is gone, or why that is not known.

    The lists are read first: other facts share them, and they are usually enough.

    Parameters:
        resource_id, region: where it was last seen, if that is known.

    Raises:
        AzureError: a list of HSMs failed for another reason than a missing permission.
    """
    listed = await find_listed_hsm(ctx, name)
    if not listed.why_unknown:
        return listed
    if not (resource_id and region):  # a direct read is better evidence than the name check
        with suppress(AzureError):
            if (await ctx.cloud.hsms.check_name(name)).available:
                return HsmTrace(is_name_available=True)
    return await ctx.cloud.hsms.trace(name, resource_id, region)


async def find_recorded_hsm(ctx: StepContext, name: str) -> HsmTrace:
    """Return whether an HSM exists, is soft-deleted or is gone, or why that is not known.

    If the inventory is that HSM's, its recorded id and region allow a direct read. An id that the
    kit's owners have signed takes precedence over the inventory's.
    """
    recorded = inventory_if_any(ctx).get("hsm") or {}
    if str(recorded.get("name")).lower() != name.lower():
        return await find_hsm(ctx, name)
    resource_id = str(recorded.get("id") or "")
    region = str(recorded.get("location") or "")
    signed_id = ctx.signed.signed_id(name)
    if signed_id and not is_same_id(signed_id, resource_id):
        # A 404 for another id than the signed one would prove nothing.
        return await find_hsm(ctx, name, signed_id)
    return await find_hsm(ctx, name, resource_id, region)


async def _list_or_empty(listing: Awaitable[Sequence[T]]) -> Sequence[T]:
    """Await a list; return an empty one after a 403, which shows as little as a filtered list."""
    try:
        return await listing
    except NotAuthorized as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise  # the sign-in has failed
        return ()


async def responds(cloud: Cloud, uri: str) -> bool:
    """Return whether the HSM at `uri` responds to a request to list a key.

    A refusal such as a 403 counts as a response. A timeout or a transient error does not.
    """
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await cloud.hsm(uri).ask()
    except AzureError as error:
        return bool(error.status) and not error.transient
    except TimeoutError:
        return False
    return True
