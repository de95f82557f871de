"""Take and read an inventory: what an HSM and its users hold before a disaster.

A recovery is proved against it. It contains no secret, only public keys and canaries: random
bytes that an HSM key has encrypted, with their SHA-256.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from drengine.actions.action import Objects, StepContext
from drengine.actions.common.canaries import make_canary, used_versions
from drengine.actions.common.instances import keys_if_there
from drengine.actions.common.storage import contents_digest, listing_facts
from drengine.azure.ports import Cloud, HsmData
from drengine.errors import AzureError, InputError, InputFileError, NotAuthorized
from drengine.model.addresses import NamedHsm
from drengine.model.backup_folders import folder_prefix, is_folder_of
from drengine.model.canonical import JsonObject, decode, encode, sha256_hex
from drengine.model.cloud import Instance, KeyVersion, RoleAssignment, StorageTarget, find_named
from drengine.model.consumers import recorded
from drengine.model.gather import each, gather
from drengine.model.ids import region_key
from drengine.model.plan import CloudIdentity
from drengine.model.times import instant_ms, typed_ms, utc_text

WHERE_IT_IS_LOST: Final = (
    "Where the HSM is lost already, look for an earlier inventory: with its backups, in evidence"
    " bundles (artifacts/keys/inventory.before.json), in backups of drengine's home and in the"
    " folder of --copy-to; 'grep -rl drengine/inventory/v1 FOLDER' finds it. Without one,"
    " mhsm-full-recovery recovers all the same, and proves less"
)
"""What to do if an inventory can no longer be taken."""

_AT_ONCE: Final = 16
_BACKUPS_LISTED: Final = 50
MOST_WHOLE: Final = 10_000
"""Up to so many key versions are all recorded whole."""


async def take_inventory(
    cloud: Cloud,
    where: CloudIdentity,
    *,
    hsm_name: str,
    security_domain: Mapping[str, Any] | None,
    taken_at: str,
    entropy: Callable[[int], bytes],
    container_url: str = "",
    report: Callable[[str], None] = lambda _: None,
) -> dict[str, Any]:
    """Read everything that a recovery must bring back.

    Parameters:
        security_domain: what the security-domain file says of itself
            (`sha256`, `required`, `custodians`), None where the file is not at hand.
        taken_at: UTC text.
        container_url: where the HSM's backups are; they are listed so that a changed or
            incomplete one is recognised later.
        entropy: gives so many random bytes, for canaries.
        report: called with one line for each thing that could not be read.

    Raises:
        InputError: the HSM does not exist or is not active.
        AzureError: a right is missing.
    """
    hsm = find_named(await cloud.hsms.all(), hsm_name)
    if hsm is None or hsm.activation_status != "Active":
        state = "does not exist in this subscription"
        state = state if hsm is None else f"is {hsm.activation_status}, expected Active"
        raise InputError(
            f"taking the inventory of {hsm_name}: it {state}",
            hint="An inventory is taken of a living HSM. Check the name and the subscription. "
            + WHERE_IT_IS_LOST,
        )
    data = cloud.hsm(hsm.uri)
    keys, users, backups = await gather(
        data.keys(),
        _users(cloud, where, hsm_name, report),
        _backups(cloud, hsm_name, container_url),
    )
    roles, has_key_roles = await _roles(data, keys, report)
    keys = sorted(keys, key=lambda k: (k.name, k.version))
    heads = (
        {"name": k.name, "version": k.version, "enabled": k.enabled, "created": k.created}
        for k in keys
    )
    used = used_versions(heads, users["instances"])
    proved = [key for key in keys if (key.name, key.version) in used]
    is_large = len(keys) > MOST_WHOLE
    return {
        "schema": INVENTORY_SCHEMA,
        "taken_at": taken_at,
        "hsm": hsm.to_json(),
        "security_domain": dict(security_domain) if security_domain else None,
        "keys": [
            short_entry(key) if is_large and (key.name, key.version) not in used else key.to_json()
            for key in keys
        ],
        "roles": sorted((role.to_json() for role in roles), key=lambda r: str(r["name"])),
        "key_roles_known": has_key_roles,
        "external_keys_known": all(key.external is not None for key in keys),
        "canaries": await _canaries(data, proved, entropy, instant_ms(taken_at) or 0, report),
        "backups": backups,
        **users,
    }


def short_entry(key: KeyVersion) -> dict[str, Any]:
    """Return what is recorded of an old version where there are very many.

    Whole public keys and tags would make the file larger than a plan takes.
    """
    known = {
        "name": key.name,
        "version": key.version,
        "kty": key.kty,
        "enabled": key.enabled,
        "created": key.created,
    }
    more = {"nbf": key.nbf, "exp": key.exp, "external": key.external}
    known |= {name: value for name, value in more.items() if value}
    if public := public_digest(key):
        known["public_sha256"] = public
    return known


def public_digest(key: KeyVersion) -> str:
    """Return the SHA-256 of a key's public part as canonical JSON; empty where it has none."""
    parts = {"n": key.n, "e": key.e, "crv": key.crv, "x": key.x, "y": key.y}
    known = {name: value for name, value in parts.items() if value}
    return sha256_hex(encode(known)) if known else ""


