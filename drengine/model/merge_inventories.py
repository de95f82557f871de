"""Add to an inventory what an earlier one had, if the estate was never protected in between.

An inventory taken between two losses records the estate without what the first loss took away.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal, cast

from drengine.model.canonical import encode
from drengine.model.inventory import (
    DatabaseEntry,
    ExtensionEntry,
    HsmEntry,
    InstanceEntry,
    Inventory,
    ResourceEntry,
)

_MergedList = Literal[
    "locks", "diagnostic_settings", "azure_roles", "standbys", "failover_groups", "consumers"
]


def _id_key(entry: ResourceEntry) -> str:
    return str(entry.get("id")).lower()


def _properties_key(entry: ExtensionEntry) -> bytes:
    return encode(entry.get("properties"))


_MERGED_LISTS: Final[Mapping[_MergedList, Callable[[Any], object]]] = {
    "locks": _properties_key,
    "diagnostic_settings": _properties_key,
    "azure_roles": _properties_key,
    "standbys": _id_key,
    "failover_groups": _id_key,
    "consumers": _id_key,
}
"""Each list that is merged, with what identifies an entry."""


def with_earlier(inventory: Inventory, earlier: Inventory) -> Inventory:
    """Return the inventory with the protection that only the earlier one records."""
    merged = dict(inventory)
    earlier = _with_log_region(earlier, inventory["hsm"].get("location"))
    for name, key_of in _MERGED_LISTS.items():
        entries = inventory.get(name) or []
        present_keys = {key_of(entry) for entry in entries}
        only_earlier = [
            entry for entry in earlier.get(name) or () if key_of(entry) not in present_keys
        ]
        if only_earlier:
            merged[name] = [*entries, *only_earlier]
    for member in ("hsm_settings", "is_locked_above", "retention_known"):
        if earlier.get(member):
            merged[member] = earlier[member]
    regions = inventory["hsm"].get("regions") or earlier["hsm"].get("regions") or []
    earlier_instances = {_id_key(instance): instance for instance in earlier.get("instances") or ()}
    instances = [
        _merge_instance(instance, earlier_instances.get(_id_key(instance)))
        for instance in inventory.get("instances") or ()
    ]
    hsm: HsmEntry = {**inventory["hsm"], "regions": regions}
    return {**cast("Inventory", merged), "hsm": hsm, "instances": instances}


def _with_log_region(earlier: Inventory, later_region: object) -> Inventory:
    """Add the earlier HSM's region to its diagnostic settings, if the later HSM is elsewhere.

    The regional destinations of these settings are in that region, too.
    """
    region = earlier["hsm"].get("location")
    settings = earlier.get("diagnostic_settings")
    if not region or region == later_region or not settings:
        return earlier
    marked: list[ExtensionEntry] = [{"location": region, **setting} for setting in settings]
    return {**earlier, "diagnostic_settings": marked}


def with_given(own: Inventory, supplied: Inventory, *, is_before_loss: bool) -> Inventory:
    """Return a recovery's own inventory with what a supplied one adds. Nothing is removed.

    Parameters:
        is_before_loss: whether the supplied inventory was taken before the loss. Only then can it
            fill in what the recovery's inventory could not read.
    """
    merged = dict(with_earlier(with_earlier(own, supplied), own))
    if not is_before_loss:
        # A standby built since then replaces a recorded one, and must not count as recorded itself.
        members = {
            name: value if value is None or name == "standbys" else merged[name]
            for name, value in own.items()
        }
        return cast("Inventory", members)
    if any(endpoint.get("unread") for endpoint in own.get("endpoints") or ()):
        replacements = {_id_key(endpoint): endpoint for endpoint in supplied.get("endpoints") or ()}
        merged["endpoints"] = [
            replacements.get(_id_key(endpoint), endpoint) if endpoint.get("unread") else endpoint
            for endpoint in own["endpoints"]
        ]
    added = {name: value for name, value in supplied.items() if merged.get(name) is None}
    return cast("Inventory", merged | added)


def _merge_instance(later: InstanceEntry, earlier: InstanceEntry | None) -> InstanceEntry:
    """Return an instance with its earlier tags, auto-rotation and retention added."""
    if earlier is None:
        return later
    rotates = later["protector"].get("auto_rotation") or earlier["protector"].get("auto_rotation")
    return {
        **later,
        "tags": {**(earlier.get("tags") or {}), **(later.get("tags") or {})},
        "protector": {**later["protector"], "auto_rotation": bool(rotates)},
        "databases": _merge_databases(later["databases"], earlier["databases"]),
    }


def _merge_databases(
    later: Sequence[DatabaseEntry], earlier: Sequence[DatabaseEntry]
) -> list[DatabaseEntry]:
    """Return the databases with their earlier tags and retention.

    The earlier retention wins, because a run only ever lengthens a retention.
    """
    earlier_by_name = {str(database["name"]).lower(): database for database in earlier}
    merged: list[DatabaseEntry] = []
    for database in later:
        previous = earlier_by_name.get(str(database["name"]).lower()) or {}
        tags = {**(previous.get("tags") or {}), **(database.get("tags") or {})}
        retention = previous.get("retention") or database.get("retention")
        merged.append({**database, "tags": tags, "retention": retention})
    return merged
