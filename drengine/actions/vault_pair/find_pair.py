"""Find the two Key Vault vaults of a failover group, and compare their keys.

Each instance takes its protector from the vault in its own region. Both vaults hold the same
keys, so that either instance can open the databases.
"""

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from drengine.actions.action import DiscoverySpec, FactSpec, StepContext
from drengine.actions.key_use.instances import PRIMARY, SECONDARY
from drengine.actions.lookup.target import RUN_TAG, host_of, key_parts
from drengine.actions.shapes.key_facts import (
    NewKeyName,
    PairedVault,
    VaultInstance,
    VaultKey,
    VaultPairState,
)
from drengine.actions.shapes.vaults import (
    PlannedVault,
    PlannedVaultPair,
    VaultGroup,
    VaultGroupMember,
)
from drengine.actions.sql.find_group import (
    find_group,
    list_other_subscriptions,
    read_group_instance,
)
from drengine.azure.ports import Cloud
from drengine.common.azure_ids import part_of_id, region_key
from drengine.common.errors import GuardError, InputError
from drengine.common.gather import each, gather, read_subscriptions
from drengine.common.text import format_names
from drengine.estate.azure_resources import SQL_KEY_BITS, KeyVersion, Vault
from drengine.estate.differences.keys import compare_keys
from drengine.estate.hsm.key_properties import (
    WRAP_OPERATIONS,
    KeyProperties,
    KeyReplacement,
    is_hsm_protected,
    properties_of,
    unknown_properties,
)
from drengine.runbook.types.catalogue import DEFAULTED, Needs, Parameter

FIRST: Final = "first"
SECOND: Final = "second"
ABSENT: Final = "absent"
EQUAL: Final = "equal"
DELETED: Final = "deleted"
OTHER: Final = "other"
OLDER: Final = "older"
NO_SOURCE: Final = "no source"

_INHERITED_OPERATIONS: Final = frozenset({"decrypt", "encrypt", "sign", "verify"})
"""The other operations that a new key permits if the old one does: neither import nor export."""

_KEY_NAME: Final = re.compile(r"[0-9A-Za-z-]{1,127}")
_MAX_COMBINED_NAME_LENGTH: Final = 94
"""The most characters that SQL accepts in the names of a vault and a key together.

Source: "Rotate the Transparent Data Encryption (TDE) protector".
"""


def vault_named(vaults: Sequence[Vault], name: str) -> Vault | None:
    """Return the vault with a name; None if there is none."""
    return next((vault for vault in vaults if vault.name.lower() == name.lower()), None)


def vault_in(vaults: Sequence[Vault], location: str) -> Vault | None:
    """Return the vault in a region; None if there is none."""
    return next((vault for vault in vaults if vault.location == region_key(location)), None)


def holds(vault: Vault, uri: str) -> bool:
    """Whether a key is in a vault."""
    return host_of(uri) == host_of(vault.uri)


async def read_vault_pair(ctx: StepContext) -> tuple[Vault, Vault]:
    """Return the current state of the plan's two vaults.

    Raises:
        GuardError: a vault is gone.
    """
    listed = await ctx.cloud.vaults.all(part_of_id(ctx.plan["pair"][FIRST]["id"], "subscriptions"))
    names = [str(ctx.plan["pair"][position]["name"]) for position in (FIRST, SECOND)]
    vaults = [vault_named(listed, name) for name in names]
    existing = [vault for vault in vaults if vault is not None]
    if len(existing) < len(names):
        gone = ", ".join({*names} - {vault.name for vault in existing})
        raise GuardError(
            f"the vault {gone} was there when the plan was made and is gone now; nothing was sent",
            hint="Where it was deleted: az keyvault recover -n NAME   Then resume.",
        )
    return existing[0], existing[1]


def keys_to_copy(ctx: StepContext) -> list[str]:
    """Return the names of the keys that both vaults must have when the run ends."""
    pair = ctx.plan["pair"]
    return [str(pair["new_key"])] if pair["new_key"] else [str(key) for key in pair["keys"]]


def protector_key(ctx: StepContext) -> str:
    """Return the name of the key that is to protect the databases."""
    return str(ctx.plan["pair"]["new_key"] or ctx.plan["pair"]["key"])


def compare_versions(first: Sequence[KeyVersion], second: Sequence[KeyVersion]) -> str:
    """Compare a key's versions in the second vault with its versions in the first.

    A disabled version shows no public key, so it is compared only by its version id.

    Returns:
        `NO_SOURCE` if the first vault lacks the key, `ABSENT` if the second does, `OTHER` if they
        are different keys, `OLDER` if the second only lacks versions, and otherwise `EQUAL`.
    """
    if not first:
        return NO_SOURCE
    if not second:
        return ABSENT
    # Both lists are of one key, whose name each vault may write in another letter case.
    keys = compare_keys(first, (replace(copy, name=first[0].name) for copy in second))
    if keys.other_material or not keys.common:
        return OTHER
    return OLDER if keys.missing else EQUAL