def inventory_bytes(inventory: Mapping[str, Any]) -> bytes:
    """Return an inventory as its file holds it: JSON with one entry of a list on each line."""
    members = []
    for name in sorted(inventory):
        value = inventory[name]
        if isinstance(value, list) and value:
            value = b"[\n" + b",\n".join(map(encode, value)) + b"\n]"
        else:
            value = encode(value)
        members.append(encode(name) + b": " + value)
    return b"{\n" + b",\n".join(members) + b"\n}\n"


async def _roles(
    data: HsmData, keys: Iterable[KeyVersion], report: Callable[[str], None]
) -> tuple[Sequence[RoleAssignment], bool]:
    """Return the role assignments, and whether those of single keys are among them."""
    try:
        return await data.role_assignments(*sorted({key.name for key in keys})), True
    except AzureError as error:
        found = await data.role_assignments()
        report(f"no role assignments of single keys: {error.message}")
        return found, False


async def _backups(cloud: Cloud, hsm_name: str, container_url: str) -> list[dict[str, Any]]:
    if not container_url:
        return []
    target = StorageTarget(container_url.rstrip("/"))
    listed = await cloud.storage.list_folders(target, folder_prefix(hsm_name))
    newest = sorted(f for f in listed if is_folder_of(hsm_name, f))[-_BACKUPS_LISTED:]
    listings = await gather(*(cloud.storage.list_blobs(target, f"{folder}/") for folder in newest))
    place = {"container": target.container_url}
    return [
        {"folder": folder, **place, "contents": contents_digest(blobs), **listing_facts(blobs)}
        for folder, blobs in zip(newest, listings, strict=True)
    ]


async def _canaries(
    data: HsmData,
    keys: Iterable[KeyVersion],
    entropy: Callable[[int], bytes],
    now_ms: int,
    report: Callable[[str], None],
) -> list[dict[str, Any]]:
    async def one(key: KeyVersion) -> dict[str, Any] | None:
        try:
            return await make_canary(data, key, entropy, now_ms)
        except AzureError as error:
            if _holds_for_all(error):
                raise
            report(f"no canary for {key.name}/{key.version}: {error.message}")
            return None

    found = [canary for canary in await each(one, keys, at_once=_AT_ONCE) if canary is not None]
    return sorted(found, key=lambda c: (str(c["name"]), str(c["version"])))


def _holds_for_all(error: AzureError) -> bool:
    """Whether the network or a budget is the cause, and not the one thing that was asked for."""
    return error.transient and error.status in (0, 429)


async def _users(
    cloud: Cloud, where: CloudIdentity, hsm_name: str, report: Callable[[str], None]
) -> dict[str, Any]:
    instances, others = await gather(
        _instances(cloud, where, hsm_name, report), _consumers(cloud, where, hsm_name, report)
    )
    return {**instances, **others}


async def _consumers(
    cloud: Cloud, where: CloudIdentity, hsm_name: str, report: Callable[[str], None]
) -> dict[str, Any]:
    """Return what else uses the keys, and which subscriptions were searched; nothing if none was.

    Azure leaves out a subscription that may not be read without a message.
    """
    try:
        found = await cloud.consumers.using(NamedHsm(hsm_name, where.hsm_suffix).host)
    except AzureError as error:
        report(f"nothing but SQL instances was searched for users of the keys: {error.message}")
        return {}
    for one in found.unread:
        report(f"something that may use the keys was not read: {one}")
    return {
        "consumers": [recorded(one) for one in found.consumers],
        "subscriptions": list(found.subscriptions),
    }


