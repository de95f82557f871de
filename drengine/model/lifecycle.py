"""The lifecycle management rules of a storage account, as far as they make blobs unreadable.

Source: "Optimize costs by automatically managing the data lifecycle" in Azure's documentation.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class LifecycleRule:
    """An enabled rule that deletes or archives the current versions of block blobs.

    Attributes:
        deletes: whether it deletes the blobs.
        archives: whether it moves the blobs to the archive tier.
        days: the age from which it applies; the earlier age if it both archives and deletes.
        prefixes: each is the start of `CONTAINER/BLOB`; without any, it covers the account.
        needs_tags: whether it applies only to blobs with certain index tags.
    """

    name: str
    deletes: bool
    archives: bool
    days: float
    prefixes: tuple[str, ...] = ()
    needs_tags: bool = False

    def folders_in(self, container: str) -> list[str]:
        """Return the prefixes of the blob names that the rule covers in a container.

        An empty prefix covers all blobs. Azure compares case-sensitively, and a rule for `dr`
        without a slash also covers a container `dr-kit`.
        """
        root = f"{container}/"
        if any(root.startswith(prefix) for prefix in self.prefixes or ("",)):
            return [""]
        return [prefix.removeprefix(root) for prefix in self.prefixes if prefix.startswith(root)]


def expiring_rules(policy: Mapping[str, Any]) -> list[LifecycleRule]:
    """Return the rules of a management policy after which a block blob can't be read.

    The cool and cold tiers stay readable. Actions on snapshots and previous versions leave the
    current version alone.
    """
    properties = policy.get("properties") or {}
    policy_document = properties.get("policy") or {}
    rules = []
    for rule in policy_document.get("rules") or ():
        definition = rule.get("definition") or {}
        filters = definition.get("filters") or {}
        actions = (definition.get("actions") or {}).get("baseBlob") or {}
        delete = actions.get("delete")
        archive = actions.get("tierToArchive")
        blob_types = [str(kind).lower() for kind in filters.get("blobTypes") or ("blockBlob",)]
        if rule.get("enabled") is False or "blockblob" not in blob_types:
            continue
        if delete or archive:
            rules.append(
                LifecycleRule(
                    str(rule.get("name", "")),
                    deletes=bool(delete),
                    archives=bool(archive),
                    days=min(_days_until_action(action) for action in (delete, archive) if action),
                    prefixes=tuple(filters.get("prefixMatch") or ()),
                    needs_tags=bool(filters.get("blobIndexMatch")),
                )
            )
    return rules


def _days_until_action(conditions: Mapping[str, Any]) -> float:
    """Return the age that satisfies all conditions of an action."""
    return max((days for days in conditions.values() if isinstance(days, int | float)), default=0)
