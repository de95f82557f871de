"""Turn the result of the search for key users into what `recover` compares. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drengine.actions.key_use.instances import as_instance, is_among
from drengine.actions.lookup.lineage import hsm_of_key
from drengine.app.recover.coverage import KeyInUse
from drengine.model.addresses import is_on_host
from drengine.model.cloud import Instance, RoleAssignment
from drengine.model.consumers import kind_of
from drengine.model.inventory import Inventory
from drengine.model.key_users import KeyUsers


def protectors(
    users: KeyUsers, inventory: Inventory, written_off: Sequence[str] = ()
) -> Iterator[tuple[Instance, str]]:
    """Yield each instance with the URI of its protector.

    For an instance that could not be read, or was skipped, the inventory's record is used.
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
    for instance, uri in protectors(users, inventory, written_off):
        if name := hsm_of_key(uri, suffix):
            by_hsm.setdefault(name, []).append(instance)
    return by_hsm


def keys_in_use(
    users: KeyUsers, inventory: Inventory, written_off: Sequence[str] = ()
) -> list[KeyInUse]:
    """Return the HSM's key versions that resources are encrypted under, not those only linked."""
    protector_keys = [
        KeyInUse.of(f"SQL managed instance {instance.name}", uri, is_protector=True)
        for instance, uri in protectors(users, inventory)
        if is_on_host(uri, users.host) and not is_among(instance.id, written_off)
    ]
    return protector_keys + [
        KeyInUse.of(
            f"{kind_of(consumer.type).singular} {consumer.name}",
            consumer.used_uri or consumer.key_uri,
        )
        for consumer in users.consumers
        if is_on_host(consumer.key_uri, users.host)
    ]


def with_recorded_roles(users: KeyUsers, inventory: Inventory, operator: str) -> KeyUsers:
    """Add the lost HSM's role assignments: they reveal consumers in unreadable subscriptions."""
    roles = (
        RoleAssignment("", assignment["scope"], assignment["role"], assignment["principal"])
        for assignment in inventory.get("roles") or ()
    )
    return users.with_roles(roles, operator, inventory.get("roles_without_key_use") or ())
