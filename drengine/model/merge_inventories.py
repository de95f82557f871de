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


def _by_id(entry: ResourceEntry) -> str:
    return str(entry.get("id")).lower()


def _by_properties(entry: ExtensionEntry) -> bytes:
    return encode(entry.get("properties"))


_LISTS: Final[Mapping[_MergedList, Callable[[Any], object]]] = {
    "locks": _by_properties,
    "diagnostic_settings": _by_properties,
    "azure_roles": _by_properties,
    "standbys": _by_id,
    "failover_groups": _by_id,
    "consumers": _by_id,
}
"""Each list that is merged, with what identifies an entry."""


def with_earlier(inventory: Inventory, earlier: Inventory) -> Inventory:
    """Return the inventory with the protection that only the earlier one records."""
    merged = dict(inventory)
    earlier = _with_log_region(earlier, inventory["hsm"].get("location"))
    for name, key in _LISTS.items():
        own = inventory.get(name) or []
        known = {key(one) for one in own}
        if more := [one for one in earlier.get(name) or () if key(one) not in known]:
            merged[name] = [*own, *more]
    for member in ("hsm_settings", "is_locked_above", "retention_known"):
        if earlier.get(member):
            merged[member] = earlier[member]
    regions = inventory["hsm"].get("regions") or earlier["hsm"].get("regions") or []
    old = {_by_id(one): one for one in earlier.get("instances") or ()}
    instances = [_instance(one, old.get(_by_id(one))) for one in inventory.get("instances") or ()]
    hsm: HsmEntry = {**inventory["hsm"], "regions": regions}
    return {**cast("Inventory", merged), "hsm": hsm, "instances": instances}


def _with_log_region(earlier: Inventory, later_region: object) -> Inventory:
    """Mark the diagnostic settings of an HSM in another region, which their destinations share."""
    region, settings = earlier["hsm"].get("location"), earlier.get("diagnostic_settings")
    if not region or region == later_region or not settings:
        return earlier
    marked: list[ExtensionEntry] = [{"location": region, **setting} for setting in settings]
    return {**earlier, "diagnostic_settings": marked}


def with_given(own: Inventory, given: Inventory, *, is_before_loss: bool) -> Inventory:
    """Return a recovery's inventory with what another one adds. Nothing is taken away.

    Only one from before the loss can show what the recovery's could not read.
    """
    merged = dict(with_earlier(with_earlier(own, given), own))
    if not is_before_loss:
        # A standby built since then replaces a recorded one, and must not count as recorded itself.
        members = {
            name: value if value is None or name == "standbys" else merged[name]
            for name, value in own.items()
        }
        return cast("Inventory", members)
    if any(one.get("unread") for one in own.get("endpoints") or ()):
        read = {_by_id(one): one for one in given.get("endpoints") or ()}
        merged["endpoints"] = [
            read.get(_by_id(one), one) if one.get("unread") else one for one in own["endpoints"]
        ]
    added = {name: value for name, value in given.items() if merged.get(name) is None}
    return cast("Inventory", merged | added)


def _instance(now: InstanceEntry, before: InstanceEntry | None) -> InstanceEntry:
    if before is None:
        return now
    rotates = now["protector"].get("auto_rotation") or before["protector"].get("auto_rotation")
    return {
        **now,
        "tags": {**(before.get("tags") or {}), **(now.get("tags") or {})},
        "protector": {**now["protector"], "auto_rotation": bool(rotates)},
        "databases": _databases(now["databases"], before["databases"]),
    }


def _databases(
    now: Sequence[DatabaseEntry], before: Sequence[DatabaseEntry]
) -> list[DatabaseEntry]:
    """Return the databases with their earlier retention, which a run only ever lengthens."""
    old = {str(one["name"]).lower(): one for one in before}
    found: list[DatabaseEntry] = []
    for one in now:
        was = old.get(str(one["name"]).lower()) or {}
        tags = {**(was.get("tags") or {}), **(one.get("tags") or {})}
        found.append(
            {**one, "tags": tags, "retention": was.get("retention") or one.get("retention")}
        )
    return found
