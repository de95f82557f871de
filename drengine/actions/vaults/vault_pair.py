"""Find the two Key Vault vaults of a failover group, and compare their keys.

Each instance takes its protector from the vault in its own region. Both vaults hold the same
keys, so that either instance can open the databases.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, FactSpec, StepContext
from drengine.actions.key_use.instances import PRIMARY, SECONDARY
from drengine.actions.lookup.target import RUN_TAG, host_of, key_parts
from drengine.azure.ports import Cloud
from drengine.errors import AzureError, GuardError, InputError
from drengine.model.catalogue import Needs, Parameter
from drengine.model.cloud import FailoverGroup, Instance, KeyVersion, Vault
from drengine.model.gather import each, gather
from drengine.model.ids import region_key

FIRST, SECOND = "first", "second"
ABSENT: Final = "absent"
EQUAL: Final = "equal"
DELETED: Final = "deleted"
OTHER: Final = "other"
OLDER: Final = "older"
NO_SOURCE: Final = "no source"

_KEY_NAME: Final = re.compile(r"[0-9A-Za-z-]{1,127}")
_LONGEST: Final = 94
"""So many signs the names of a vault and a key may have together, for SQL.

Source: "Rotate the Transparent Data Encryption (TDE) protector".
"""


def vault_named(vaults: Sequence[Vault], name: str) -> Vault | None:
    """Return the vault of a name, None where there is none."""
    return next((one for one in vaults if one.name.lower() == name.lower()), None)


def vault_in(vaults: Sequence[Vault], location: str) -> Vault | None:
    """Return the vault in a region, None where there is none."""
    return next((one for one in vaults if one.location == region_key(location)), None)


def holds(vault: Vault, uri: str) -> bool:
    """Whether a key is in a vault."""
    return host_of(uri) == host_of(vault.uri)


async def pair_of(ctx: StepContext) -> tuple[Vault, Vault]:
    """Return the vaults of the plan as they are now.

    Raises:
        GuardError: one is gone.
    """
    listed = await ctx.cloud.vaults.all()
    names = [str(ctx.plan["pair"][which]["name"]) for which in (FIRST, SECOND)]
    found = [one for name in names if (one := vault_named(listed, name)) is not None]
    if len(found) < len(names):
        gone = ", ".join({*names} - {one.name for one in found})
        raise GuardError(
            f"the vault {gone} was there when the plan was made and is gone now; nothing was sent",
            hint="Where it was deleted: az keyvault recover -n NAME   Then resume.",
        )
    return found[0], found[1]


def keys_to_copy(ctx: StepContext) -> list[str]:
    """Return the names of the keys that both vaults are to hold at the end."""
    pair = ctx.plan["pair"]
    return [str(pair["new_key"])] if pair["new_key"] else [str(key) for key in pair["keys"]]


def protector_key(ctx: StepContext) -> str:
    """Return the name of the key that is to protect the databases."""
    return str(ctx.plan["pair"]["new_key"] or ctx.plan["pair"]["key"])


def compared(first: Sequence[KeyVersion], second: Sequence[KeyVersion]) -> str:
    """Return how a key of the second vault relates to that of the same name in the first.

    A disabled version shows no public part; its name then says enough.

    Returns:
        `absent`, `equal`, `older` where it only lacks versions, `other`, or `no source` where
        the first has none.
    """
    if not first:
        return NO_SOURCE
    if not second:
        return ABSENT
    there = {one.version: one for one in second}
    for one in first:
        other = there.get(one.version)
        if other is not None and one.n and other.n and (one.n, one.e) != (other.n, other.e):
            return OTHER
    common = there.keys() & {one.version for one in first}
    if not common:
        return OTHER
    return EQUAL if len(common) == len(first) else OLDER


async def state_in_second(cloud: Cloud, pair: tuple[Vault, Vault], key: str) -> str:
    """Return how a key of the second vault relates to that of the first; or it is `deleted`."""
    versions = await gather(*(cloud.vaults.versions(vault, key) for vault in pair))
    found = compared(*versions)
    if found == ABSENT and await cloud.vaults.has_deleted(pair[1], key):
        return DELETED
    return found


async def validity_of(cloud: Cloud, vaults: Sequence[Vault], key: str) -> int | None:
    """Return the validity period of a key's newest version, in the first vault that has the key."""
    for vault in vaults:
        versions = await cloud.vaults.versions(vault, key)
        if versions:
            return versions[-1].validity_seconds
    return None