async def state_in_second(cloud: Cloud, pair: tuple[Vault, Vault], key: str) -> str:
    """Return a key's state in the second vault: `DELETED`, or the result of `compare_versions`."""
    versions = await gather(*(cloud.vaults.versions(vault, key) for vault in pair))
    state = compare_versions(*versions)
    if state == ABSENT and await cloud.vaults.has_deleted(pair[1], key):
        return DELETED
    return state


async def validity_of(cloud: Cloud, vaults: Sequence[Vault], key: str) -> int | None:
    """Return for how many seconds a key's newest version is valid, in the first vault with it.

    The result is None if no vault has the key, or if the version has no validity period.
    """
    for vault in vaults:
        versions = await cloud.vaults.versions(vault, key)
        if versions:
            return versions[-1].validity_seconds
    return None


async def discover_pair(ctx: StepContext) -> PlannedVaultPair:
    """Find two vaults, a failover group, and the keys that the group uses from the first vault.

    Raises:
        InputError: a vault or the group doesn't exist, both names are the same vault, `new_key` is
            invalid, the primary's protector is in neither vault, or a default would make the new
            key weaker than a protector.
        NotAuthorized: this principal may not read the keys.
    """
    first, second = await _find_vaults(ctx)
    if first.id.lower() == second.id.lower():
        raise InputError(
            f"{first.name} is named twice: a pair needs two vaults; nothing was sent",
            hint="Name the vault in the other region as second_vault.",
        )
    new_key = str(ctx.values.get("new_key") or "")
    _check_new_key_name(new_key, max(len(first.name), len(second.name)))
    group = await _read_group(ctx, str(ctx.values["failover_group"]))
    for member in group["members"]:
        if regional := vault_in((first, second), member["location"]):
            member["vault"] = regional.uri
    linked = {uri for member in group["members"] for uri in member["linked"] if holds(first, uri)}
    primary = next(member for member in group["members"] if member["role"] == PRIMARY)
    protector = str(primary["protector"]["uri"])
    if not any(holds(vault, protector) for vault in (first, second)):
        raise InputError(
            f"the protector of {primary['name']} is {protector or 'managed by the service'}, which"
            f" is neither in {first.name} nor in {second.name}; nothing was sent",
            hint="Name the vault that has it as first_vault. For a Managed HSM: sqlmi-repoint.",
        )
    key, _ = key_parts(protector)
    # Report a missing permission to read the keys now, before people are asked to approve.
    readable = [vault for vault in (first, second) if _is_in_own_tenant(ctx, vault)]
    await gather(*(ctx.cloud.vaults.versions(vault, key) for vault in readable))
    plan: PlannedVaultPair = {
        FIRST: _describe_for_plan(first),
        SECOND: _describe_for_plan(second),
        "group": group,
        "key": key,
        "keys": sorted({key, *(key_parts(uri)[0] for uri in linked)}),
        "new_key": new_key,
        "validity_seconds": await validity_of(ctx.cloud, readable, key) if new_key else None,
    }
    return await _with_new_key(ctx, readable, plan) if new_key else plan


async def _find_vaults(ctx: StepContext) -> tuple[Vault, Vault]:
    """Return both vaults, from the session's subscription or else from the one that has the first.

    Raises:
        AzureError: the first vault wasn't found, and may be among those that can't be listed.
        InputError: a vault wasn't found, or the two are in different subscriptions.
    """
    first_name, second_name = (str(ctx.values[f"{position}_vault"]) for position in (FIRST, SECOND))
    listed = await ctx.cloud.vaults.all()
    if vault_named(listed, first_name) is None:
        others = await read_subscriptions(await list_other_subscriptions(ctx), ctx.cloud.vaults.all)
        lists = (
            vaults for vaults in others.by_subscription.values() if vault_named(vaults, first_name)
        )
        listed = next(lists, ()) or [*listed, *others.require_all()]
    first, second = vault_named(listed, first_name), vault_named(listed, second_name)
    if first and second:
        return first, second
    available = format_names(sorted(vault.name for vault in listed)) or "none"
    if first is None:
        raise InputError(
            f"there is no vault {first_name} in the readable subscriptions; nothing was sent",
            hint=f"Vaults that were found: {available}.",
        )
    raise InputError(
        f"there is no vault {second_name} in the subscription of {first.name}; nothing was sent",
        hint=f"Vaults there: {available}. A key's backup opens in no other subscription.",
    )


