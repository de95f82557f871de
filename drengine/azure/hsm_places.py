"""Find the subscriptions that hold the HSMs which a session works with.

Listing every subscription for each read would take hundreds of requests, so they are found once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from drengine.azure.tenant import Tenant
from drengine.errors import AzureError
from drengine.model.ids import part_of_id
from drengine.model.listing import Listing
from drengine.model.standby import OF_TAG

_ALL_HSMS_QUERY: Final = """resources
| where type == 'microsoft.keyvault/managedhsms'
| project id, name, subscriptionId
| order by id asc"""
_STANDBYS_QUERY: Final = f"""resources
| where type == 'microsoft.keyvault/managedhsms'
| where isnotempty(tags['{OF_TAG}'])
| project id, subscriptionId, tags
| order by id asc"""


class HsmPlaces:
    """Finds the subscriptions that contain a session's HSMs, and adds them to `Tenant.listed`.

    Listing every subscription for each read would take hundreds of requests, so they are found
    once.

    Parameters:
        names_in: returns the lower-case names of the HSMs in the given subscriptions, including
            deleted HSMs.
    """

    def __init__(
        self, tenant: Tenant, names_in: Callable[[Sequence[str]], Awaitable[Listing[str]]]
    ) -> None:
        self._tenant = tenant
        self._names_in = names_in
        self._pending: Callable[[], Awaitable[object]] | None = None
        self._searching = asyncio.Lock()

    def look_for(
        self, names: Sequence[str], ids: Sequence[str], *, standbys_of: str | None
    ) -> None:
        """Locate these HSMs when HSMs are next listed. If that fails, the next listing tries again.

        Parameters:
            standbys_of: passed to `locate_standbys`; None to locate no standbys.
        """

        async def search() -> None:
            await self.locate(names, ids)
            if standbys_of is not None:
                await self.locate_standbys(standbys_of)

        self._pending = search

    async def locate_standbys(self, source: str) -> None:
        """Add the subscriptions in which Resource Graph finds a standby of the HSM `source`.

        If `source` is empty, the standbys of all HSMs count. Otherwise they are left out, because
        an outage in another team's subscription must not stop the recovery of this HSM.
        """
        rows = await self._search_graph("searching for standby HSMs", _STANDBYS_QUERY)
        await self._add(
            _subscription_of(row)
            for row in rows
            if source.lower() in ("", str((row.get("tags") or {}).get(OF_TAG)).lower())
        )

    async def listed(self) -> Sequence[str]:
        """Finish a pending search, and return the subscriptions in which to list HSMs."""
        async with self._searching:
            if self._pending is not None:
                await self._pending()
                self._pending = None
        return self._tenant.listed

    async def locate(self, names: Sequence[str], ids: Sequence[str]) -> dict[str, str]:
        """Add the subscriptions of the HSMs with these names or resource ids.

        Returns:
            The reason for each subscription that an id or Resource Graph names, but can't be read.

        Raises:
            AzureError: a read failed transiently. Continuing would make an existing HSM look lost.
        """
        unread = await self._add(part_of_id(hsm_id, "subscriptions") for hsm_id in ids)
        unlocated = {name.lower() for name in names} - {
            hsm_id.rpartition("/")[2].lower() for hsm_id in ids
        }
        if not unlocated:
            return unread
        subscriptions, gaps = await self._tenant.everywhere()
        _raise_transient(gaps)
        others = self._not_yet_listed(subscriptions)
        if not others:
            return unread
        unlocated -= set((await self._names_in(self._tenant.listed)).entries)
        if unlocated:
            rows = await self._search_graph("searching for Managed HSMs", _ALL_HSMS_QUERY)
            indexed = {str(row.get("name")).lower(): _subscription_of(row) for row in rows}
            unread |= await self._add(indexed[name] for name in unlocated & indexed.keys())
            unlocated -= indexed.keys()
        if unlocated:  # Resource Graph has no deleted HSMs, and none that were just created
            # Unreadable subscriptions are ignored: `ArmHsms.trace` reports them if it needs them.
            names_by_subscription = (await self._names_in(others)).by_subscription
            self._tenant.widen(
                subscription
                for subscription, hsm_names in names_by_subscription.items()
                if not unlocated.isdisjoint(hsm_names)
            )
        return unread

    async def _add(self, subscriptions: Iterable[str]) -> dict[str, str]:
        """Add the subscriptions that can be read, and return the reason for each of the others.

        Only a transient failure raises: a subscription that was deleted together with the HSM must
        not stop a recovery.
        """
        listing = await self._names_in(self._not_yet_listed(subscriptions))
        _raise_transient(listing.gaps)
        self._tenant.widen(listing.by_subscription)
        return {subscription: error.message for subscription, error in listing.gaps.items()}

    def _not_yet_listed(self, subscriptions: Iterable[str]) -> list[str]:
        listed = {"", *map(str.lower, self._tenant.listed)}
        return sorted({subscription.lower() for subscription in subscriptions} - listed)

    async def _search_graph(self, what: str, query: str) -> list[dict[str, Any]]:
        try:
            return await self._tenant.query(what, query)
        except AzureError:
            return []  # `locate` then lists the subscriptions to find an HSM by its name


def _subscription_of(row: Mapping[str, Any]) -> str:
    return str(row.get("subscriptionId") or "")


def _raise_transient(gaps: Mapping[str, AzureError]) -> None:
    for error in gaps.values():
        if error.transient:
            raise error