async def _instances(
    cloud: Cloud, where: CloudIdentity, hsm_name: str, report: Callable[[str], None]
) -> dict[str, Any]:
    is_ours = NamedHsm(hsm_name, where.hsm_suffix).holds
    instances = await cloud.sql.instances()

    async def read(instance: Instance) -> dict[str, Any] | None:
        try:
            return await _instance(cloud, instance, is_ours, report)
        except AzureError as error:
            if _holds_for_all(error) or isinstance(error, NotAuthorized):
                raise
            report(f"the instance {instance.name} is left out, and may use keys: {error.message}")
            return None

    using = [doc for doc in await each(read, instances, at_once=_AT_ONCE) if doc is not None]
    ids = {doc["id"] for doc in using}
    groups = await cloud.sql.failover_groups([i for i in instances if i.id in ids])
    return {
        "instances": sorted(using, key=lambda doc: str(doc["id"])),
        "failover_groups": sorted((g.to_json() for g in groups), key=lambda g: str(g["id"])),
    }


async def _instance(
    cloud: Cloud, instance: Instance, is_ours: Callable[[str], bool], report: Callable[[str], None]
) -> dict[str, Any] | None:
    keys = await keys_if_there(cloud, instance.id) or ()
    if not any(is_ours(key.uri) for key in keys):
        return None
    protector, databases = await gather(
        cloud.sql.protector(instance.id), cloud.sql.databases(instance.id)
    )
    rows = []
    for database in databases:
        canary = None
        try:
            canary = await cloud.rows.canary(instance.fqdn, database.name)
        except AzureError as error:
            report(f"no canary row of {instance.name}/{database.name}: {error.message}")
        rows.append({**database.to_json(), "canary": canary})
    return {
        **instance.to_json(),
        "keys": [key.to_json() for key in keys],
        "protector": protector.with_row(keys).to_json(),
        "databases": rows,
    }


INVENTORY_SCHEMA = "drengine/inventory/v1"


_LAST_READ: Final[dict[str, dict[str, Any]]] = {}
"""The inventory that was read last, by its SHA-256: each step and rule asks for it."""


def given_inventory(ctx: StepContext) -> JsonObject:
    """Return which inventory counts: the plan's, else the run's own; nothing if there is none."""
    if given := ctx.inputs.get("inventory"):
        return dict(given)
    taken = ctx.by_action.get("readiness.inventory")
    if taken is None or "sha256" not in taken.outputs:
        return {}
    return {"sha256": taken.outputs["sha256"], "path": "the inventory of this run"}


def inventory_of(ctx: StepContext) -> dict[str, Any]:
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


def inventory_if_any(ctx: StepContext) -> dict[str, Any]:
    """Return the inventory as `inventory_of` does, an empty one where the run has none."""
    return inventory_of(ctx) if given_inventory(ctx) else {}


async def source_region(ctx: StepContext) -> str:
    """Return where the lost HSM was: by the inventory, else as Azure lists it, else empty."""
    if inventory := inventory_if_any(ctx):
        return region_key(str(inventory["hsm"].get("location") or ""))
    listed = find_named(await ctx.cloud.hsms.all(), str(ctx.inputs.get("source_hsm") or ""))
    return region_key(listed.location) if listed else ""


def read_inventory(objects: Objects, given: Mapping[str, Any]) -> dict[str, Any]:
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


def keys_with_roles(inventory: Mapping[str, Any]) -> set[str]:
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


def missing_members(inventory: Mapping[str, Any]) -> list[str]:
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


def parse_inventory(data: bytes, path: str) -> dict[str, Any]:
    """Return the inventory in `data`.

    Raises:
        InputFileError: it is not one.
    """
    try:
        doc = _decoded(data)
        if doc["schema"] == INVENTORY_SCHEMA and isinstance(doc["keys"], list):
            taken = {"taken_at": _utc(doc["taken_at"])} if "taken_at" in doc else {}
            return {**doc, **taken}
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
