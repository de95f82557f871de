"""Find an HSM by its name, without taking a filtered list as proof that it is gone."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import TypeVar

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.errors import AzureError, NotAuthorized
from drengine.model.cloud import find_named
from drengine.model.gather import gather
from drengine.model.hsm_presence import HsmTrace
from drengine.model.ids import is_same_id

T = TypeVar("T")


async def find_listed_hsm(ctx: StepContext, name: str) -> HsmTrace:
    """Return what the lists show of an HSM. During a deletion or an undelete, both may have it.

    Raises:
        AzureError: a list failed for another reason than a missing permission.
    """
    all_live, all_deleted = await gather(
        _unless_refused(ctx.cloud.hsms.all()), _unless_refused(ctx.cloud.hsms.deleted())
    )
    live, deleted = find_named(all_live, name), find_named(all_deleted, name)
    if live is None and deleted is None:
        return HsmTrace(why_unknown="no list that you can read shows it")
    return HsmTrace(live=live, deleted=deleted)


async def find_hsm(
    ctx: StepContext, name: str, resource_id: str = "", region: str = ""
) -> HsmTrace:
    """Return whether an HSM exists, is soft-deleted or is gone, or why that is not known.

    The lists come first: other facts share them, and they usually settle it.

    Parameters:
        resource_id, region: where it was last seen, if that is known.

    Raises:
        AzureError: as for `find_listed_hsm`.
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
    """Do as `find_hsm`, with the place that the inventory records if it is of that HSM."""
    recorded = inventory_if_any(ctx).get("hsm") or {}
    if str(recorded.get("name")).lower() != name.lower():
        return await find_hsm(ctx, name)
    resource_id, region = str(recorded.get("id") or ""), str(recorded.get("location") or "")
    signed = ctx.signed.signed_id(name)
    if signed and not is_same_id(signed, resource_id):  # a 404 elsewhere would prove nothing
        return await find_hsm(ctx, name, signed)
    return await find_hsm(ctx, name, resource_id, region)


async def _unless_refused(listing: Awaitable[Sequence[T]]) -> Sequence[T]:
    """Return a list. One that is refused shows as little as one that is filtered."""
    try:
        return await listing
    except NotAuthorized as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise  # the sign-in has failed
        return ()