async def _with_new_key(
    ctx: StepContext, vaults: Sequence[Vault], plan: PlannedVaultPair
) -> PlannedVaultPair:
    """Add the `operations` of the new key and, if its type and size are known, a `replacement`.

    The new key permits what SQL needs, and of the other operations those that every protector has.

    Raises:
        InputError: a default would make the new key weaker than a protector.
    """
    members = plan["group"]["members"]
    uris = [member["protector"]["uri"] for member in members if member["protector"]["uri"]]
    protectors = await each(partial(_read_protector, ctx, vaults), uris)
    old_keys = list({protector["name"]: protector for protector in protectors}.values())
    inherited = _INHERITED_OPERATIONS.intersection(*(old["operations"] for old in old_keys))
    operations = sorted(WRAP_OPERATIONS | inherited)
    if not ctx.values.get("key_type") or not ctx.values.get("key_size"):
        return {**plan, "operations": operations}
    new: KeyProperties = {
        "name": str(ctx.values["new_key"]),
        "kind": str(ctx.values["key_type"]),
        "bits": int(ctx.values["key_size"]),
        "curve": "",
        "operations": operations,
        "exportable": False,
    }
    defaulted = ctx.values.get(DEFAULTED.name) or ()
    for uri, old in zip(uris, protectors, strict=True):
        in_standard_vault = any(holds(vault, uri) and not vault.premium for vault in vaults)
        _refuse_weaker_default(old, new, defaulted, in_standard_vault=in_standard_vault)
    replacement: KeyReplacement = {"new": new, "old": old_keys}
    return {**plan, "operations": operations, "replacement": replacement}


async def _read_protector(ctx: StepContext, vaults: Sequence[Vault], uri: str) -> KeyProperties:
    """Return the properties of the version that a protector uses, from either vault.

    They are unknown if neither has that version enabled, because a disabled one shows no type.
    """
    key, wanted = key_parts(uri)
    for vault in sorted(vaults, key=lambda vault: not holds(vault, uri)):
        versions = await ctx.cloud.vaults.versions(vault, key)
        if wanted:
            versions = [version for version in versions if version.version == wanted.lower()]
        if versions and versions[-1].kty:
            return properties_of(versions[-1])
    return unknown_properties(f"{key}/{wanted}" if wanted else key)


def _refuse_weaker_default(
    old: KeyProperties, new: KeyProperties, defaulted: Sequence[str], *, in_standard_vault: bool
) -> None:
    """Refuse a type or size that may weaken the protector, unless a person has chosen it.

    Raises:
        InputError: it comes from a default. The message names the input.
    """
    # A Standard vault has only software keys.
    may_be_in_hsm = is_hsm_protected(old["kind"]) if old["kind"] else not in_standard_vault
    if "key_type" in defaulted and may_be_in_hsm and not is_hsm_protected(new["kind"]):
        state = f"is {old['kind']}" if old["kind"] else "can't be read, and may be RSA-HSM"
        raise InputError(
            f"the protector {old['name']} {state}, but the default of key_type would replace it"
            f" with a software key ({new['kind']}); nothing was sent",
            hint="Plan again with --input key_type=RSA-HSM, or with key_type=RSA if you want a"
            " software key.",
        )
    needed_bits = min(old["bits"], max(SQL_KEY_BITS))
    if "key_size" in defaulted and new["bits"] < needed_bits:
        raise InputError(
            f"the protector {old['name']} has {old['bits']} bits, but the default of key_size is"
            f" {new['bits']}; nothing was sent",
            hint=f"Plan again with --input key_size={needed_bits}.",
        )


def _describe_for_plan(vault: Vault) -> PlannedVault:
    """Return what the plan stores of a vault: enough for the commands that do a step manually."""
    return {"id": vault.id, "name": vault.name, "uri": vault.uri, "uses_roles": vault.uses_roles}


def _check_new_key_name(key: str, longest_vault: int) -> None:
    """Check that Key Vault and SQL accept the name of the new key, which is empty without one.

    Raises:
        InputError: the name has invalid characters, or is too long.
    """
    if key and not _KEY_NAME.fullmatch(key):
        raise InputError(
            f"new_key is {key!r}, which no vault takes as a name; nothing was sent",
            hint="Use letters, digits and hyphens, as in tde-2027.",
        )
    max_length = _MAX_COMBINED_NAME_LENGTH - longest_vault
    if len(key) > max_length:
        raise InputError(
            f"new_key has {len(key)} signs; nothing was sent",
            hint=f"For SQL it may have {max_length} next to these vaults' names.",
        )


async def _read_group(ctx: StepContext, name_or_id: str) -> VaultGroup:
    """Return a failover group as `sqlmi.groups` does, with the keys that each member has linked.

    Raises:
        InputError: the group or a member wasn't found.
    """
    group = await find_group(ctx, name_or_id)
    members = await gather(
        _read_member(ctx, PRIMARY, group.primary), _read_member(ctx, SECONDARY, group.secondary)
    )
    return {
        "name": group.name,
        "id": f"fog:{group.name}",
        "failover_group": {"name": group.name, "resource_group": group.resource_group},
        "members": list(members),
    }


