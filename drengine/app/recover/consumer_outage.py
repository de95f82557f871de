"""Find the consumers that lack their key although the HSM works."""

from __future__ import annotations

from drengine.actions.consumers.has_key import BeforeLoss, KeyStateReader
from drengine.actions.key_use.stopped_instances import instance_as_consumer
from drengine.app.recover.ways import AzureState
from drengine.azure.ports import Cloud
from drengine.model.addresses import NamedHsm
from drengine.model.cloud import Consumer, find_named
from drengine.model.consumers import SWITCHED, as_consumer
from drengine.model.gather import each
from drengine.model.inventory import Inventory
from drengine.model.key_state import KeyHomes, KeyState
from drengine.model.key_users import InstanceWithKeys
from drengine.model.lineage import lineage_of

_AT_ONCE = 16


async def read_key_states(
    cloud: Cloud, azure: AzureState, name: str, inventory: Inventory, now_ms: int
) -> list[tuple[Consumer, KeyState]]:
    """Return whether each consumer of a working HSM has its key, for the kinds that runs switch.

    The inventory adds the consumers that the search has missed, or that use a lost predecessor
    again. Managed instances are judged by their key version and role. Their inaccessible databases
    are read separately, with the dates that distinguish a new outage from an earlier one.
    """
    suffix = azure.where.hsm_suffix
    predecessors = lineage_of(inventory).names(name)[1:]
    lost_predecessors = [
        NamedHsm(hsm, suffix) for hsm in predecessors if not find_named(azure.live, hsm)
    ]
    homes = KeyHomes(NamedHsm(name, suffix), tuple(lost_predecessors))
    recorded = map(as_consumer, inventory.get("consumers") or ())
    by_id = {consumer.id.lower(): consumer for consumer in (*recorded, *azure.users.consumers)}
    consumers = [consumer for consumer in by_id.values() if consumer.type in SWITCHED]
    known_not_groups = azure.users.principals | {azure.where.principal.lower()}
    reader = KeyStateReader(cloud, homes, now_ms, known_not_groups, BeforeLoss.of(inventory))

    async def read_instance(with_keys: InstanceWithKeys) -> tuple[Consumer, KeyState]:
        state = await reader.read_instance(
            with_keys.instance, with_keys.protector.uri, lambda _: True
        )
        return instance_as_consumer(with_keys.instance.id, with_keys.protector.uri), state

    consumer_states = await each(reader.read_consumer, consumers, at_once=_AT_ONCE)
    instances = azure.users.protected_by_hsm().instances
    instance_states = await each(read_instance, instances, at_once=_AT_ONCE)
    return [*zip(consumers, consumer_states, strict=True), *instance_states]
