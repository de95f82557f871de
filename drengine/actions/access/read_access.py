"""Read the chain from an HSM's consumers to their keys. Nothing is changed.

    reading = await read_access(cloud, hsm, trace, list_consumers(users), inventory, now_ms)
    diagnosis = diagnose(await with_validations(cloud, reading))

No `AzureError` is raised: a read that fails is returned with its reason.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from drengine.actions.access.read_hsm import read_keys, read_roles
from drengine.actions.access.read_network import read_endpoint_faults
from drengine.actions.key_use.instances import as_instance
from drengine.azure.ports import Cloud
from drengine.common.addresses import NamedKeyStore
from drengine.common.azure_ids import part_of_id
from drengine.common.errors import AzureError
from drengine.common.gather import each, gather
from drengine.estate.access.identity import with_principals
from drengine.estate.access.reading import (
    AccessReading,
    ConsumerAccess,
    RecordedAccess,
    Unread,
    key_name,
)
from drengine.estate.azure_resources import Consumer, Database, HsmTrace, Instance
from drengine.estate.consumers.database_listing import describe_unchecked
from drengine.estate.consumers.database_status import has_replication_fault, is_inaccessible
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.consumers.kinds import (
    MANAGED_INSTANCE,
    SQL_DATABASE,
    SQL_SERVER,
    as_consumer,
    kind_of,
    only_names_hsm,
)
from drengine.estate.inventory import Inventory
from drengine.estate.stopped_consumers import is_stopped

type AwaitsReseeding = Callable[[str, str], bool]
"""Whether a database is a lost secondary, by its instance's id and its own name."""

_AT_ONCE: Final = 16
_VALIDATIONS_AT_ONCE: Final = 64


def list_consumers(users: KeyUsers) -> list[Consumer]:
    """Return the running consumers that a search has found, the managed instances first."""
    instances = [
        describe_instance(user.instance, user.protector.uri, [row.uri for row in user.rows])
        for user in users.protected_by_hsm().instances
    ]
    return [*instances, *users.consumers]


def list_recorded(inventory: Inventory) -> tuple[Consumer, ...]:
    """Return the consumers of an inventory, the managed instances first."""
    instances = [
        describe_instance(as_instance(entry), str((entry.get("protector") or {}).get("uri") or ""))
        for entry in inventory.get("instances") or ()
    ]
    return (*instances, *map(as_consumer, inventory.get("consumers") or ()))


def describe_instance(instance: Instance, protector: str, linked: Iterable[str] = ()) -> Consumer:
    """Return a managed instance as a consumer. `linked` has its keys and those of its group."""
    return Consumer(
        id=instance.id,
        type=MANAGED_INSTANCE,
        name=instance.name,
        resource_group=part_of_id(instance.id, "resourceGroups"),
        subscription=part_of_id(instance.id, "subscriptions"),
        key_uri=protector,
        location=instance.location,
        principals=instance.principals,
        identity=instance.identity,
        state=instance.state,
        linked=tuple(filter(None, linked)),
    )


async def read_access(
    cloud: Cloud,
    hsm: NamedKeyStore,
    trace: HsmTrace,
    consumers: Iterable[Consumer],
    inventory: Inventory,
    now_ms: int,
    *,
    non_groups: Collection[str] = (),
    is_current: bool = False,
) -> AccessReading:
    """Read the consumers, their keys and roles, and the recorded endpoints.

    Parameters:
        inventory: from before the incident; empty if there is none.
        non_groups: principals that are known not to be Entra groups, such as the operator.
        is_current: a search has just found `consumers`. Only those that it knows from Resource
            Graph are read again.
    """
    read = partial(read_consumer, cloud, hsm, is_current=is_current)
    running = [access for access in await each(read, consumers, at_once=_AT_ONCE) if access]
    reading = AccessReading(
        hsm.name,
        hsm.host,
        now_ms,
        trace.live,
        trace.deleted,
        trace.why_unknown,
        consumers=await with_identities(cloud, running),
        recorded=RecordedAccess.of(inventory, hsm.name),
        non_groups=tuple(sorted(non_groups)),
        was_turned_away=trace.was_turned_away,
    )
    if reading.is_key_store_lost or not running:
        return reading
    needed = [uri for access in running for uri in access.keys_to_read]
    linked = [uri for access in running for uri in access.resource.linked if hsm.holds(uri)]
    keys, roles, faults = await gather(
        read_keys(cloud.hsm(hsm.uri), needed, now_ms),
        read_roles(cloud.hsm(hsm.uri), map(key_name, (*needed, *linked))),
        read_endpoint_faults(cloud, trace.live, inventory),
    )
    return replace(reading, keys=keys, roles=roles, endpoint_faults=faults)


