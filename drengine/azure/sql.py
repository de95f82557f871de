"""Use SQL Managed Instances: their keys, protectors, databases and failover groups.

The requests are written here because loading azure-mgmt-sql takes longer than sending them. A
field that the service leaves out is read as empty.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, TypeVar
from urllib.parse import quote

from drengine.azure.answers import Answer, service_word
from drengine.azure.arm import ArmDocuments
from drengine.azure.database_backups import (
    kept_backups,
    long_term_backups,
    protector_set,
    retention_of,
)
from drengine.azure.hsms import arm_operation, posted_operation
from drengine.azure.key_losses import KeyLossLog
from drengine.azure.versions import is_since
from drengine.errors import AzureError, UnknownOutcome
from drengine.model.canonical import JsonObject
from drengine.model.cloud import (
    Database,
    FailoverGroup,
    Instance,
    InstanceKey,
    KeptBackup,
    KeyLoss,
    Operation,
    Protector,
    group_policy,
)
from drengine.model.gather import gather
from drengine.model.ids import group_id, is_same_id, part_of_id, region_key
from drengine.model.inventory import RetentionEntry
from drengine.model.listing import WITHOUT_RESOURCES

_Placed = TypeVar("_Placed", Instance, FailoverGroup)

API_VERSION: Final = "2025-01-01"
_TRIES_SINCE: Final = "2024-11-01"
"""The preview that first had validateAzureKeyVaultEncryptionKey and its sister."""

VAULT_KEY: Final = "AzureKeyVault"  # of a Managed HSM too: there is no other type
_OK: Final = 200
_ABSENT: Final = frozenset(
    {
        *("ResourceNotFound", "ResourceGroupNotFound", "NotFound"),
        *("ServerNotInSubscriptionResourceGroup", "SubscriptionDoesNotHaveServer"),
    }
)
"""Codes of a 404 that say that an instance is not there."""

_UNFINISHED: Final = frozenset({"pending", "inprogress", "cancelinprogress"})


class ArmSqlInstances:
    """`ports.SqlInstances`; each resource id names its own subscription."""

    def __init__(self, documents: ArmDocuments, subscription: str) -> None:
        self._documents = documents
        self._subscription = subscription
        self._key_losses = KeyLossLog(documents, subscription)

    async def instances(self, subscription: str = "") -> Sequence[Instance]:
        subscription = subscription or self._subscription
        path = f"/subscriptions/{subscription}/providers/Microsoft.Sql/managedInstances"
        what = f"listing the SQL managed instances of the subscription {subscription}"
        try:
            found = await self._listed(what, path)
        except AzureError as error:
            if error.service_code not in WITHOUT_RESOURCES:
                raise
            found = []
        return sorted(
            (self._placed(instance_of(doc)) for doc in found), key=lambda one: one.id.lower()
        )

    async def get(self, instance: str) -> Instance | None:
        what = f"reading the instance {_name(instance)}"
        found = await self._documents.find(what, self._path(instance), API_VERSION, absent=_ABSENT)
        return None if found is None else self._placed(instance_of(found))

    async def failover_groups(self, instances: Sequence[Instance]) -> Sequence[FailoverGroup]:
        places = sorted(
            {
                (self._group(one.id, one.resource_group), region_key(one.location))
                for one in instances
            }
        )
        listed = await gather(*(self._groups_at(*place) for place in places))
        found = {str(doc.get("id", "")).lower(): group_of(doc) for docs in listed for doc in docs}
        return [self._placed(found[key]) for key in sorted(found)]

    async def _groups_at(self, group: str, location: str) -> list[dict[str, Any]]:
        return await self._listed(
            f"listing the failover groups of {part_of_id(group, 'resourceGroups')} in {location}",
            f"{group}/providers/Microsoft.Sql/locations/{quote(location)}/instanceFailoverGroups",
        )

    async def keys(self, instance: str) -> Sequence[InstanceKey]:
        found = await self._listed(
            f"listing the keys of the instance {_name(instance)}", f"{self._path(instance)}/keys"
        )
        return sorted((key_of(doc) for doc in found), key=lambda row: row.name.lower())

    async def protector(self, instance: str) -> Protector:
        what = f"reading the protector of the instance {_name(instance)}"
        path = f"{self._path(instance)}/encryptionProtector/current"
        found = await self._documents.get(what, path, API_VERSION)
        protector = protector_of(found)
        if protector.uri or protector.type != VAULT_KEY:
            return protector
        return protector.with_row(await self.keys(instance))

    async def databases(self, instance: str) -> Sequence[Database]:
        what = f"databases of the instance {_name(instance)}"
        path = self._path(instance)
        # an inaccessible database need not be in the first list; where it is in both, the
        # second knows why
        lists = await gather(
            self._listed(f"listing the {what}", f"{path}/databases"),
            self._listed(
                f"listing the inaccessible {what}", f"{path}/inaccessibleManagedDatabases"
            ),
        )
        found = {
            str(doc.get("name", "")).lower(): database_of(doc) for docs in lists for doc in docs
        }
        return [found[name] for name in sorted(found)]

    async def inaccessible(self, instance: str) -> Sequence[Database]:
        what = f"listing the inaccessible databases of the instance {_name(instance)}"
        found = await self._listed(what, f"{self._path(instance)}/inaccessibleManagedDatabases")
        listed = sorted((database_of(doc) for doc in found), key=lambda one: one.name.lower())
        return [one for one in listed if one.status == "Inaccessible"]

    async def busy(self, instance: str) -> Sequence[str]:
        found = await self._listed(
            f"listing the operations of the instance {_name(instance)}",
            f"{self._path(instance)}/operations",
        )
        rows = [doc.get("properties") or {} for doc in found]
        return sorted(
            str(row.get("operation") or "")
            for row in rows
            if str(row.get("state") or "").lower() in _UNFINISHED
        )

    async def losses(self, resource_group: str, since: str) -> Sequence[KeyLoss]:
        return await self._key_losses.losses(resource_group, since)

    async def backups(self, instance: Instance) -> Sequence[KeptBackup]:
        return await kept_backups(self._documents, self._path(instance.id), API_VERSION, instance)

    async def long_term_backups(
        self, subscription: str, location: str
    ) -> Mapping[str, Sequence[KeptBackup]]:
        return await long_term_backups(self._documents, subscription, location, API_VERSION)

    async def retention(self, instance: str, database: str) -> RetentionEntry:
        path = f"{self._path(instance)}/databases/{quote(database)}"
        return await retention_of(self._documents, path, API_VERSION)

    async def protector_set(self, instance: str, since: str) -> str:
        path = self._path(instance)
        return await protector_set(self._documents, path, part_of_id(path, "subscriptions"), since)

    def tries_keys(self) -> bool:
        """Whether the API version in use can ask an instance to try a key."""
        url = self._documents.url("/providers/Microsoft.Sql", API_VERSION)
        return is_since(self._documents.pipeline.transport.sent_url(url), _TRIES_SINCE)

    async def start_validate(self, instance: str, kid: str) -> Operation | None:
        """Ask the instance itself whether it can use the key; None if it answered at once.

        Raises:
            AzureError: transient, if the result can never be read.
        """
        path = f"{self._path(instance)}/validateAzureKeyVaultEncryptionKey"
        what = f"asking the instance {_name(instance)} to try the key {kid}"
        answer = await self._sent(what, "POST", path, {"tdeKeyUri": kid})
        try:
            return _action(what, answer, instance)
        except UnknownOutcome as error:
            raise AzureError(
                f"{what}: accepted with {answer.status}, but the answer names no operation; whether"
                " the instance can use the key is not proven, and nothing was changed",
                status=answer.status,
                transient=True,
            ) from error

    async def put_key(self, instance: str, key_name: str, kid: str) -> Operation:
        body = {"properties": {"serverKeyType": VAULT_KEY, "uri": kid}}
        what = f"adding the key {key_name} to the instance {_name(instance)}"
        answer = await self._sent(
            what, "PUT", f"{self._path(instance)}/keys/{quote(key_name)}", body
        )
        return self._operation(answer, f"{instance}/keys/{key_name}")

    async def delete_key(self, instance: str, key_name: str) -> Operation:
        what = f"removing the key {key_name} from the instance {_name(instance)}"
        path = f"{self._path(instance)}/keys/{quote(key_name)}"
        answer = await self._sent(what, "DELETE", path)
        return self._operation(answer, f"{instance}/keys/{key_name}")

    async def put_protector(self, instance: str, key_name: str) -> Operation:
        own = {"serverKeyName": key_name, "serverKeyType": VAULT_KEY, "autoRotationEnabled": False}
        what = f"setting the protector of the instance {_name(instance)} to {key_name}"
        path = f"{self._path(instance)}/encryptionProtector/current"
        answer = await self._sent(what, "PUT", path, {"properties": own})
        return self._operation(answer, f"{instance}/encryptionProtector/current")

    async def start_reevaluate(self, instance: str) -> Operation | None:
        path = f"{self._path(instance)}/reevaluateInaccessibleDatabaseState"
        what = f"asking the instance {_name(instance)} to check its databases again"
        return _action(what, await self._sent(what, "POST", path), instance)

    async def start_failover(self, seen: FailoverGroup, *, data_loss: bool) -> Operation | None:
        verb = "forceFailoverAllowDataLoss" if data_loss else "failover"
        path = (
            f"{self._group(seen.id, seen.resource_group)}"
            f"/providers/Microsoft.Sql/locations/{quote(seen.location)}"
            f"/instanceFailoverGroups/{quote(seen.name)}"
        )
        what = f"failing {seen.name} over to {seen.location}"
        return _action(what, await self._sent(what, "POST", f"{path}/{verb}"), seen.id)

    async def _listed(self, what: str, path: str) -> list[dict[str, Any]]:
        return await self._documents.list_all(what, path, API_VERSION)

    async def _sent(
        self, what: str, method: str, path: str, body: JsonObject | None = None
    ) -> Answer:
        return await self._documents.send(what, method, path, API_VERSION, body)

    def _path(self, instance: str) -> str:
        group = self._group(instance, part_of_id(instance, "resourceGroups"))
        return f"{group}/providers/Microsoft.Sql/managedInstances/{quote(_name(instance))}"

    def _group(self, resource: str, name: str) -> str:
        """Return the path of a resource group in the subscription of a resource."""
        subscription = part_of_id(resource, "subscriptions") or self._subscription
        return quote(group_id(subscription, name))

    def _placed(self, resource: _Placed) -> _Placed:
        """Name a resource group in another subscription by its id, so that commands get both."""
        subscription = part_of_id(resource.id, "subscriptions") or self._subscription
        if is_same_id(subscription, self._subscription):
            return resource
        return replace(resource, resource_group=group_id(subscription, resource.resource_group))

    def _operation(self, answer: Answer, resource: str) -> Operation:
        return arm_operation(answer, resource, self._documents.url(resource, API_VERSION))


def _action(what: str, answer: Answer, instance: str) -> Operation | None:
    return None if answer.status == _OK else posted_operation(what, answer, instance)


def instance_of(doc: Mapping[str, Any]) -> Instance:
    """Return the facts of a managedInstances document."""
    own = doc.get("properties") or {}
    resource = str(doc.get("id", ""))
    return Instance(
        id=resource,
        name=str(doc.get("name", "")),
        resource_group=part_of_id(resource, "resourceGroups"),
        location=region_key(str(doc.get("location", ""))),
        state=service_word(own.get("state") or own.get("provisioningState")),
        tier=str((doc.get("sku") or {}).get("tier") or ""),
        fqdn=str(own.get("fullyQualifiedDomainName") or ""),
        principals=_principals(doc),
        key_id=str(own.get("keyId") or ""),
        tags=dict(doc.get("tags") or {}),
    )


def _principals(doc: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the object ids of the instance's identities, the primary one first."""
    identity = doc.get("identity") or {}
    primary = str((doc.get("properties") or {}).get("primaryUserAssignedIdentityId") or "").lower()
    assigned = identity.get("userAssignedIdentities") or {}
    ordered = sorted(assigned, key=lambda name: (name.lower() != primary, name.lower()))
    found = [str((assigned[name] or {}).get("principalId") or "") for name in ordered]
    system = str(identity.get("principalId") or "")
    found = [*found, system] if primary else [system, *found]
    return tuple(one for one in found if one)


