"""Sort requests into kinds of read: requests that differ only in names are of one kind."""

import json
import re
from dataclasses import dataclass
from functools import cached_property
from urllib.parse import parse_qs, unquote, urlsplit

MANAGER = "management.azure.com"
GRAPH = "Microsoft.ResourceGraph/resources"

CONSUMER_QUERY = "query consumers"
CONSUMER_TYPES = (
    "microsoft.compute/diskencryptionsets",
    "microsoft.sql/managedinstances",
    "microsoft.sql/servers",
    "microsoft.storage/storageaccounts",
)

_READS_BY_POST = re.compile(r"/(check\w+|resources|wrapkey|unwrapkey|sign|verify)$", re.IGNORECASE)
_COLLECTION = re.compile(
    r"/subscriptions/[^/]+(/resourceGroups/[^/]+)?/providers/(?P<type>[^/]+/[^/]+)", re.IGNORECASE
)
_NEVER_FILTERED = ("microsoft.authorization/", "microsoft.insights/")
"""Resource Manager refuses these lists to a caller without the permission."""

_QUERIED_TYPE = re.compile(r"'(microsoft\.\w+/[\w/]+)'", re.IGNORECASE)
_WORDS_OF_HSM = frozenset(
    {"keys", "deletedkeys", "versions", "rotationpolicy", "wrapkey", "unwrapkey", "sign", "verify"}
    | {"backup", "restore", "prerestore", "pending", "settings", "securitydomain", "download"}
    | {"roleassignments", "roledefinitions"}
)


@dataclass(frozen=True)
class Request:
    """One request of a command."""

    method: str
    url: str
    body: str = ""

    @cached_property
    def host(self) -> str:
        return urlsplit(self.url).hostname or ""

    @cached_property
    def path(self) -> str:
        return unquote(urlsplit(self.url).path).rstrip("/")

    @property
    def is_read(self) -> bool:
        return self.method in ("GET", "HEAD") or bool(
            self.method == "POST" and _READS_BY_POST.search(self.path)
        )

    @property
    def is_query(self) -> bool:
        return self.path.endswith(GRAPH)

    @property
    def subscription(self) -> str:
        """The subscription that is addressed; empty for the tenant, an HSM or a container."""
        return subscription_of(self.path) if self.host == MANAGER else ""

    @property
    def listed_types(self) -> tuple[str, ...]:
        """The resource types of a list that Azure filters by permission; empty for other reads."""
        if self.is_query:
            named = _QUERIED_TYPE.findall(json.loads(self.body)["query"].lower())
            return tuple(sorted(set(named))) or CONSUMER_TYPES
        collection = _COLLECTION.fullmatch(self.path)
        if self.method != "GET" or self.host != MANAGER or collection is None:
            return ()
        resource_type = collection["type"].lower()
        return () if resource_type.startswith(_NEVER_FILTERED) else (resource_type,)

    @cached_property
    def kind(self) -> str:
        """What is read, without names: `Microsoft.Sql/managedInstances/*/keys`."""
        if self.is_query and self.listed_types == CONSUMER_TYPES:
            return CONSUMER_QUERY
        if self.is_query:
            return f"query {', '.join(name.partition('/')[2] for name in self.listed_types)}"
        if self.host == MANAGER:
            return _without_names(self.path)
        if ".managedhsm." in self.host:
            parts = self.path.lower().split("/")
            return "HSM /" + "/".join(part for part in parts if part in _WORDS_OF_HSM)
        return f"storage {self._describe_blob_read()}"

    def _describe_blob_read(self) -> str:
        container, _, blob = self.path.lstrip("/").partition("/")
        if not container:
            return "containers"
        place = "kit" if "kit" in container else "backups"
        if blob:
            return f"{place} blob"
        return f"{place} {parse_qs(urlsplit(self.url).query).get('comp', ['properties'])[0]}"


def subscription_of(resource_id: str) -> str:
    """Return the subscription of an id or a path; empty if it has none."""
    parts = resource_id.lower().split("/")
    return parts[2] if parts[1:2] == ["subscriptions"] and parts[2:] else ""


def _without_names(path: str) -> str:
    _, has_provider, rest = path.rpartition("/providers/")
    parts = rest.strip("/").split("/")
    namespace = [parts.pop(0)] if has_provider else []
    types = ["*" if position % 2 else part for position, part in enumerate(parts)]
    return "/".join([*namespace, *types])
