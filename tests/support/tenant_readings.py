"""Build a reading of a tenant from the readings of its key stores."""

from dataclasses import replace

from drengine.present.reading import KeyStoreReading, KeyUser, TenantReading
from drengine.runbook.types.plan import CloudIdentity
from support.access_readings import NOW

WHERE = CloudIdentity("AzureCloud", "tenant", "sub", "me")


def tenant_of(*readings, databases=(), tier="", **more):
    stores = [KeyStoreReading(row, replace(row, consumers=(), keys=()), True) for row in readings]
    consumers = (access.resource for reading in readings for access in reading.consumers)
    users = [KeyUser(consumer, (), tuple(databases), tier) for consumer in consumers]
    return TenantReading(WHERE, 1000 * NOW, 1, tuple(users), tuple(stores), **more)


def with_version(reading, **changes):
    version = replace(reading.keys[0].version, **changes)
    return replace(reading, keys=(replace(reading.keys[0], version=version),))


def renamed(reading, store, consumer):
    """Return the reading of a store with one consumer, under other names."""
    access = reading.consumers[0]
    resource = access.resource
    host = reading.host.replace(f"{reading.key_store_name}.", f"{store}.", 1)
    uri = resource.key_uri.replace(reading.host, host)
    resource_id = f"{resource.id.rpartition('/')[0]}/{consumer}"
    resource = replace(resource, id=resource_id, name=consumer, key_uri=uri, linked=())
    return replace(
        reading,
        key_store_name=store,
        host=host,
        consumers=(replace(access, resource=resource),),
        keys=tuple(replace(key, uri=uri) for key in reading.keys),
    )
