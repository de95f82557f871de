"""Work out what a recovery has changed for the code that describes an estate.

`ROWS` has a row for each resource type of the azurerm provider. Nothing here reads Azure.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from drengine.actions.inventory.compare_endpoints import connection_of
from drengine.ceremony.documents.terraform import Managed, hcl
from drengine.model.cloud import FailoverGroup, HsmResource, Protector, RoleAssignment, hsm_entry
from drengine.model.endpoints import Endpoint, connection_in
from drengine.model.extensions import DiagnosticSetting, Lock
from drengine.model.ids import is_same_id, name_for_hsm, part_of_id, region_key
from drengine.model.inventory import HsmEntry, Inventory
from drengine.model.lineage import PREDECESSOR_TAG

HSM: Final = "azurerm_key_vault_managed_hardware_security_module"
KEY: Final = f"{HSM}_key"
LOCAL_ROLE: Final = f"{HSM}_role_assignment"
PROTECTOR: Final = "azurerm_mssql_managed_instance_transparent_data_encryption"
GROUP: Final = "azurerm_mssql_managed_instance_failover_group"
ENDPOINT: Final = "azurerm_private_endpoint"
RECORD: Final = "azurerm_private_dns_a_record"
LOCK: Final = "azurerm_management_lock"
DIAGNOSTICS: Final = "azurerm_monitor_diagnostic_setting"
AZURE_ROLE: Final = "azurerm_role_assignment"


@dataclass(frozen=True, slots=True)
class Before:
    """The lost HSM.

    Attributes:
        uri: without a slash at its end.
        inventory: empty if there is none.
    """

    name: str
    id: str
    uri: str
    inventory: Inventory

    def owns(self, resource: str) -> bool:
        """Whether an id is this HSM's, or that of something in or on it."""
        return self._prefix.match(resource) is not None

    def moved_to(self, hsm: HsmResource, resource: str) -> str:
        """Return the id that something of this HSM has on another one."""
        start = hsm.id if resource.startswith("/") else hsm.uri.rstrip("/")
        return self._prefix.sub(lambda _: start, resource)

    @property
    def _prefix(self) -> re.Pattern[str]:
        return re.compile(f"(?i)^(?:{re.escape(self.id)}|{re.escape(self.uri)})(?=$|[/|])")


@dataclass(frozen=True, slots=True)
class Now:
    """What Azure has now.

    Attributes:
        keys: name -> its newest version.
        protectors: by the id of their instance.
        documents: resource type -> Resource Manager's documents that belong to the HSM.
        unread: resource type -> why it could not be read.
    """

    hsm: HsmResource
    keys: Mapping[str, str] = field(default_factory=dict)
    roles: Sequence[RoleAssignment] = ()
    protectors: Mapping[str, Protector] = field(default_factory=dict)
    groups: Sequence[FailoverGroup] = ()
    documents: Mapping[str, Sequence[Mapping[str, Any]]] = field(default_factory=dict)
    unread: Mapping[str, str] = field(default_factory=dict)

    @property
    def uri(self) -> str:
        """The HSM's URI, without a slash at its end."""
        return self.hsm.uri.rstrip("/")


@dataclass(frozen=True, slots=True)
class Edit:
    """One resource before and after the recovery.

    Attributes:
        old_id: empty if it is not known; `new_id`: empty if the resource is missing now.
        arguments: those whose value has changed.
        ignored: for `ignore_changes`; `is_kept`: whether it gets `prevent_destroy`.
        actual: Azure's values of ignored arguments, for a module that has no `ignore_changes`.
        grant: as in `Managed`. A role assignment that was created again has another name.
        address: empty if no state has the resource.
        twin: another address at which the state already has `new_id`.
    """

    name: str
    old_id: str
    new_id: str
    arguments: Mapping[str, object] = field(default_factory=dict)
    ignored: tuple[str, ...] = ()
    is_kept: bool = False
    note: str = ""
    actual: Mapping[str, object] = field(default_factory=dict)
    grant: str = ""
    type: str = ""
    address: str = ""
    twin: str = ""

    @property
    def has_moved(self) -> bool:
        """Whether the state needs another id."""
        return _plain(self.old_id) != _plain(self.new_id)

    @property
    def has_changed(self) -> bool:
        """Whether people have to do anything about it."""
        return self.has_moved or bool(self.arguments or self.ignored)


