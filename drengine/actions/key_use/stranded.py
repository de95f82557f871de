"""Find the consumers that a recovery has left on a predecessor of an HSM.

A search by the HSM's own address misses them, although it may have the only copy of their keys.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace

from drengine.actions.action import StepContext
from drengine.actions.key_use.key_users import find_users, raise_if_passing, with_roles_of
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.lineage import hsm_of_key, tagged_lineage
from drengine.azure.ports import Cloud
from drengine.errors import AzureError
from drengine.model.addresses import NamedHsm, is_on_host
from drengine.model.cloud import Consumer, Instance
from drengine.model.consumers import MANAGED_INSTANCE, SQL_SERVER, change_command, kind_of
from drengine.model.gather import each
from drengine.model.ids import part_of_id
from drengine.model.key_users import KeyUsers, key_and_version
from drengine.model.lineage import Lineage, lineage_of
from drengine.model.stopped import is_stopped, start_command


async def list_stranded(cloud: Cloud, search: KeyUsers) -> list[Consumer]:
    """Return the consumers and managed instances that still take their key from the searched HSM.

    An instance or a SQL server that was switched keeps its old key rows, and is not among them.
    """

    async def is_protected_there(consumer: Consumer) -> bool:
        if not is_on_host(consumer.key_uri, search.host):
            return False
        if consumer.type != SQL_SERVER:
            return True
        try:
            server = await cloud.consumers.read(consumer)
        except AzureError:
            return True
        return server is not None and is_on_host(server.key_uri, search.host)

    protected = search.protected_by_hsm()
    instances = {
        instance.id: _as_consumer(instance, instance.key_id)
        for instance in search.listed
        if instance.id.lower() in search.errors and is_on_host(instance.key_id, search.host)
    }
    for stopped in protected.stopped:
        instances[stopped.instance.id] = _as_consumer(stopped.instance, stopped.protector_uri)
    for running in protected.instances:
        linked = tuple(row.uri for row in running.rows if is_on_host(row.uri, search.host))
        instances[running.instance.id] = _as_consumer(
            running.instance, running.protector.uri, linked
        )
    checks = zip(search.consumers, await each(is_protected_there, search.consumers), strict=True)
    return [*instances.values(), *(consumer for consumer, is_there in checks if is_there)]


def _as_consumer(instance: Instance, protector: str, linked: tuple[str, ...] = ()) -> Consumer:
    place = (instance.resource_group, instance.location, part_of_id(instance.id, "subscriptions"))
    consumer = Consumer(instance.id, MANAGED_INSTANCE, instance.name, *place, protector)
    return replace(consumer, state=instance.state, linked=linked)


async def find_on_lost_predecessors(
    ctx: StepContext,
    hsm: NamedHsm,
    users: KeyUsers,
    keys: Collection[str],
    *,
    versions: Collection[str],
    planned: Lineage,
) -> KeyUsers:
    """Return the consumers that are still on a lost predecessor of `hsm`, for a guard.

    Parameters:
        users: the result of the search for `hsm` itself, which has the same gaps.
        keys, versions: the names and version ids of the keys that the guard is about.
        planned: the predecessors that the plan has recorded.

    Raises:
        AzureError: transient; the network or throttling kept something from being read.
    """
    consumers: list[Consumer] = []
    for name in await _list_lost_predecessors(ctx, hsm, users, versions, planned):
        search = await find_users(ctx.cloud, ctx.where, name, inventory=inventory_if_any(ctx))
        raise_if_passing(search)
        consumers += await list_stranded(ctx.cloud, search)
    stranded = KeyUsers(tuple(consumers), ())
    if all("/keys/" in consumer.key_uri for consumer in consumers):
        return stranded
    # A consumer that names no key may use any. Only its roles, which were restored with the keys,
    # show which keys it can't be using.
    return await with_roles_of(ctx, hsm, stranded, keys)


async def _list_lost_predecessors(
    ctx: StepContext, hsm: NamedHsm, users: KeyUsers, versions: Collection[str], planned: Lineage
) -> list[str]:
    """Return the predecessors that are not known to exist.

    A tag names only the last one, and can be removed. But a restore keeps version ids, so a key
    with the same id shows a lost HSM that no record has.
    """
    lineage = (
        planned | lineage_of(inventory_if_any(ctx)) | await tagged_lineage(ctx.cloud, hsm.name)
    )
    recorded = set(lineage.names(hsm.name))
    with_same_version = {
        hsm_of_key(resource.key_uri, hsm.suffix)
        for resource in users.resources
        if key_and_version(resource.key_uri)[1] in versions
    }
    lost = []
    for name in sorted((recorded | with_same_version) - {"", hsm.name.lower()}):
        trace = await find_hsm(ctx, name)
        if trace.live is not None:
            continue
        # An HSM that no record has counts only if Azure shows that it is deleted or gone.
        if name in recorded or not trace.why_unknown:
            lost.append(name)
    return lost


def describe_stranded(
    ctx: StepContext, hsm: NamedHsm, consumers: Iterable[Consumer]
) -> list[dict[str, str]]:
    """Return each consumer's name, its lost HSM, and the command that switches it to `hsm`."""
    entries = []
    for consumer in sorted(consumers, key=lambda consumer: consumer.id.lower()):
        _, _, key = consumer.key_uri.partition("/keys/")
        switch = change_command(consumer, f"{hsm.uri}keys/{key or 'KEY'}", ctx.where.subscription)
        user = f"{kind_of(consumer.type).singular} {consumer.name}"
        if consumer.type == MANAGED_INSTANCE and is_stopped(consumer.state):
            user = f"{user} (stopped)"
            switch = f"{start_command(consumer.id)} && {switch}"
        lost_hsm = hsm_of_key(consumer.key_uri, hsm.suffix)
        entries.append({"user": user, "lost_hsm": lost_hsm, "switch": switch})
    return entries
