"""Read an inventory, against which a recovery is proved."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, cast

from drengine.actions.action import Objects, StepContext
from drengine.errors import InputError, InputFileError
from drengine.model.canonical import JsonObject, decode, encode, sha256_hex
from drengine.model.cloud import KeyVersion, find_named
from drengine.model.ids import region_key
from drengine.model.inventory import Inventory
from drengine.model.times import instant_ms, typed_ms, utc_text

WHERE_IT_IS_LOST: Final = (
    "If the HSM is already lost, look for an earlier inventory: with its backups, in evidence"
    " bundles (artifacts/keys/inventory.before.json), in backups of drengine's home and in the"
    " folder of --copy-to; 'grep -rl drengine/inventory/v1 FOLDER' finds it. Without one,"
    " mhsm-full-recovery still works, with fewer checks"
)
"""What to do if an inventory can no longer be taken."""

INVENTORY_SCHEMA = "drengine/inventory/v1"


_LAST_READ: Final[dict[str, Inventory]] = {}
"""The inventory that was read last, by its SHA-256: each step and rule asks for it."""


def public_digest(key: KeyVersion) -> str:
    """Return the SHA-256 of a key's public part as canonical JSON; empty where it has none."""
    parts = {"n": key.n, "e": key.e, "crv": key.crv, "x": key.x, "y": key.y}
    known = {name: value for name, value in parts.items() if value}
    return sha256_hex(encode(known)) if known else ""


def given_inventory(ctx: StepContext) -> JsonObject:
    """Return which inventory counts: the plan's, else the run's own; nothing if there is none."""
    if given := ctx.inputs.get("inventory"):
        return dict(given)
    taken = ctx.by_action.get("readiness.inventory")
    if taken is None or "sha256" not in taken.outputs:
        return {}
    return {"sha256": taken.outputs["sha256"], "path": "the inventory of this run"}


def inventory_of(ctx: StepContext) -> Inventory:
    """Return the inventory that the run is proved against.

    Raises:
        InputError: the run has none.
        InputFileError: the document is not an inventory.
        JournalDamaged: its bytes are not beside the journal.
    """
    if not (given := given_inventory(ctx) or ctx.inputs["inventory"]):
        raise InputError(
            f"step {ctx.step} compares with an inventory, and the run has none; nothing was sent",
            hint="Skip it, or plan again with an inventory. " + WHERE_IT_IS_LOST,
        )
    return read_inventory(ctx.objects, given)


def inventory_if_any(ctx: StepContext) -> Inventory:
    """Return the inventory as `inventory_of` does, an empty one where the run has none."""
    return inventory_of(ctx) if given_inventory(ctx) else {}


async def source_region(ctx: StepContext) -> str:
    """Return where the lost HSM was: by the inventory, else as Azure lists it, else empty."""
    if inventory := inventory_if_any(ctx):
        return region_key(str(inventory["hsm"].get("location") or ""))
    listed = find_named(await ctx.cloud.hsms.all(), str(ctx.inputs.get("source_hsm") or ""))
    return region_key(listed.location) if listed else ""


def read_inventory(objects: Objects, given: Mapping[str, Any]) -> Inventory:
    """Return the inventory that an input names.

    Raises:
        InputFileError: the document is not an inventory.
        JournalDamaged: its bytes are not beside the journal.
    """
    sha256 = str(given["sha256"])
    if (known := _LAST_READ.get(sha256)) is not None:
        return known
    found = parse_inventory(objects.get_object(sha256), str(given["path"]))
    _LAST_READ.clear()
    _LAST_READ[sha256] = found
    return found


def keys_with_roles(inventory: Inventory) -> set[str]:
    """Return the keys whose own role assignments an inventory records; older ones read no key's."""
    if inventory.get("key_roles_known"):
        return {str(key["name"]) for key in inventory["keys"]}
    scopes = (str(role["scope"]) for role in inventory.get("roles") or ())
    return {scope.removeprefix("/keys/") for scope in scopes if scope.startswith("/keys/")}


def is_older_than_backup(ctx: StepContext) -> bool:
    """Tell whether the backup came later: what it lacks was taken away between the two."""
    taken_ms = instant_ms(inventory_if_any(ctx).get("taken_at"))
    backup_ms = instant_ms((ctx.plan.get("backup") or {}).get("taken_at"))
    return taken_ms is not None and backup_ms is not None and taken_ms < backup_ms


_MEMBERS: Final = {"keys": ("name", "version", "kty"), "roles": ("scope", "role", "principal")}
"""What each entry of a list must say for a recovery to be proved against it."""


def missing_members(inventory: Inventory) -> list[str]:
    """Return what an inventory lacks that a later step would stop for."""
    lists = {name: inventory.get(name) for name in _MEMBERS}
    return [name for name, entries in lists.items() if not isinstance(entries, list)] + sorted(
        {
            f"{member} of an entry in {name}"
            for name, entries in lists.items()
            for entry in (entries if isinstance(entries, list) else ())
            for member in _MEMBERS[name]
            if not isinstance(entry, dict) or not isinstance(entry.get(member), str)
        }
    )


def parse_inventory(data: bytes, path: str) -> Inventory:
    """Return the inventory in `data`.

    Raises:
        InputFileError: it is not one.
    """
    try:
        doc = _decoded(data)
        if doc["schema"] == INVENTORY_SCHEMA and isinstance(doc["keys"], list):
            taken = {"taken_at": _utc(doc["taken_at"])} if "taken_at" in doc else {}
            return cast("Inventory", {**doc, **taken})
    except ValueError as error:
        raise InputFileError(
            f"{path}: the inventory is damaged: {error}",
            hint="Take another copy of it: a new one can be made only while the HSM is alive.",
        ) from None
    except (KeyError, TypeError, RecursionError):
        pass
    raise InputFileError(
        f"{path}: this is not an inventory ({INVENTORY_SCHEMA})",
        hint="Make one with `drengine inventory --hsm NAME --out FILE` while the HSM is alive.",
    )


def _utc(taken_at: Any) -> Any:
    """Return a time in UTC: PowerShell saves it again in the zone of the machine."""
    try:
        return taken_at if instant_ms(taken_at) is not None else utc_text(typed_ms(str(taken_at)))
    except ValueError:
        return taken_at


def _decoded(data: bytes) -> Any:
    """Return a JSON value; what was saved with a mark or as UTF-16 takes the slower reader."""
    try:
        return decode(data)
    except ValueError:
        return json.loads(data, parse_float=_whole)


def _whole(text: str) -> int:
    """Return a whole number that another program saved with a fraction, such as 2.0."""
    if not float(text).is_integer():
        raise ValueError(f"it has the number {text[:20]} where only whole ones are allowed")
    return int(float(text))