def _plain(resource: str) -> str:
    return re.sub("/+", "/", resource.lower())


def _last(resource: object) -> str:
    return str(resource).rpartition("/")[2]


def _differing(old: Mapping[str, object], new: Mapping[str, object]) -> dict[str, object]:
    return {
        name: one for name, one in new.items() if str(old.get(name)).lower() != str(one).lower()
    }


def _hsm_arguments(hsm: HsmEntry) -> dict[str, object]:
    return {
        "name": hsm.get("name"),
        "resource_group_name": part_of_id(str(hsm.get("id")), "resourceGroups"),
        "location": region_key(str(hsm.get("location"))),
        "sku_name": hsm.get("sku"),
        "purge_protection_enabled": hsm.get("purge_protection"),
        "soft_delete_retention_days": hsm.get("soft_delete_days"),
        "public_network_access_enabled": str(hsm.get("public_access")).lower() != "disabled",
    }


def _hsm(before: Before, now: Now) -> Iterator[Edit]:
    old, hsm = before.inventory.get("hsm") or {}, now.hsm
    arguments = _differing(_hsm_arguments(old) if old else {}, _hsm_arguments(hsm_entry(hsm)))
    edit = Edit(hsm.name, before.id, hsm.id, arguments)
    ignored: list[str] = []
    actual: dict[str, object] = {}
    notes = []
    if edit.has_moved or set(old.get("admins") or ()) != set(hsm.admins):
        ignored.append("admin_object_ids")
        actual["admin_object_ids"] = sorted(hsm.admins)
        notes.append("Other initial administrators would replace the HSM.")
    if edit.has_moved:
        activation = ("security_domain_key_vault_certificate_ids", "security_domain_quorum")
        ignored += activation
        actual |= dict.fromkeys(activation)
        notes.append("With certificates, an apply would download a new security domain.")
    if part_of_id(before.id, "subscriptions") not in (part_of_id(hsm.id, "subscriptions"), UNKNOWN):
        notes.append("The HSM is in another subscription: its resources need a provider for that.")
    for name, value in sorted(hsm.tags.items()):
        is_new = edit.has_moved or value != (old.get("tags") or {}).get(name)
        if name.startswith("drengine-") and is_new:
            ignored.append(tag_argument(name))
    if tag_argument(PREDECESSOR_TAG) in ignored:
        actual[tag_argument(PREDECESSOR_TAG)] = hsm.tags[PREDECESSOR_TAG]
    yield replace(edit, ignored=tuple(ignored), actual=actual, is_kept=True, note=" ".join(notes))


def tag_argument(name: str) -> str:
    """Return how `ignore_changes` refers to a tag."""
    return f"tags[{hcl(name)}]"


def _keys(before: Before, now: Now) -> Iterator[Edit]:
    for name in sorted(now.keys):
        edit = Edit(name, f"{before.uri}/keys/{name}", f"{now.uri}/keys/{name}", is_kept=True)
        if edit.has_moved and before.name.lower() in name.lower():
            note = "The key keeps its name. Another name would replace it with a NEW key."
            edit = replace(edit, ignored=("name",), actual={"name": name}, note=note)
        yield edit


def _local_roles(before: Before, now: Now) -> Iterator[Edit]:
    earlier = {
        (role["scope"], role["principal"], role["role"]): role.get("name")
        for role in before.inventory.get("roles") or ()
    }
    for role in now.roles:
        name = earlier.get((role.scope, role.principal, role.role)) or role.name
        path = f"/{role.scope}/providers/Microsoft.Authorization/roleAssignments/"
        arguments = _differing({"name": name}, {"name": role.name})
        edit = Edit(
            role.name, f"{before.uri}{path}{name}", f"{now.uri}{path}{role.name}", arguments
        )
        if edit.has_moved and before.name.lower() in role.scope.lower():
            edit = replace(edit, ignored=("scope",), actual={"scope": role.scope})
        yield edit