def key_of(doc: Mapping[str, Any]) -> InstanceKey:
    """Return the facts of a key row."""
    own = doc.get("properties") or {}
    return InstanceKey(
        name=str(doc.get("name", "")),
        type=service_word(own.get("serverKeyType")),
        uri=str(own.get("uri") or ""),
        thumbprint=str(own.get("thumbprint") or "").upper(),
        created=str(own.get("creationDate") or ""),
    )


def protector_of(doc: Mapping[str, Any]) -> Protector:
    """Return the facts of an encryptionProtector document."""
    own = doc.get("properties") or {}
    return Protector(
        key_name=str(own.get("serverKeyName") or ""),
        type=service_word(own.get("serverKeyType")),
        uri=str(own.get("uri") or ""),
        thumbprint=str(own.get("thumbprint") or "").upper(),
        auto_rotation=bool(own.get("autoRotationEnabled")),
    )


def database_of(doc: Mapping[str, Any]) -> Database:
    """Return the facts of a databases document."""
    own = doc.get("properties") or {}
    why = own.get("extendedAccessibilityInfo") or {}
    return Database(
        name=str(doc.get("name", "")),
        status=service_word(own.get("status")),
        reason_code=str(why.get("inaccessibilityReasonErrorCode") or ""),
        reason=str(why.get("inaccessibilityReasonDescription") or ""),
        reason_kind=str(why.get("inaccessibilityReasonKind") or ""),
        reason_key=str(why.get("inaccessibilityReasonTdeKeyUri") or ""),
        tags=dict(doc.get("tags") or {}),
        created=str(own.get("creationDate") or ""),
        restorable_since=str(own.get("earliestRestorePoint") or ""),
    )