async def discover_pair(ctx: StepContext) -> dict[str, Any]:
    """Find two vaults, a failover group, and the keys that it has from the first vault.

    Raises:
        InputError: one of them is not there, or the group uses neither vault.
        NotAuthorized: this principal may not read the keys.
    """
    listed = await ctx.cloud.vaults.all()
    names = [str(ctx.values[f"{which}_vault"]) for which in (FIRST, SECOND)]
    vaults = [vault_named(listed, name) for name in names]
    if missing := [name for name, one in zip(names, vaults, strict=True) if one is None]:
        there = ", ".join(sorted(one.name for one in listed)) or "none"
        raise InputError(
            f"there is no vault {', '.join(missing)} in this subscription; nothing was sent",
            hint=f"Vaults here: {there}. A key's backup opens in no other subscription.",
        )
    first, second = (one for one in vaults if one is not None)
    if first.id.lower() == second.id.lower():
        raise InputError(
            f"{first.name} is named twice: a pair needs two vaults; nothing was sent",
            hint="Name the vault in the other region as second_vault.",
        )
    new_key = str(ctx.values.get("new_key") or "")
    _check_name(new_key, max(len(first.name), len(second.name)))
    group = await _group(ctx, str(ctx.values["failover_group"]))
    for member in group["members"]:
        own = vault_in((first, second), member["location"])
        member["vault"] = own.uri if own else ""
    linked = {uri for member in group["members"] for uri in member["linked"] if holds(first, uri)}
    primary = next(one for one in group["members"] if one["role"] == PRIMARY)
    protector = str(primary["protector"]["uri"])
    if not any(holds(one, protector) for one in (first, second)):
        raise InputError(
            f"the protector of {primary['name']} is {protector or 'managed by the service'}, which"
            f" is neither in {first.name} nor in {second.name}; nothing was sent",
            hint="Name the vault that has it as first_vault. For a Managed HSM: sqlmi-repoint.",
        )
    key, _ = key_parts(protector)
    # a missing right to read the keys is reported now, and not once people were asked to approve
    readable = [one for one in (first, second) if _is_own(ctx, one)]
    await gather(*(ctx.cloud.vaults.versions(one, key) for one in readable))
    return {
        FIRST: _frozen(first),
        SECOND: _frozen(second),
        "group": group,
        "key": key,
        "keys": sorted({key, *(key_parts(uri)[0] for uri in linked)}),
        "new_key": new_key,
        "validity_seconds": await validity_of(ctx.cloud, readable, key) if new_key else None,
    }


def _frozen(vault: Vault) -> dict[str, Any]:
    """Return what the plan has of a vault: enough for the commands that do a step manually."""
    named = {"id": vault.id, "name": vault.name, "uri": vault.uri}
    return {**named, "uses_roles": vault.uses_roles}


def _check_name(key: str, longest_vault: int) -> None:
    """Check that Key Vault and SQL take the name of a new key; empty where there is none.

    Raises:
        InputError: they do not.
    """
    if key and not _KEY_NAME.fullmatch(key):
        raise InputError(
            f"new_key is {key!r}, which no vault takes as a name; nothing was sent",
            hint="Use letters, digits and hyphens, as in tde-2027.",
        )
    if len(key) + longest_vault > _LONGEST:
        raise InputError(
            f"new_key has {len(key)} signs; nothing was sent",
            hint=f"For SQL it may have {_LONGEST - longest_vault} next to these vaults' names.",
        )


async def _find_group(ctx: StepContext, name: str, instances: Sequence[Instance]) -> FailoverGroup:
    """Return a failover group by its name, even if another team's groups can't be listed.

    Raises:
        AzureError: it wasn't found, and may be among those that can't be listed.
        InputError: it wasn't found.
    """
    errors: list[AzureError] = []

    async def list_groups(instance: Instance) -> Sequence[FailoverGroup]:
        try:
            return await ctx.cloud.sql.failover_groups([instance])
        except AzureError as error:
            errors.append(error)
            return ()

    by_place = {(instance.resource_group, instance.location): instance for instance in instances}
    groups = [group for listed in await each(list_groups, by_place.values()) for group in listed]
    for group in sorted(groups, key=lambda group: group.id.lower()):
        if group.name.lower() == name.lower():
            return group
    if errors:
        raise errors[0]
    names = ", ".join(sorted({group.name for group in groups})) or "none"
    raise InputError(
        f"no instance that you can read in this subscription is in a failover group {name};"
        " nothing was sent",
        hint=f"Failover groups here: {names}",
    )