def _protectors(before: Before, now: Now) -> Iterator[Edit]:
    recorded = before.inventory.get("instances") or ()
    earlier = {str(one["id"]).lower(): one.get("protector") or {} for one in recorded}
    for instance, one in sorted(now.protectors.items()):
        if not one.uri.lower().startswith(f"{now.uri.lower()}/"):
            continue
        old = earlier.get(instance.lower(), {})
        arguments = _differing(
            {
                "managed_hsm_key_id": old.get("uri"),
                "auto_rotation_enabled": old.get("auto_rotation"),
            },
            {"managed_hsm_key_id": one.uri, "auto_rotation_enabled": one.auto_rotation},
        )
        note = "Never destroy this resource: that switches the instance to a service-managed key."
        if "managed_hsm_key_id" in arguments:
            note += " If the code has `key_vault_key_id`, replace it with this argument."
            if now.keys.get(part_of_id(one.uri, "keys")) != _last(one.uri):
                note += " Don't use the key's `versioned_id`: that may be another version."
        own = f"{instance}/encryptionProtector/current"
        yield Edit(_last(instance), own, own, arguments, note=note)


def _endpoints(before: Before, now: Now) -> Iterator[Edit]:
    recorded = [Endpoint.from_json(one) for one in before.inventory.get("endpoints") or ()]
    for doc in now.documents.get(ENDPOINT, ()):
        own, name = doc["properties"], _last(doc["id"])
        alike = [one for one in recorded if is_same_id(one.subnet, own["subnet"]["id"])]
        named = (one for one in alike if is_same_id(one.for_hsm(now.hsm.name).id, doc["id"]))
        old = next(named, alike[0] if alike else None)
        edit = Edit(name, old.id if old else "", doc["id"])
        if not edit.has_moved and _is_as_recorded(doc, old):
            yield edit
            continue
        connection, is_manual = connection_in(doc)
        arguments: dict[str, object] = {}
        ignored = ["private_service_connection", "custom_network_interface_name"]
        actual: dict[str, object] = {
            "private_service_connection.name": connection,
            "private_service_connection.is_manual_connection": is_manual,
            "custom_network_interface_name": own.get("customNetworkInterfaceName") or None,
        }
        note = "It was created again. Any difference in these arguments would replace it."
        if edit.has_moved:
            arguments = {
                "name": name,
                "resource_group_name": part_of_id(doc["id"], "resourceGroups"),
            }
            note += " The old endpoint stays in Azure until someone deletes it."
        if edit.has_moved or _address_names(doc):
            ignored.append("ip_configuration")
        if _address_names(doc):
            actual["ip_configuration.name"] = _address_names(doc)[0]
        elif old and old.is_static:
            actual["ip_configuration"] = None
        if connection_of(doc)[1] != "approved":
            note += " The connection is not approved yet."
        ignored += ["private_dns_zone_group"] if old and old.zones else []
        yield replace(edit, arguments=arguments, ignored=tuple(ignored), actual=actual, note=note)


def _address_names(endpoint: Mapping[str, Any]) -> list[str]:
    """Return the names of an endpoint's static IP configurations."""
    configurations = endpoint["properties"].get("ipConfigurations") or ()
    return [str(configuration.get("name")) for configuration in configurations]


def _is_as_recorded(endpoint: Mapping[str, Any], recorded: Endpoint | None) -> bool:
    """Whether an endpoint that has its old id still has the arguments that the code gave it."""
    if "default" in _address_names(endpoint):
        return False  # drengine's name for a static address; the inventory lacks the original one
    connection, is_manual = connection_in(endpoint)
    if recorded is None or not recorded.connection:
        # Without a recorded name, drengine names the connection after the endpoint.
        return connection != _last(endpoint["id"])
    return (connection, is_manual) == (recorded.connection, recorded.is_manual)


def _records(before: Before, now: Now) -> Iterator[Edit]:
    for doc in now.documents.get(RECORD, ()):
        zone, _, name = str(doc["id"]).rpartition("/")
        edit = Edit(name, f"{zone}/{before.name.lower()}", doc["id"])
        addresses = sorted(one["ipv4Address"] for one in doc["properties"].get("aRecords") or ())
        earlier = {one.get("address") for one in before.inventory.get("endpoints") or ()}
        arguments: dict[str, object] = {"name": name} if edit.has_moved else {}
        arguments |= {} if earlier.issuperset(addresses) else {"records": addresses}
        yield replace(edit, arguments=arguments)


def _recorded_name(
    before: Before, now: Now, kind: type[Lock | DiagnosticSetting], name: str
) -> str:
    """Return the name that a lock or diagnostic setting had on the lost HSM."""
    recorded = [str(entry.get("name")) for entry in before.inventory.get(kind.MEMBER) or ()]
    if name in recorded:
        return name
    for old in recorded:
        renamed = name_for_hsm(old, before.name, now.hsm.name, longest=kind.LONGEST_NAME)
        if renamed.lower() == name.lower():
            return old
    return name


