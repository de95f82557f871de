"""Find resources in all subscriptions that the signed-in principal can read."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final
from urllib.parse import quote

from drengine.azure.arm import ArmDocuments
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.gather import Listing, read_subscriptions
from drengine.estate.api_versions import GRAPH_API, RESOURCES_API, ROLES_API
from drengine.estate.azure_permissions import find_missing_actions
from drengine.estate.azure_resources import Permission

_GRAPH: Final = "/providers/Microsoft.ResourceGraph/resources"
_PAGE_ROWS: Final = 1000
_TOO_LARGE: Final = "ResponsePayloadTooLarge"
"""Resource Graph refuses a page of more than 16 MB, and asks for fewer rows."""
_FORBIDDEN: Final = 403

ALL_SUBSCRIPTIONS: Final = "/subscriptions"
"""The key under which a failure to list the subscriptions is reported in `gaps`."""


class Tenant:
    """The subscriptions of the tenant, and those in which this session lists HSMs.

    Attributes:
        own: the session's subscription.
        listed: the session's subscription, then the others that contain one of its HSMs.
    """

    def __init__(self, documents: ArmDocuments, own: str, others: Sequence[str] = ()) -> None:
        self._documents = documents
        self.own = own
        self.listed: tuple[str, ...] = (own,)
        self.add_subscriptions(others)

    def add_subscriptions(self, subscriptions: Iterable[str]) -> None:
        """Add subscriptions to `listed`."""
        requested = {subscription.lower() for subscription in subscriptions}
        listed = {subscription.lower() for subscription in self.listed}
        self.listed = (*self.listed, *sorted(requested - listed - {""}))

    async def subscriptions(self) -> list[str]:
        """Return the ids of all readable subscriptions."""
        what = "listing the subscriptions"
        docs = await self._documents.list_all(what, "/subscriptions", RESOURCES_API)
        existing = (doc for doc in docs if doc.get("state") != "Deleted")
        return sorted(str(doc["subscriptionId"]) for doc in existing if doc.get("subscriptionId"))

    async def everywhere(self) -> tuple[list[str], dict[str, AzureError]]:
        """Return the ids of all visible subscriptions, `listed` first, and a dict of errors.

        The dict is normally empty. If the subscriptions can't be listed, the result is only
        `listed`, and the dict has the error under the key `ALL_SUBSCRIPTIONS`.
        """
        try:
            visible = await self.subscriptions()
        except AzureError as error:
            return list(self.listed), {ALL_SUBSCRIPTIONS: error}
        listed = {subscription.lower() for subscription in self.listed}
        others = [subscription for subscription in visible if subscription.lower() not in listed]
        return [*self.listed, *others], {}

    async def read[T](
        self,
        subscriptions: Iterable[str],
        what: str,
        kind: str,
        version: str,
        parse: Callable[[dict[str, Any]], T],
        *,
        odata_filter: str = "",
    ) -> Listing[T]:
        """List one resource type in each subscription, and convert each entry with `parse`.

        A subscription that can't be read raises nothing: its error is in the listing's `gaps`.
        Azure omits what the caller may not read. Before you conclude that something is absent, ask
        `find_incomplete_lists`.

        Parameters:
            what: text for messages, such as "listing the storage accounts".
            kind: the resource type, such as `Microsoft.Storage/storageAccounts`.
        """

        async def read(subscription: str) -> list[T]:
            return await self._documents.collect(
                f"{what} of the subscription {subscription}",
                f"/subscriptions/{subscription}/providers/{kind}",
                version,
                parse,
                odata_filter=odata_filter,
            )

        return await read_subscriptions(subscriptions, read)

    async def search[T](
        self,
        what: str,
        kind: str,
        version: str,
        parse: Callable[[dict[str, Any]], T],
        *,
        odata_filter: str = "",
        everywhere: bool = False,
    ) -> Listing[T]:
        """List one resource type in the `listed` subscriptions or, with `everywhere`, in all.

        A failed read raises nothing: its error is in the listing's `gaps`.
        """
        gaps: dict[str, AzureError] = {}
        if everywhere:
            subscriptions, gaps = await self.everywhere()
        else:
            subscriptions = list(self.listed)
        listing = await self.read(
            subscriptions, what, kind, version, parse, odata_filter=odata_filter
        )
        return Listing(listing.by_subscription, {**gaps, **listing.gaps})

    async def find_incomplete_lists(
        self, subscriptions: Iterable[str], kinds: Sequence[str]
    ) -> dict[str, dict[str, AzureError]]:
        """Return the lists from which Azure may silently omit resources, for lack of permission.

        The permissions are read each time, because an activated role expires during a run.

        Returns:
            Subscription id -> resource type -> error, for each type in `kinds` that the caller may
                not read on the whole subscription. If the permissions can't be read, every type has
                that error.
        """
        permissions = await read_subscriptions(
            subscriptions, lambda subscription: self.permissions(f"/subscriptions/{subscription}")
        )
        filtered = {
            subscription: dict.fromkeys(kinds, error)
            for subscription, error in permissions.gaps.items()
        }
        for subscription, allowed in permissions.by_subscription.items():
            if unreadable_kinds := [
                kind for kind in kinds if find_missing_actions(allowed, [f"{kind}/read"])
            ]:
                filtered[subscription] = dict.fromkeys(
                    unreadable_kinds, _filter_error(subscription, unreadable_kinds)
                )
        return filtered

    async def permissions(self, scope: str, *, on_data: bool = False) -> Sequence[Permission]:
        """Return what the caller's role assignments allow on the whole of a scope."""
        what = f"reading this principal's permissions on {scope}"
        path = f"{quote(scope)}/providers/Microsoft.Authorization/permissions"
        parse = _parse_data_permission if on_data else parse_permission
        return await self._documents.collect(what, path, ROLES_API, parse)

    async def query(self, what: str, query: str) -> list[dict[str, Any]]:
        """Return all rows of a Resource Graph query over the tenant. They can be minutes old."""
        rows: list[dict[str, Any]] = []
        options: dict[str, Any] = {"$top": _PAGE_ROWS, "resultFormat": "objectArray"}
        while True:
            question = {"query": query, "options": options}
            try:
                page = await self._documents.ask(what, _GRAPH, GRAPH_API, question)
            except AzureError as error:
                is_too_large = _TOO_LARGE in (error.service_code, *error.inner_codes)
                if not is_too_large or options["$top"] == 1:
                    raise
                options = {**options, "$top": max(1, options["$top"] // 4)}
                continue
            rows += page.get("data") or ()
            token = page.get("$skipToken")
            if not token:
                return rows
            options = {**options, "$skipToken": token}


def _filter_error(subscription: str, kinds: Sequence[str]) -> NotAuthorized:
    """Return the error for a subscription on which the caller may not read these resource types."""
    actions = ", ".join(f"{kind}/read" for kind in kinds)
    error = NotAuthorized(
        f"the subscription {subscription} can be read only in part: {actions} is missing on it",
        hint="Azure lists only what you may read. The role Reader on the subscription shows all.",
        status=_FORBIDDEN,
    )
    error.inner_codes = ("AuthorizationFailed",)  # what a read of such a resource would get
    return error


def parse_permission(doc: Mapping[str, Any]) -> Permission:
    """Parse one permission block of a role or deny assignment."""
    return Permission(
        actions=tuple(str(action) for action in doc.get("actions") or ()),
        not_actions=tuple(str(action) for action in doc.get("notActions") or ()),
    )


def _parse_data_permission(doc: Mapping[str, Any]) -> Permission:
    return Permission(tuple(doc.get("dataActions") or ()), tuple(doc.get("notDataActions") or ()))