async def _group(ctx: StepContext, name: str) -> dict[str, Any]:
    """Return a failover group as `sqlmi.groups` does, with the keys that each member has linked."""
    instances = await ctx.cloud.sql.instances()
    found = await _find_group(ctx, name, instances)
    by_id = {one.id.lower(): one for one in instances}
    pair = {
        PRIMARY: by_id.get(found.primary.lower()),
        SECONDARY: by_id.get(found.secondary.lower()),
    }
    if any(one is None for one in pair.values()):
        raise InputError(
            f"a member of {found.name} is in another subscription, or you can't read it; nothing"
            " was sent",
            hint="Its keys cannot be changed from here: link them there manually.",
        )
    members = await gather(*(_member(ctx, role, one) for role, one in pair.items() if one))
    return {
        "name": found.name,
        "id": f"fog:{found.name}",
        "failover_group": {"name": found.name, "resource_group": found.resource_group},
        "members": members,
    }


async def _member(ctx: StepContext, role: str, instance: Instance) -> dict[str, Any]:
    sql = ctx.cloud.sql
    rows, protector, databases = await gather(
        sql.keys(instance.id), sql.protector(instance.id), sql.databases(instance.id)
    )
    return {
        "id": instance.id,
        "name": instance.name,
        "resource_group": instance.resource_group,
        "location": instance.location,
        "principals": list(instance.principals),
        "role": role,
        "databases": [{"name": one.name, "status": one.status} for one in databases],
        "linked": sorted(row.uri for row in rows if row.uri),
        "protector": {"uri": protector.uri, "auto_rotation": protector.auto_rotation},
    }


async def observe_pair(ctx: StepContext) -> dict[str, Any]:
    """Where the vaults are, how they are protected, and what they have of the keys."""
    pair, geographies = await gather(pair_of(ctx), ctx.cloud.subscription.geographies())
    planned: Mapping[str, Any] = ctx.plan["pair"]
    is_readable = all(_is_own(ctx, one) for one in pair)
    return {
        "vaults": [
            {
                "name": one.name,
                "location": one.location,
                "geography": geographies.get(one.location, ""),
                "tenant": one.tenant,
                "purge_protection": one.purge_protection,
                "lets_in": one.lets_in,
                "premium": one.premium,
            }
            for one in pair
        ],
        "instances": [
            {
                "name": member["name"],
                "role": member["role"],
                "location": member["location"],
                "protector": member["protector"]["uri"],
                "rotates": member["protector"]["auto_rotation"],
                "vault": found.name if (found := vault_in(pair, member["location"])) else "",
            }
            for member in planned["group"]["members"]
        ],
        "keys": await each(partial(_key, ctx, pair), planned["keys"] if is_readable else ()),
        "new_key": await _new_key(ctx, pair, str(planned["new_key"])) if is_readable else None,
    }


def _is_own(ctx: StepContext, vault: Vault) -> bool:
    """Whether a vault takes this session's sign-in: one of another tenant refuses it."""
    return vault.tenant.lower() == ctx.where.tenant.lower()


async def _key(ctx: StepContext, pair: tuple[Vault, Vault], key: str) -> dict[str, Any]:
    """Return type, size and state of a key's newest version, and what the second vault has."""
    versions = await ctx.cloud.vaults.versions(pair[0], key)
    newest = versions[-1] if versions else None
    return {
        "name": key,
        "versions": len(versions),
        "kind": newest.kty if newest else "",
        "bits": newest.bits if newest else 0,
        "enabled": bool(newest and newest.enabled),
        "expires": newest.exp if newest else None,
        "in_second": await state_in_second(ctx.cloud, pair, key),
    }


async def _new_key(ctx: StepContext, pair: tuple[Vault, Vault], key: str) -> dict[str, Any] | None:
    """Return which vaults have a key of the new name, and whose it is; None without a new name."""
    if not key:
        return None
    found = await gather(*(ctx.cloud.vaults.versions(vault, key) for vault in pair))
    deleted = await gather(*(ctx.cloud.vaults.has_deleted(vault, key) for vault in pair))
    return {
        "name": key,
        "made_by": sorted({one.tags.get(RUN_TAG, "") for versions in found for one in versions}),
        "taken_in": [one.name for one, versions in zip(pair, found, strict=True) if versions],
        "deleted_in": [one.name for one, gone in zip(pair, deleted, strict=True) if gone],
    }


FACTS: Final = (FactSpec("vault-pair", observe_pair, needs=Needs(("keyvault.pair",))),)

DISCOVERIES: Final = (
    DiscoverySpec(
        "keyvault.pair",
        discover_pair,
        (
            Parameter("first_vault", "the vault that has the keys", type="string"),
            Parameter("second_vault", "the vault that is to have them, too", type="string"),
            Parameter(
                "failover_group", "name of the group whose instances use them", type="string"
            ),
            Parameter("new_key", "name of a new protector", required=False, type="string"),
        ),
    ),
)