def _locks(before: Before, now: Now) -> Iterator[Edit]:
    path = f"/providers/{Lock.TYPE}/"
    for doc in now.documents.get(LOCK, ()):
        name = _last(doc["id"])
        old = _recorded_name(before, now, Lock, name)
        arguments = _differing({"name": old}, {"name": name})
        edit = Edit(name, before.id + path + old, now.hsm.id + path + name, arguments)
        if edit.has_moved:
            notes = (doc.get("properties") or {}).get("notes")
            edit = replace(edit, ignored=("notes",), actual={"notes": notes})
        yield edit


def _diagnostics(before: Before, now: Now) -> Iterator[Edit]:
    for doc in now.documents.get(DIAGNOSTICS, ()):
        name = _last(doc["id"])
        old = _recorded_name(before, now, DiagnosticSetting, name)
        arguments = _differing({"name": old}, {"name": name})
        yield Edit(name, f"{before.id}|{old}", f"{now.hsm.id}|{name}", arguments)


def _azure_roles(before: Before, now: Now) -> Iterator[Edit]:
    for doc in now.documents.get(AZURE_ROLE, ()):
        own, name = doc["properties"], _last(doc["id"])
        new = f"{now.hsm.id}/providers/Microsoft.Authorization/roleAssignments/{name}"
        # An inventory doesn't record their names. Both times are UTC.
        created, taken = own.get("createdOn"), str(before.inventory.get("taken_at") or "")
        is_same = is_same_id(before.id, now.hsm.id) and created and created[:19] < taken[:19]
        grant = f"{own['principalId']}/{_last(own['roleDefinitionId'])}".lower()
        yield Edit(name, new if is_same else "", new, grant=grant)


def _groups(before: Before, now: Now) -> Iterator[Edit]:
    for old in before.inventory.get("failover_groups") or ():
        alike = [one for one in now.groups if one.name.lower() == str(old["name"]).lower()]
        same = [one for one in alike if is_same_id(one.id, old["id"])]
        if not alike:
            yield from () if GROUP in now.unread else (Edit(old["name"], old["id"], ""),)
        elif not same or not is_same_id(same[0].primary, old["primary"]):
            one = (same or alike)[0]
            note = "Its primary has changed, and other instance ids would replace the group."
            ignored = ("location", "managed_instance_id", "partner_managed_instance_id")
            yield Edit(one.name, old["id"], one.id, ignored=ignored, note=note)


@dataclass(frozen=True, slots=True)
class Row:
    """A resource type of the azurerm provider.

    Attributes:
        edits: returns those that Azure has now. None if they are not listed: the backup
            restores them, so only the HSM in their id changes.
        on_import: what `ignore_changes` gets if one is imported. Code may derive a `name` from
            the HSM's name or id, and another name replaces the resource.
        if_missing: what the next apply does about one that Azure lacks.
    """

    title: str
    edits: Callable[[Before, Now], Iterator[Edit]] | None
    on_import: tuple[str, ...] = ()
    if_missing: str = "the next apply creates it"


UNKNOWN: Final = "UNKNOWN"
"""Stands for a part of the lost HSM's id that neither an inventory nor a state has."""

ROWS: Final[Mapping[str, Row]] = {
    HSM: Row("HSM", _hsm),
    KEY: Row("key", _keys, if_missing="an apply would create a NEW key that decrypts nothing"),
    f"{KEY}_rotation_policy": Row("rotation policy", None),
    f"{HSM}_role_definition": Row("local role definition", None, on_import=("name",)),
    LOCAL_ROLE: Row("local role assignment", _local_roles, on_import=("name",)),
    PROTECTOR: Row("TDE protector", _protectors),
    ENDPOINT: Row("private endpoint", _endpoints, on_import=("name",)),
    RECORD: Row("DNS record", _records),
    LOCK: Row("lock", _locks, on_import=("name",)),
    DIAGNOSTICS: Row("diagnostic setting", _diagnostics, on_import=("name",)),
    AZURE_ROLE: Row(
        "Azure role assignment",
        _azure_roles,
        on_import=("name", "description", "skip_service_principal_aad_check"),
    ),
    GROUP: Row(
        "failover group",
        _groups,
        if_missing="an apply creates it, but only with an empty secondary",
    ),
}


