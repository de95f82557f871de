"""List resources in several subscriptions, and record which subscriptions could not be read."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, Generic

from drengine.errors import AzureError
from drengine.model.gather import T, each

WITHOUT_RESOURCES: Final = frozenset(
    {
        # The provider was never registered in the subscription.
        "MissingSubscriptionRegistration",
        "SubscriptionNotRegistered",
        # The offer allows no resources, as with "Access to Azure Active Directory".
        "DisallowedOperation",
        "DisallowedProvider",
    }
)
"""Error codes that prove that a subscription has no resource of the requested type."""


@dataclass(frozen=True, slots=True)
class Listing(Generic[T]):
    """The resources of some subscriptions.

    A subscription that can't have such resources is in neither mapping.

    Attributes:
        by_subscription: the entries of each subscription that returned a list.
        gaps: the error of each subscription whose contents are unknown.
    """

    by_subscription: Mapping[str, Sequence[T]] = field(default_factory=dict)
    gaps: Mapping[str, AzureError] = field(default_factory=dict)

    @property
    def entries(self) -> list[T]:
        """The entries of all subscriptions."""
        return [entry for entries in self.by_subscription.values() for entry in entries]

    def require_all(self) -> list[T]:
        """Return the entries, for a caller that can't work with a part of them.

        Raises:
            AzureError: the error of the first subscription that could not be read.
        """
        for error in self.gaps.values():
            raise error
        return self.entries


async def read_subscriptions(
    subscriptions: Iterable[str], read: Callable[[str], Awaitable[Sequence[T]]]
) -> Listing[T]:
    """Read each subscription. An AzureError isn't raised: it becomes a gap of the listing."""

    async def attempt(subscription: str) -> Sequence[T] | AzureError:
        try:
            return await read(subscription)
        except AzureError as error:
            return error

    subscriptions = list(subscriptions)
    responses = await each(attempt, subscriptions)
    entries, gaps = {}, {}
    for subscription, response in zip(subscriptions, responses, strict=True):
        if not isinstance(response, AzureError):
            entries[subscription] = response
        elif response.service_code not in WITHOUT_RESOURCES:
            gaps[subscription] = response
    return Listing(entries, gaps)