def group_of(doc: Mapping[str, Any]) -> FailoverGroup:
    """Return the facts of an instanceFailoverGroups document, as its region sees it.

    Raises:
        AzureError: it does not say which instances are in the group. Taken for instances that
            are alone, they would be switched in any order.
    """
    own = doc.get("properties") or {}
    resource = str(doc.get("id", ""))
    pairs = own.get("managedInstancePairs")
    if pairs is None:
        raise AzureError(
            f"reading the failover group {doc.get('name')}: the answer is not understood, because"
            " it does not name the group's instances (managedInstancePairs)",
            transient=True,
        )
    pair = (pairs or [{}])[0]
    partner = (own.get("partnerRegions") or [{}])[0]
    return FailoverGroup(
        id=resource,
        name=str(doc.get("name", "")),
        resource_group=part_of_id(resource, "resourceGroups"),
        location=region_key(part_of_id(resource, "locations")),
        role=service_word(own.get("replicationRole")),
        state=str(own.get("replicationState") or ""),
        primary=str(pair.get("primaryManagedInstanceId") or ""),
        secondary=str(pair.get("partnerManagedInstanceId") or ""),
        partner_location=region_key(str(partner.get("location") or "")),
        policy=group_policy(own),
    )


def _name(instance: str) -> str:
    return part_of_id(instance, "managedInstances")