def edits_of(before: Before, now: Now, state: Sequence[Managed]) -> list[Edit]:
    """Return each resource that has changed, in the order of `ROWS`, with its address if known."""
    all_edits: list[Edit] = []
    for kind, row in ROWS.items():
        coded = [one for one in state if one.type == kind]
        listed = [replace(one, type=kind) for one in (row.edits(before, now) if row.edits else ())]
        edits = [*_addressed(before, listed, coded)]
        addresses = {name for one in edits for name in (one.address, one.twin)}
        rest = (one for one in coded if one.address not in addresses and _was_lost(before, one))
        edits += [_unlisted(before, now, one) for one in rest]
        all_edits += [_for_import(edit, row) if edit.has_moved else edit for edit in edits]
    others = (one for one in state if one.type not in ROWS and before.owns(one.id))
    all_edits += [_unlisted(before, now, one) for one in others]
    return [one for one in all_edits if one.has_changed]


def _for_import(edit: Edit, row: Row) -> Edit:
    """Add what every imported resource of its type needs."""
    actual = {"name": re.split("[/|]", edit.new_id)[-1]} if "name" in row.on_import else {}
    return replace(edit, ignored=(*row.on_import, *edit.ignored), actual={**actual, **edit.actual})


def edits_of_all(lost: Sequence[Before], now: Now, state: Sequence[Managed]) -> list[Edit]:
    """Return the same for a state that may have resources of several lost HSMs."""
    found = edits_of(lost[0], now, state)
    for before in lost[1:]:
        taken = {one.address for one in found}
        imported = {(one.type, one.new_id): one.address for one in found if one.new_id}
        more = [
            replace(one, twin=one.twin or imported.get((one.type, one.new_id), ""))
            for one in edits_of(before, now, state)
            if one.address and one.address not in taken
        ]
        placed = {(one.type, one.new_id) for one in more}
        found = [one for one in found if one.address or (one.type, one.new_id) not in placed] + more
    return found


def _addressed(before: Before, listed: Sequence[Edit], coded: Sequence[Managed]) -> Iterator[Edit]:
    by_id = {_plain(one.id): one for one in coded}
    on_the_hsm = (
        one for one in coded if one.id.lower().startswith(f"{before.id.lower()}/providers/")
    )
    by_grant = {one.grant: one for one in on_the_hsm if one.grant}
    for edit in listed:
        old = by_id.get(_plain(edit.old_id)) or by_grant.get(edit.grant)
        new = by_id.get(_plain(edit.new_id))
        if old is not None:
            twin = new.address if new is not None and new is not old else ""
            yield replace(edit, old_id=old.id, address=old.address, twin=twin)
        elif new is not None:  # it is imported already
            yield replace(edit, old_id=new.id, address=new.address)
        else:
            yield edit


def _was_lost(before: Before, one: Managed) -> bool:
    if one.type == RECORD:
        return _last(one.id).lower() == before.name.lower()
    endpoints = (before.inventory.get("hsm") or {}).get("private_endpoints") or ()
    return before.owns(one.id) or any(is_same_id(one.id, str(other)) for other in endpoints)


def _unlisted(before: Before, now: Now, one: Managed) -> Edit:
    """Return the edit for a resource of the state that was not found in Azure."""
    row = ROWS.get(one.type)
    is_missing = row is not None and row.edits is not None and one.type not in now.unread
    keeps_name = before.owns(one.id) and one.type != AZURE_ROLE
    new = _id_on_new_hsm(before, now, one.id) if keeps_name and not is_missing else ""
    return Edit(_last(one.id), one.id, new, type=one.type, address=one.address)


def _id_on_new_hsm(before: Before, now: Now, resource: str) -> str:
    """Return the new id of a resource of any type. A lock or diagnostic setting may be renamed."""
    for kind, extension in ((LOCK, Lock), (DIAGNOSTICS, DiagnosticSetting)):
        for doc in now.documents.get(kind, ()):
            old = _recorded_name(before, now, extension, _last(doc["id"]))
            if is_same_id(resource, f"{before.id}/providers/{extension.TYPE}/{old}"):
                return str(doc["id"])
    return before.moved_to(now.hsm, resource)
