"""Move the estate to a second HSM in another region, as a recovery does that has ended.

The second HSM has the security domain, keys and roles of the source, and every instance uses it.
Disk encryption sets, storage accounts and SQL Database servers stay with the source.
Its newest key and the newest version of the key that most instances use were made there since: the
source lacks them.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.lab import private_access
from drengine.lab.arm import resource as hsms
from drengine.lab.arm import scope as arm_scope
from drengine.lab.consumers import estate as consumers
from drengine.lab.hsm import keystore, roles, state
from drengine.lab.http_messages import LabFault
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx

_RECOVERY_SUFFIX: Final = "-dr"


def recover_elsewhere(tx: Tx, target: str) -> dict[str, Any]:
    """Move the estate to a second HSM in another region, as a finished recovery does.

    The new HSM is named `target`, by default the source's name with `-dr`. It has the security
    domain, keys and roles of the source, and every instance uses it. Disk encryption sets, storage
    accounts and SQL Database servers stay with the source. The source lacks one key and one key
    version, as if they had been created after the recovery.
    """
    source, name = make_second_hsm(tx, target, _RECOVERY_SUFFIX)
    _switch_instances(tx, source, name)
    for key, group in list(tx.find(sql.GROUPS)):
        swapped = {"primary": group["secondary"], "secondary": group["primary"]}
        tx.put(sql.GROUPS, key, {**group, **swapped})
    _remove_newest_keys(tx, source)
    return {"target": name}


def make_second_hsm(tx: Tx, target: str, suffix: str, group: str = "") -> tuple[str, str]:
    """Copy the source HSM into the region of the secondary instances; return both names.

    The new HSM is named `target`, by default the source's name with `suffix`. It is in the resource
    group with the id `group`, by default the source's.

    Raises:
        LabFault: the source is gone, or the name is taken.
    """
    estate = tx.get(arm_scope.META, arm_scope.ESTATE) or {}
    source = str(estate.get("source_hsm", ""))
    name = target or f"{source}{suffix}"
    document = next(
        (hsm for _, hsm in tx.find(hsms.HSM) if hsm["resource"]["name"].lower() == source.lower()),
        None,
    )
    if document is None or tx.get(state.HSM, name.lower()) is not None:
        raise LabFault(409, "Conflict", f"'{source}' is gone, or there is an HSM '{name}' already.")
    failover_groups = [failover_group for _, failover_group in tx.find(sql.GROUPS)]
    secondary_regions = [
        sql.instance(tx, failover_group["secondary"])["location"]
        for failover_group in failover_groups
    ]
    source_resource = document["resource"]
    group_id = group or source_resource["id"].partition("/providers/")[0]
    region = secondary_regions[0] if secondary_regions else source_resource["location"]
    _copy_hsm(tx, document, name, region, group_id)
    private_access.connect_to_hubs(tx, f"{group_id}/providers/{hsms.PROVIDER}/{name}")
    return source, name


def _copy_hsm(tx: Tx, document: dict[str, Any], name: str, location: str, group_id: str) -> None:
    """Create a single-region HSM with the security domain, keys and roles of `document`."""
    source_resource = document["resource"]
    source, copy = source_resource["name"].lower(), name.lower()
    properties = {
        **source_resource["properties"],
        "hsmUri": f"https://{name}.{state.ZONE}/",
        "enablePurgeProtection": True,
        "regions": [],
    }
    arm_id = f"{group_id}/providers/{hsms.PROVIDER}/{name}"
    resource_changes = {"id": arm_id, "name": name, "location": location}
    resource = {**source_resource, **resource_changes, "properties": properties}
    tx.put(hsms.HSM, arm_id.lower(), {**document, "resource": resource, "created_ms": tx.now_ms})
    state_changes = {"name": copy, "display_name": name, "arm_id": arm_id, "location": location}
    tx.put(state.HSM, copy, {**(tx.get(state.HSM, source) or {}), **state_changes, "regions": []})
    tx.put(state.DOMAIN, copy, tx.get(state.DOMAIN, source) or {})
    for kind in (keystore.KEY, roles.ASSIGNMENT):
        for key, stored in list(tx.find(kind, f"{source}/")):
            tx.put(kind, f"{copy}/{key.removeprefix(f'{source}/')}", stored)


def link_keys(tx: Tx, source: str, name: str) -> None:
    """On every instance, link the HSM `name`'s copy of each key that is linked already."""
    for key, _ in list(tx.find(sql.INSTANCES)):
        for _, row in list(sql.linked_keys(tx, key)):
            label = f"{name}_{row['name'].partition('_')[2]}"
            uris = {
                part: _replace_hsm_name(row[part], source, name) for part in ("uri", "resolved_uri")
            }
            tx.put(sql.KEYS, sql.key_key(key, label), {**row, **uris, "name": label})


def _replace_hsm_name(uri: str, source: str, name: str) -> str:
    return uri.replace(f"//{source}.", f"//{name}.")


def _switch_instances(tx: Tx, source: str, name: str) -> None:
    """Switch every instance's protector and every database to the keys of the HSM `name`."""
    link_keys(tx, source, name)
    for key, instance in list(tx.find(sql.INSTANCES)):
        if instance["protector"]["type"] == sql.VAULT_KEY:
            label = f"{name}_{instance['protector']['name'].partition('_')[2]}"
            protector = {**instance["protector"], "name": label}
            tx.put(sql.INSTANCES, key, {**instance, "protector": protector})
        for database_key, database in list(sql.databases(tx, key)):
            key_uri = _replace_hsm_name(database["key_uri"], source, name)
            tx.put(sql.DATABASES, database_key, {**database, "key_uri": key_uri})


def _remove_newest_keys(tx: Tx, source: str) -> None:
    """Remove from the source HSM what counts as created after the recovery.

    That is the last key that no instance links, and the newest version of the key with the most
    versions, if an instance links that key.
    """
    linked_names = {row["uri"].split("/keys/")[1].split("/")[0] for _, row in tx.find(sql.KEYS)}
    # Other consumers stay with the source, so their keys must stay complete.
    consumer_keys = consumers.keys_of(tx)
    keys = {
        store_key: document
        for store_key, document in tx.find(keystore.KEY, f"{source.lower()}/")
        if document["name"] not in consumer_keys
    }
    if not keys:
        return
    unlinked = [store_key for store_key in keys if keys[store_key]["name"] not in linked_names]
    if unlinked:
        tx.delete(keystore.KEY, unlinked[-1])
    rotated_store_key = max(keys, key=lambda store_key: len(keys[store_key]["versions"]))
    rotated = keys[rotated_store_key]
    if len(rotated["versions"]) <= 1 or rotated["name"] not in linked_names:
        return
    newest = rotated["versions"].pop()["version"]
    tx.put(keystore.KEY, rotated_store_key, rotated)
    for key, row in list(tx.find(sql.KEYS)):
        if row["uri"].startswith(f"https://{source}.") and row["uri"].endswith(newest):
            tx.delete(sql.KEYS, key)
