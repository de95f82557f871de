"""Give an estate each kind of consumer, and read from the lab's own state which have their key."""

from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

from drengine.lab.blob.domain import ARM_ACCOUNTS
from drengine.lab.consumers import disk_sets
from drengine.lab.hsm import keystore, regions
from drengine.lab.hsm.state import HSM, host_of
from drengine.lab.spec import MAIN, ConsumerSpec, EstateSpec, InstanceSpec
from drengine.lab.sql import activity
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx

_KEY = "app-wrap"
_ROLES = (
    "Disk Encryption Set Operator for Managed Disks",
    "Storage Account Contributor",
    "SQL Server Contributor",
)


def add_consumers(estate: EstateSpec) -> EstateSpec:
    """Return the estate with a disk encryption set, a storage account and a SQL Database server."""
    region = estate.location
    subscription = estate.standalone[0].subscription if estate.standalone else MAIN
    disks = ConsumerSpec("disks", region, _KEY, subscription=subscription)
    files = ConsumerSpec("files", region, _KEY, subscription=subscription)
    server = InstanceSpec("shop", region, ("orders",), _KEY, subscription=subscription)
    # Whoever may switch the instances may switch these, too.
    grants = [grant for grant in estate.roles if grant.role == "SQL Managed Instance Contributor"]
    roles = [replace(grant, role=role) for grant in grants for role in _ROLES]
    return replace(
        estate,
        roles=(*estate.roles, *(role for role in roles if role not in estate.roles)),
        disk_encryption_sets=estate.disk_encryption_sets or (disks,),
        storage_accounts=estate.storage_accounts or (files,),
        sql_servers=estate.sql_servers or (server,),
    )


def read_key_states(tx: Tx, hsm: str) -> dict[str, bool]:
    """Return for each consumer's name whether it has its key from this HSM."""
    states = {}
    for kind in (disk_sets.KIND, ARM_ACCOUNTS):
        for _, resource in tx.find(kind):
            if resource.get("held"):
                is_ready = resource.get("ready_ms", 0) <= tx.now_ms
                states[resource["name"]] = is_ready and _holds(tx, hsm, resource["held"]["uri"])
    for kind in (sql.INSTANCES, sql.SERVERS):
        for key, server in tx.find(kind):
            if kind == sql.INSTANCES and sql.state_of(server) == sql.STOPPED:
                continue  # no recovery waits for it
            databases = [database for _, database in sql.databases(tx, key)]
            states[server["name"]] = all(_is_served(tx, hsm, database) for database in databases)
    return states


def find_unswitchable(tx: Tx, hsm: str) -> dict[str, str]:
    """Return the consumers that the lab doesn't let switch to this HSM, each with the reason."""
    reasons = {}
    for _, account in tx.find(ARM_ACCOUNTS):
        if account.get("held") and urlsplit(account["held"]["uri"]).hostname != host_of(hsm):
            reasons[account["name"]] = "a storage account needs its old key to be switched"
    target = tx.get(HSM, hsm)
    for _, disks in tx.find(disk_sets.KIND):
        if target and disks["location"] not in regions.regions_of(target):
            reasons[disks["name"]] = "the HSM is in another region"
    return reasons


def _is_served(tx: Tx, hsm: str, database: dict[str, Any]) -> bool:
    # A secondary database that was cut off stays inaccessible with any key, until it is reseeded.
    is_usable = database["status"] != "Inaccessible" or activity.needs_reseeding(database)
    return is_usable and _holds(tx, hsm, database["key_uri"])


def _holds(tx: Tx, hsm: str, key_uri: str) -> bool:
    """Whether a key's address names this HSM, and the HSM is active and has the key."""
    address = urlsplit(key_uri)
    if address.hostname != host_of(hsm) or (tx.get(HSM, hsm) or {}).get("phase") != "active":
        return False
    key_name = address.path.split("/")[2]
    return tx.get(keystore.KEY, f"{hsm}/{key_name}") is not None