async def read_consumer(
    cloud: Cloud,
    hsm: NamedKeyStore,
    known: Consumer,
    *,
    is_current: bool = False,
    awaits_reseeding: AwaitsReseeding | None = None,
) -> ConsumerAccess | None:
    """Read a consumer and its databases; None if it is gone, stopped or uses no key of the HSM."""
    is_from_graph = kind_of(known.type).has_slots  # which lags, and keeps what was deleted
    try:
        consumer = known if is_current and not is_from_graph else await _read_again(cloud, known)
    except AzureError as error:
        return ConsumerAccess(known, Unread.of(error), is_listed=is_current).in_store(hsm)
    if consumer is None:
        return None
    consumer = ConsumerAccess(consumer).in_store(hsm).resource
    if is_stopped(consumer.state) or only_names_hsm(consumer) or not hsm.holds(consumer.key_uri):
        return None
    try:
        databases = await _read_inaccessible(cloud, consumer)
    except AzureError as error:
        return ConsumerAccess(consumer, Unread.of(error), is_listed=True)

    inaccessible, unrelated = [], []
    for database in databases:
        has_other_key = database.has_own_key or not hsm.holds(database.reason_key or hsm.uri)
        is_lost_secondary = awaits_reseeding and awaits_reseeding(known.id, database.name)
        if has_other_key or is_lost_secondary or has_replication_fault(database):
            unrelated.append(database)
        else:
            inaccessible.append(database)
    return ConsumerAccess(
        consumer,
        inaccessible=tuple(inaccessible),
        unrelated=tuple(unrelated),
        unchecked=describe_unchecked(consumer.name, databases),
    )


async def _read_again(cloud: Cloud, known: Consumer) -> Consumer | None:
    """Return a consumer's present state. Only a search shows the kinds without `key_use`."""
    if kind_of(known.type).key_use is None:
        return known
    if known.type != MANAGED_INSTANCE:
        consumer = await cloud.consumers.read(known)
        return replace(consumer, linked=known.linked) if consumer else None
    instance = await cloud.sql.get(known.id)
    if instance is None or instance.is_stopped:
        return None
    protector = await cloud.sql.protector(known.id)
    uri = protector.uri or protector.with_row(await cloud.sql.keys(known.id)).uri
    return describe_instance(instance, uri, known.linked)


async def _read_inaccessible(cloud: Cloud, consumer: Consumer) -> Sequence[Database]:
    if consumer.type == MANAGED_INSTANCE:
        return await cloud.sql.inaccessible(consumer.id)
    if consumer.type == SQL_DATABASE and is_inaccessible(consumer.state):
        return [Database(consumer.id.rpartition("/")[2], consumer.state)]
    if consumer.type != SQL_SERVER:
        return ()
    databases = await cloud.consumers.databases(consumer.id)
    return [database for database in databases if is_inaccessible(database.status)]


async def with_identities(
    cloud: Cloud, consumers: Sequence[ConsumerAccess]
) -> tuple[ConsumerAccess, ...]:
    """Return the consumers with the present object id of each identity that uses a key."""
    principals: dict[str, str] = {}

    async def read(identity: str) -> None:
        with suppress(AzureError):  # it stays unread
            principals[identity] = await cloud.subscription.principal_of(identity) or ""

    resources = [access.resource for access in consumers]
    identities = [resource.identity for resource in resources]
    identities += [key.identity for resource in resources for key in resource.keys]
    ids = {identity.resource_id for identity in identities if identity}
    await each(read, sorted(ids - {""}), at_once=_AT_ONCE)
    return tuple(with_principals(access, principals) for access in consumers)


async def with_validations(
    cloud: Cloud, reading: AccessReading, only: Collection[str] | None = None
) -> AccessReading:
    """Return the reading after its managed instances, or `only` these ids, have tried their key.

    A validation changes nothing, but it is a POST, so a tabletop must not ask for it.
    """

    async def validate(access: ConsumerAccess) -> ConsumerAccess:
        instance = access.resource
        if instance.type != MANAGED_INSTANCE or access.unread or reading.is_key_store_lost:
            return access
        if only is not None and instance.id not in only:
            return access
        validation = await cloud.sql.validate_key(instance.id, instance.key_uri)
        return replace(access, validation=validation)

    consumers = await each(validate, reading.consumers, at_once=_VALIDATIONS_AT_ONCE)
    return replace(reading, consumers=tuple(consumers))
