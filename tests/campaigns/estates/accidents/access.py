"""Read from the lab's own store which links are broken, and who has which access."""

from collections.abc import Iterator, Mapping
from pathlib import Path

from campaigns.estates import vault_truth
from campaigns.estates.truth import User, Version, read_truth
from drengine.lab import service_documents
from drengine.lab.accidents import list_consumers
from drengine.lab.arm import resource as hsms
from drengine.lab.arm.vaults import stored_name
from drengine.lab.hsm import keystore, network, roles, state
from drengine.lab.http_messages import LabFault
from drengine.lab.sql import state as sql
from drengine.lab.store import Tx, reading

BrokenLinks = Mapping[str, frozenset[str]]
"""By the name of each consumer that can't use its key."""
EVERY_NETWORK = "the firewall admits every network"


def read_broken_links(home: Path, now_ms: int, *, is_sql_trusted: bool) -> BrokenLinks:
    users = [user for user in read_truth(home).users if user.needs]
    with reading(home / "lab.db", now_ms) as tx:
        links = {
            user.name: frozenset(_list_broken(tx, user, is_sql_trusted=is_sql_trusted))
            for user in users
        }
        for _, resource in tx.find(service_documents.KIND):
            if "names" in resource:
                links[resource["name"]] = frozenset(_list_broken_of_mention(tx, resource["names"]))
    return {name: broken for name, broken in links.items() if broken}


def _list_broken_of_mention(tx: Tx, uri: str) -> Iterator[str]:
    """A mention has no role, and names a key that may be broken."""
    _, _, host, _, key, number = uri.split("/")
    store = host.partition(".")[0]
    name = stored_name(store) if store in vault_truth.read_vaults(tx) else store
    yield "role"
    if tx.require(state.HSM, name, LookupError(name))["phase"] == state.DELETED:
        yield "hsm"
    if not _is_usable(tx, (name, key, number)):
        yield "key"


def _list_broken(tx: Tx, user: User, *, is_sql_trusted: bool) -> Iterator[str]:
    if not user.principal:
        yield "identity"
    vaults = vault_truth.read_vaults(tx)
    for store, key, number in user.needs:
        name = stored_name(store) if store in vaults else store
        hsm = tx.require(state.HSM, name, LookupError(name))
        if hsm["phase"] == state.DELETED:
            yield "hsm"
        elif not _reaches(tx, user, hsm, is_sql_trusted=is_sql_trusted):
            yield "network"
        has_role = roles.is_allowed(tx, name, user.principal, "/keys/unwrap/action", f"/keys/{key}")
        if store in vaults:
            has_role = vault_truth.may_use(tx, vaults[store], user.principal, key)
        if user.principal and not has_role:
            yield "role"
        if not _is_usable(tx, (name, key, number)):
            yield "key"


def _reaches(tx: Tx, user: User, hsm: sql.Doc, *, is_sql_trusted: bool) -> bool:
    kind, consumer = next(pair for pair in list_consumers(tx) if pair[1]["name"] == user.name)
    vnet = sql.network_of(consumer) if kind == sql.INSTANCES else ""
    try:
        is_private = bool(vnet) and network.route(tx, vnet, state.host_of(hsm["name"]))
        origin = network.Origin("192.0.2.1", private=is_private, trusted=is_sql_trusted or not vnet)
        network.require_access(tx, hsm, origin)
    except network.NoRoute, LabFault:
        return False
    return True


def _is_usable(tx: Tx, needed: Version) -> bool:
    hsm, name, number = needed
    key = tx.get(keystore.KEY, keystore.document_key(hsm, name))
    if key is None:
        return False
    (version,) = (version for version in key["versions"] if version["version"] == number)
    attributes, now = version["attributes"], tx.now_ms // 1000
    is_within_dates = attributes.get("nbf", 0) <= now < attributes.get("exp", now + 1)
    can_wrap = {"wrapKey", "unwrapKey"} <= set(version["ops"])
    return attributes["enabled"] and is_within_dates and can_wrap


def read_access(home: Path, hsm: str, names: Mapping[str, str]) -> set[str]:
    """Return one phrase for each thing that somebody may do.

    Parameters:
        names: by principal, so that a consumer's new identity compares with its old one.
    """
    with reading(home / "lab.db", 2**62) as tx:
        keys = [key for _, key in tx.find(keystore.KEY, f"{hsm}/")]
        access = set(_describe_network(tx))
        for key in keys:
            operations = (name for version in key["versions"] for name in version["ops"])
            access |= {f"{key['name']} permits {operation}" for operation in operations}
        scopes = ["/", "/keys", *(f"/keys/{key['name']}" for key in keys)]
        for _, assignment in roles.assignments(tx, hsm):
            who = names.get(assignment["principal"], assignment["principal"])
            role = roles.BUILT_IN.get(assignment["definition"], ["a custom role"])[0]
            covered = (
                scope for scope in scopes if assignment["scope"] in roles.scopes_above(scope)
            )
            access |= {f"{who} is {role} on {scope}" for scope in covered}
    return access


def _describe_network(tx: Tx) -> Iterator[str]:
    for _, connection in tx.find(network.CONNECTION):
        yield f"an endpoint admits {connection['network']}"
    for _, document in tx.find(hsms.HSM):
        properties = document["resource"]["properties"]
        rules = properties["networkAcls"]
        if rules["bypass"] == "AzureServices":
            yield "the firewall admits trusted services"
        if properties["publicNetworkAccess"] != "Disabled":
            yield from (f"the firewall admits {rule['value']}" for rule in rules["ipRules"])
            if rules["defaultAction"] != "Deny":
                yield EVERY_NETWORK
