"""Lookups of single HSMs for fake clouds that only have lists of them."""

from contextlib import suppress
from typing import Any

from drengine.common.errors import AzureError
from drengine.common.gather import Listing
from drengine.estate.azure_resources import HsmTrace, find_named


class ListedHsms:
    """Adds `find`, `listing` and `trace` to a fake port with `all`, and passes on everything else.

    The fake's own `trace`, if it has one, is asked about an HSM that its lists lack. If it has no
    list of deleted HSMs, such an HSM is purged.
    """

    def __init__(self, fake: Any) -> None:
        vars(self)["_fake"] = fake

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fake, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._fake, name, value)

    async def find(self, name: str) -> Any:
        return find_named(await self._fake.all(), name)

    async def listing(self) -> Listing[Any]:
        return Listing({"s": list(await self._fake.all())})

    async def trace(self, name: str, resource_id: str = "", region: str = "") -> HsmTrace:
        if live := await self.find(name):
            return HsmTrace(live=live)
        if not hasattr(self._fake, "deleted"):
            return HsmTrace(is_name_available=True)
        if deleted := find_named(await self._fake.deleted(), name):
            return HsmTrace(deleted=deleted)
        if not (resource_id and region):
            with suppress(AzureError):
                if (await self._fake.check_name(name)).available:
                    return HsmTrace(is_name_available=True)
        return await self._fake.trace(name, resource_id, region)


def with_lookups(cloud: Any) -> Any:
    """Return a fake cloud, after wrapping its `hsms` if they have a list but no `find`."""
    hsms = getattr(cloud, "hsms", None)
    if hasattr(hsms, "all") and not hasattr(hsms, "find"):
        cloud.hsms = ListedHsms(hsms)
    return cloud
