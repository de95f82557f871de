"""Read the consumers of an earlier reading by their ids, so that no failed list hides them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from drengine.actions.key_use.instances import read_keys_if_exists
from drengine.azure.ports import Cloud
from drengine.common.azure_ids import part_of_id
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.estate.azure_resources import Consumer, Instance
from drengine.estate.consumers.key_users import InstanceWithKeys, KeyUsers, StoppedInstance
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, kind_of
from drengine.estate.stopped_consumers import likely_protector
from drengine.present.reading import TenantReading, store_of
from drengine.runbook.types.plan import CloudIdentity


@dataclass(frozen=True, slots=True)
class KnownStore:
    """Where an earlier reading has found an HSM or a vault."""

    id: str
    location: str


def update_stores(
    earlier: Mapping[str, KnownStore], tenant: TenantReading
) -> dict[str, KnownStore]:
    """Return where each key store was last seen, by its host name."""
    stores = {**earlier}
    for reading in (store.in_use for store in tenant.stores):
        if reading.store:
            stores[reading.host] = KnownStore(reading.store.id, reading.store.location)
        elif reading.vault and reading.vault.was_turned_away:
            stores.pop(reading.host, None)  # it may have moved to another subscription
    return stores


async def read_known(cloud: Cloud, where: CloudIdentity, known: Iterable[Consumer]) -> KeyUsers:
    """Return the present state of these consumers, without those that only a search can show."""
    consumers: list[Consumer] = []
    listed: list[Instance] = []
    instances: list[InstanceWithKeys] = []
    stopped: list[StoppedInstance] = []
    errors: dict[str, AzureError] = {}

    async def read_instance(instance_id: str, key_uri: str) -> None:
        instance = await cloud.sql.get(instance_id)
        if instance is None:
            return
        listed.append(instance)
        if instance.is_stopped:
            stopped.append(StoppedInstance(instance, likely_protector(instance.key_id, key_uri)))
            return
        rows = await read_keys_if_exists(cloud, instance_id) or ()
        if any(store_of(row.uri, where) for row in rows):
            protector = await cloud.sql.protector(instance_id)
            instances.append(InstanceWithKeys(instance, rows, protector.with_row(rows)))

    async def read(consumer: Consumer) -> None:
        group = part_of_id(consumer.id, "resourceGroups")
        try:
            if consumer.type == MANAGED_INSTANCE:
                await read_instance(consumer.id, consumer.key_uri)
            elif current := await cloud.consumers.read(replace(consumer, resource_group=group)):
                consumers.append(replace(current, linked=tuple(key.uri for key in current.keys)))
        except AzureError as error:
            errors[consumer.id.lower()] = error

    await each(read, [consumer for consumer in known if kind_of(consumer.type).key_use])
    return KeyUsers(
        tuple(consumers),
        (),
        instances=tuple(instances),
        listed=tuple(listed),
        stopped=tuple(stopped),
        errors=errors,
    )


def add_search(known: KeyUsers, search: KeyUsers) -> KeyUsers:
    """Return what `read_known` has read, and what a search that skipped its instances adds.

    A consumer that either has read counts as read. The search also knows its other keys.
    """
    consumers = {row.id.lower(): row for row in search.consumers}
    found = consumers.keys() - search.errors.keys()
    consumers |= {row.id.lower(): row for row in known.consumers if row.id.lower() not in found}
    errors = {name: error for name, error in known.errors.items() if name not in found}
    errors |= search.errors
    # One without a state is only in Resource Graph, which keeps what was deleted.
    existing = (row for row in search.listed if row.state or row.id.lower() in errors)
    listed = {row.id.lower(): row for row in (*existing, *known.listed)}
    instances = (*known.instances, *search.instances)
    principals = {name.lower() for row in known.consumers for name in row.principals}
    principals |= {name.lower() for row in known.listed for name in row.principals}
    return replace(
        search,
        consumers=tuple(consumers[name] for name in sorted(consumers)),
        instances=tuple(sorted(instances, key=lambda user: user.instance.id.lower())),
        stopped=(*known.stopped, *search.stopped),
        listed=tuple(listed.values()),
        principals=search.principals | principals,
        errors=errors,
    )