async def _read_member(ctx: StepContext, role: str, instance_id: str) -> VaultGroupMember:
    sql, instance = ctx.cloud.sql, await read_group_instance(ctx, instance_id)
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
        "databases": [{"name": database.name, "status": database.status} for database in databases],
        "linked": sorted(row.uri for row in rows if row.uri),
        "protector": {"uri": protector.uri, "auto_rotation": protector.auto_rotation},
        "vault": "",
    }


async def observe_pair(ctx: StepContext) -> VaultPairState:
    """Read where the vaults are, how they are protected, and which of the keys they have.

    If a vault is in another tenant, no keys are read: `keys` is empty, and `new_key` is None.

    Raises:
        GuardError: a vault is gone.
    """
    pair, geographies = await gather(read_vault_pair(ctx), ctx.cloud.subscription.geographies())
    planned = ctx.plan["pair"]
    is_readable = all(_is_in_own_tenant(ctx, vault) for vault in pair)
    vaults: list[PairedVault] = [
        {
            "name": vault.name,
            "location": vault.location,
            "geography": geographies.get(vault.location, ""),
            "tenant": vault.tenant,
            "purge_protection": vault.purge_protection,
            "lets_in": vault.lets_in,
            "premium": vault.premium,
        }
        for vault in pair
    ]
    instances = [_describe_member(member, pair) for member in planned["group"]["members"]]
    facts: VaultPairState = {"vaults": vaults, "instances": instances, "keys": [], "new_key": None}
    if is_readable:
        facts["keys"] = await each(partial(_describe_key, ctx, pair), planned["keys"])
        facts["new_key"] = await _describe_new_key(ctx, pair, str(planned["new_key"]))
    return facts


def _describe_member(member: VaultGroupMember, pair: tuple[Vault, Vault]) -> VaultInstance:
    """Return an instance's role and protector as planned, and the vault in its region."""
    vault = vault_in(pair, member["location"])
    return {
        "name": member["name"],
        "role": member["role"],
        "location": member["location"],
        "protector": member["protector"]["uri"],
        "rotates": member["protector"]["auto_rotation"],
        "vault": vault.name if vault else "",
    }


def _is_in_own_tenant(ctx: StepContext, vault: Vault) -> bool:
    """Whether a vault is in this session's tenant. A vault of another tenant refuses its token."""
    return vault.tenant.lower() == ctx.where.tenant.lower()


async def _describe_key(ctx: StepContext, pair: tuple[Vault, Vault], key: str) -> VaultKey:
    """Describe a key's newest version in the first vault, and the key's state in the second."""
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


async def _describe_new_key(
    ctx: StepContext, pair: tuple[Vault, Vault], key: str
) -> NewKeyName | None:
    """Return which vaults have a key with the new name, and which runs created it.

    The result is None if the plan has no new key.
    """
    if not key:
        return None
    by_vault = await gather(*(ctx.cloud.vaults.versions(vault, key) for vault in pair))
    deleted = await gather(*(ctx.cloud.vaults.has_deleted(vault, key) for vault in pair))
    creators = {version.tags.get(RUN_TAG, "") for versions in by_vault for version in versions}
    taken_in = [vault.name for vault, versions in zip(pair, by_vault, strict=True) if versions]
    deleted_in = [vault.name for vault, is_deleted in zip(pair, deleted, strict=True) if is_deleted]
    return {
        "name": key,
        "made_by": sorted(creators),
        "taken_in": taken_in,
        "deleted_in": deleted_in,
    }


async def observe_new_key(ctx: StepContext) -> KeyReplacement | None:
    """Return the planned key and the protectors that it replaces; None if the plan lacks them."""
    replacement: KeyReplacement | None = ctx.plan["pair"].get("replacement")
    return replacement


FACTS: Final = (
    FactSpec("vault-pair", observe_pair, needs=Needs(("keyvault.pair",))),
    FactSpec("new-key", observe_new_key, needs=Needs(("keyvault.pair",))),
)

DISCOVERIES: Final = (
    DiscoverySpec(
        "keyvault.pair",
        discover_pair,
        (
            Parameter("first_vault", "the vault that has the keys", type="string"),
            Parameter("second_vault", "the vault that is to have them, too", type="string"),
            Parameter(
                "failover_group", "name or id of the group whose instances use them", type="string"
            ),
            Parameter("new_key", "name of a new protector", required=False, type="string"),
            Parameter("key_type", "its type: RSA or RSA-HSM", required=False, type="string"),
            Parameter("key_size", "its size in bits", required=False, type="int"),
            DEFAULTED,
        ),
    ),
)
