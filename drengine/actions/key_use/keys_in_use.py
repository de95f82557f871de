"""List the key version that each consumer of an HSM is encrypted under. Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from drengine.actions.key_use.instances import as_instance
from drengine.actions.lookup.lineage import hsm_of_key
from drengine.actions.lookup.target import key_parts
from drengine.common.addresses import is_on_host
from drengine.common.azure_ids import is_among, part_of_id
from drengine.common.errors import DrError
from drengine.estate.azure_resources import Instance
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, kind_of
from drengine.estate.consumers.named_servers import list_server_keys
from drengine.estate.differences.inventory_losses import version_id
from drengine.estate.differences.known_versions import KnownVersion, list_known_versions
from drengine.estate.inventory import Inventory


@dataclass(frozen=True, slots=True)
class KeyInUse:
    """The key version that one resource is encrypted under.

    Attributes:
        user: the resource, with its kind.
        key: the key's name in lower case; empty if Azure shows only the address of the HSM.
        version: in lower case; empty if Azure does not show which version is used.
        is_protector: whether the key is the TDE protector of a managed instance.
        is_listed: whether `drengine.yaml` lists the key for a SQL Server on a machine.
        possible_versions: if it is listed without a version, the recorded versions. The server
            may use any of them.
    """

    user: str
    key: str
    version: str
    is_protector: bool = False
    is_listed: bool = False
    possible_versions: frozenset[str] = frozenset()

    @staticmethod
    def of(user: str, uri: str, *, is_protector: bool = False) -> KeyInUse:
        """Return the key version that a resource with this key URI uses."""
        try:
            key, version = key_parts(uri)
        except DrError:  # it is only the address of the HSM
            key = version = ""
        return KeyInUse(user, key.lower(), version.lower(), is_protector)

    def __str__(self) -> str:
        key = "/".join(filter(None, (self.key, self.version[:8])))
        return f"{self.user} (key {key or 'unknown'})"


def _instances_with_protector(
    users: KeyUsers, inventory: Inventory, written_off: Sequence[str] = ()
) -> Iterator[tuple[Instance, str]]:
    """Yield each managed instance, running or stopped, with the URI of its TDE protector.

    For an instance that could not be read, or that is in `written_off` (confirmed as lost), the
    inventory's record is used.
    """
    for with_keys in users.instances:
        yield with_keys.instance, with_keys.protector.uri
    for stopped in users.stopped:
        yield stopped.instance, stopped.protector_uri
    for recorded in inventory.get("instances") or ():
        if str(recorded["id"]).lower() in users.errors or is_among(recorded["id"], written_off):
            yield as_instance(recorded), str((recorded.get("protector") or {}).get("uri") or "")


def instances_by_hsm(
    users: KeyUsers, inventory: Inventory, suffix: str, written_off: Sequence[str] = ()
) -> dict[str, list[Instance]]:
    """Return by HSM name, in lower case, the instances whose protector is a key of that HSM."""
    by_hsm: dict[str, list[Instance]] = {}
    for instance, uri in _instances_with_protector(users, inventory, written_off):
        if name := hsm_of_key(uri, suffix):
            by_hsm.setdefault(name, []).append(instance)
    if not inventory and (name := hsm_of_key(f"https://{users.host}/", suffix)):
        for instance in _only_indexed(users, written_off):
            by_hsm.setdefault(name, []).append(instance)
    return by_hsm


def _only_indexed(users: KeyUsers, written_off: Sequence[str]) -> Iterator[Instance]:
    """Yield the consumers that Resource Graph names, but that no list and no read has shown."""
    for instance in users.listed:
        key = instance.id.lower()
        if key not in users.expected or part_of_id(key, "subscriptions") not in users.unlisted:
            continue
        if is_among(key, written_off) or (key in users.errors and users.errors[key].transient):
            yield instance


def name_user(resource_type: str, name: str) -> str:
    """Return the `KeyInUse.user` of a resource."""
    return f"{kind_of(resource_type).singular} {name}"


def keys_in_use(
    users: KeyUsers, inventory: Inventory, written_off: Sequence[str] = ()
) -> list[KeyInUse]:
    """Return the HSM's key version that each instance and other consumer is encrypted under.

    A key that is linked to an instance, but isn't its TDE protector, doesn't count. The keys that
    are listed for SQL Servers on machines do.

    Parameters:
        inventory: supplies the protectors of instances that could not be read.
        written_off: instances to leave out, because the user has confirmed them as lost.
    """
    protector_keys = [
        KeyInUse.of(name_user(MANAGED_INSTANCE, instance.name), uri, is_protector=True)
        for instance, uri in _instances_with_protector(users, inventory)
        if is_on_host(uri, users.host) and not is_among(instance.id, written_off)
    ]
    consumer_keys = [
        KeyInUse.of(
            name_user(consumer.type, consumer.name),
            consumer.used_uri or consumer.key_uri,
        )
        for consumer in users.consumers
        if is_on_host(consumer.key_uri, users.host)
    ]
    return [*protector_keys, *consumer_keys, *_listed_keys(users, inventory)]


def list_protectors(
    users: KeyUsers,
    inventory: Inventory,
    written_off: Sequence[str],
    later_records: Sequence[KnownVersion] = (),
) -> list[KnownVersion]:
    """Return what is known of the version that each consumer is encrypted under.

    Parameters:
        later_records: what a newer inventory says of the versions; it takes precedence.
    """
    known: dict[tuple[str, str], KnownVersion] = {}
    recorded = [*list_known_versions(inventory), *later_records]
    for key in sorted(recorded, key=lambda key: key.created_ms):
        known[key.name, key.version] = known[key.name, ""] = key
    used = ((key.key, key.version) for key in keys_in_use(users, inventory, written_off))
    return [known[version] for version in used if version in known]


def _listed_keys(users: KeyUsers, inventory: Inventory) -> Iterator[KeyInUse]:
    for server, key, version in list_server_keys(users.sql_servers):
        recorded = () if version else map(version_id, inventory.get("keys") or ())
        possible = frozenset(number for name, number in recorded if name == key)
        yield KeyInUse(server, key, version, is_listed=True, possible_versions=possible)
