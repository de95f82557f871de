"""Find the consumers of key versions that an HSM is about to lose, by a retirement or a restore.

An instance needs a version if that is its protector. It also needs it if its failover partner uses
the same material, which it then must have linked. Any other consumer needs every version that it
names, because no run unlinks those.

A stranded consumer is one that a recovery has left on a predecessor of the HSM. A search by the
HSM's own address misses it, although the HSM may have the only copy of its key.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import read_keys_if_exists
from drengine.actions.key_use.key_users import (
    find_users,
    raise_if_transient,
    users_of,
    with_roles_of,
)
from drengine.actions.lookup.find_hsm import find_hsm
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.lineage import hsm_of_key, tagged_lineage
from drengine.actions.lookup.target import key_parts
from drengine.actions.shapes.restore_facts import AffectedConsumers, StrandedConsumer
from drengine.actions.shapes.retiring import PlannedRetirement
from drengine.azure.ports import Cloud
from drengine.common.addresses import NamedKeyStore, is_on_host
from drengine.common.azure_ids import part_of_id
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.estate.azure_resources import Consumer, FailoverGroup, Instance, KeyVersion
from drengine.estate.consumers.key_users import InstanceWithKeys, KeyUsers, key_and_version
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, SQL_SERVER, change_command, kind_of
from drengine.estate.hsm.lineage import Lineage, lineage_of
from drengine.estate.stopped_consumers import is_stopped, start_command


@dataclass(frozen=True, slots=True)
class RetiringVersions:
    """The versions of one key that an HSM is about to lose.

    Attributes:
        whole: the key itself is removed, with all of its versions.
        newest: the key's newest version, whether or not it is among `versions`.
    """

    hsm: NamedKeyStore
    key: str
    whole: bool
    versions: frozenset[str]
    newest: str

    @classmethod
    def of(cls, ctx: StepContext, plan: PlannedRetirement) -> RetiringVersions:
        """Return the versions that the discovery `key.retiring` has put into the plan."""
        versions = [str(key["version"]) for key in plan["versions"]]
        name = ctx.target.name if "target_hsm" in ctx.inputs else plan["hsm"]
        hsm = NamedKeyStore(name, ctx.where.hsm_suffix)
        return cls(hsm, plan["key"], plan["whole"], frozenset(versions), plan["newest"])

    @staticmethod
    def newest_of(versions: Sequence[KeyVersion]) -> str:
        """Return the newest of a key's versions; empty if there is none."""
        newest = max(reversed(versions), key=lambda key: key.created or 0, default=None)
        return newest.version if newest else ""

    def _names_key(self, uri: str) -> bool:
        """Whether an address is that of a key on the HSM; a consumer may name only the HSM."""
        return self.hsm.holds(uri) and "/keys/" in uri

    def has(self, uri: str) -> bool:
        """Whether a key URI names one of the versions that the HSM is about to lose.

        If the whole key is removed, every URI of that key does, with or without a version.
        """
        if not self._names_key(uri):
            return False
        name, version = key_parts(uri)
        if name.lower() != self.key.lower():
            return False
        return self.whole or version.lower() in self.versions

    def protects(self, uri: str) -> bool:
        """Whether a protector with this URI depends on a version that the HSM is about to lose.

        A URI without a version uses the key's newest version.
        """
        if self.has(uri):
            return True
        if not self._names_key(uri):
            return False
        name, version = key_parts(uri)
        if version:
            return False
        return name.lower() == self.key.lower() and self.newest in self.versions


def consumers_of(retiring: RetiringVersions, users: KeyUsers) -> list[str]:
    """Return kind and name of each consumer in `users` that may need a retiring version.

    Managed instances are left out. The consumers that the kit names are included.
    """
    using = users.of_key(retiring.key, None if retiring.whole else retiring.versions).consumers
    # A consumer that follows the newest version may still report an older one.
    following = [
        consumer
        for consumer in users.of_key(retiring.key).consumers
        if retiring.protects(consumer.key_uri)
    ]
    consumers = tuple({consumer.id: consumer for consumer in (*using, *following)}.values())
    # Nothing shows which versions a named consumer needs, so it counts for all of them.
    applications = users.of_key(retiring.key).applications
    others = replace(users, instances=(), stopped=(), consumers=consumers)
    return sorted(others.names) + applications


async def instances_needing(
    ctx: StepContext, retiring: RetiringVersions, users: KeyUsers
) -> list[str]:
    """Return the names of the managed instances that need a retiring version.

    An instance needs one as its protector, or as its only link to the protector of its failover
    partner. Every stopped consumer is included, because its keys can't be read.
    """
    stopped = [
        f"{stopped.instance.name} (stopped: start it, so that its keys can be read)"
        for stopped in users.stopped
    ]
    instances = users.instances
    if not instances:
        return sorted(stopped)
    groups = await ctx.cloud.sql.failover_groups([user.instance for user in instances])
    # A partner can have the same material from another HSM, and no key of this one.
    ids = {user.instance.id.lower() for user in instances}
    partner_ids: set[str] = set()
    for group in groups:
        pair = {group.primary.lower(), group.secondary.lower()}
        if pair & ids:
            partner_ids |= pair - ids
    readable_ids = partner_ids - users.errors.keys()
    partners = [instance for instance in users.listed if instance.id.lower() in readable_ids]
    partners_with_keys = await each(partial(read_instance_keys, ctx), partners)
    return sorted([*stopped, *_describe_needs(retiring, [*instances, *partners_with_keys], groups)])


async def find_hidden_partners(ctx: StepContext, users: KeyUsers, key: str) -> list[str]:
    """Return a message for each instance that links `key` and whose failover partner wasn't found.

    The instance may need the key for that partner. The partner's protector can be the same key on
    another HSM, so no role on this HSM shows it.
    """
    linking = {user.instance.id.lower(): user.instance for user in users.of_key(key).instances}
    if not linking:
        return []
    listed = {instance.id.lower() for instance in users.listed}
    gaps = set()
    for group in await ctx.cloud.sql.failover_groups([user.instance for user in users.instances]):
        for member, partner in ((group.primary, group.secondary), (group.secondary, group.primary)):
            if member.lower() in linking and partner and partner.lower() not in listed:
                gaps.add(
                    f"{linking[member.lower()].name} may need the key {key} for its failover"
                    f" partner, which can't be read; that needs the role Reader on {partner}"
                )
    return sorted(gaps)


async def read_instance_keys(ctx: StepContext, instance: Instance) -> InstanceWithKeys:
    """Return an instance with its keys, whichever HSM they are on."""
    rows = await read_keys_if_exists(ctx.cloud, instance.id) or ()
    protector = await ctx.cloud.sql.protector(instance.id)
    return InstanceWithKeys(instance, rows, protector.with_row(rows))


def _describe_needs(
    retiring: RetiringVersions,
    instances: Sequence[InstanceWithKeys],
    groups: Sequence[FailoverGroup],
) -> Iterator[str]:
    """Yield the name of each instance that needs a lost version, for itself or for its partner."""
    by_id = {user.instance.id.lower(): user for user in instances}
    partner_ids = {}
    for group in groups:
        partner_ids[group.primary.lower()] = group.secondary.lower()
        partner_ids[group.secondary.lower()] = group.primary.lower()
    for instance_id, user in by_id.items():
        if retiring.protects(user.protector.uri):
            yield user.instance.name
            continue
        partner = by_id.get(partner_ids.get(instance_id, ""))
        if partner is None or not partner.protector.thumbprint:
            continue
        # The instance must keep at least one link to the material of its partner's protector.
        thumbprint = partner.protector.thumbprint.upper()
        links = [row for row in user.rows if row.thumbprint.upper() == thumbprint]
        if links and all(retiring.has(row.uri) for row in links):
            yield f"{user.instance.name} (for its partner {partner.instance.name})"


async def users_of_lost(
    ctx: StepContext,
    hsm: NamedKeyStore,
    all_versions: Mapping[tuple[str, str], KeyVersion],
    lost: Collection[tuple[str, str]],
) -> AffectedConsumers:
    """Find the consumers that would be left without a key if the HSM lost the versions in `lost`.

    `users` names them, and `gaps` describes what may hide others. `stranded`, if present, lists the
    consumers that still use such a version from a lost predecessor of the HSM. If `lost` is empty,
    nothing is searched.

    Parameters:
        all_versions: all key versions of the HSM, by name and version.
        lost: name and version of those that the HSM is about to lose.

    Raises:
        AzureError: the network or throttling interrupted the search, or a failover group or partner
            can't be read.
    """
    names = sorted({name for name, _ in lost})
    if not names:
        return {"users": [], "gaps": []}
    search = await users_of(ctx, hsm, keys=names)
    present = {(name.lower(), version.lower()) for name, version in all_versions}
    working = tuple(
        consumer for consumer in search.consumers if not _waits_for_restore(consumer, present)
    )
    search = replace(search, consumers=working)
    lost_versions = {version.lower() for _, version in lost}
    on_predecessors = await find_on_lost_predecessors(
        ctx, hsm, search, names, versions=lost_versions, planned=Lineage()
    )
    stranded: dict[str, Consumer] = {}
    users: list[str] = []
    gaps: set[str] = set()
    for name in names:
        versions = [key for (other, _), key in all_versions.items() if other == name]
        lost_of_key = frozenset(version.lower() for other, version in lost if other == name)
        # Never the whole key: a restore can add other versions, whose consumers wait for it.
        # If no version remains, a link without a version is lost, too. "" stands for such a link.
        lost_links = lost_of_key | {""} if len(lost_of_key) == len(versions) else lost_of_key
        retiring = RetiringVersions(
            hsm, name, whole=False, versions=lost_links, newest=RetiringVersions.newest_of(versions)
        )
        instances = await instances_needing(ctx, retiring, search)
        users += [f"SQL managed instance {instance} ({name})" for instance in instances]
        users += [f"{consumer} ({name})" for consumer in consumers_of(retiring, search)]
        gaps |= {*search.of_key(name).gaps, *await find_hidden_partners(ctx, search, name)}
        for consumer in on_predecessors.of_key(name, lost_of_key).consumers:
            if not _waits_for_restore(consumer, present):
                stranded[consumer.id] = consumer
    facts: AffectedConsumers = {"users": sorted(users), "gaps": sorted(gaps)}
    if stranded:
        facts["stranded"] = describe_stranded(ctx, hsm, stranded.values())
    return facts


def _waits_for_restore(consumer: Consumer, present: Collection[tuple[str, str]]) -> bool:
    """Whether a consumer is without its key already: it names only versions not in `present`.

    `present` has (name, version) of the HSM's key versions, in lower case. Such a consumer can't
    have changed to a newer version by itself, because that needs the old one to unwrap its key.
    """
    uris = (consumer.key_uri, consumer.used_uri, *consumer.linked)
    named = {key_parts(uri.lower()) for uri in uris if "/keys/" in uri}
    if not named or not named.isdisjoint(present):
        return False
    # A key that is only named without a version doesn't show that a version is missing.
    keys_with_version = {key for key, version in named if version}
    return all(key in keys_with_version for key, _ in named)


async def list_stranded(cloud: Cloud, search: KeyUsers) -> list[Consumer]:
    """Return the consumers and managed instances whose current key is on the searched HSM.

    An instance or a SQL server that was switched to another HSM still has its old keys linked, but
    is not included. One that can't be read is included if its listed key is on the searched HSM.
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
    hsm: NamedKeyStore,
    users: KeyUsers,
    keys: Collection[str],
    *,
    versions: Collection[str],
    planned: Lineage,
) -> KeyUsers:
    """Return the consumers that still use a lost HSM that `hsm` has replaced, for a guard.

    Parameters:
        users: the result of the search for `hsm` itself. It already reports what can't be read, so
            these searches don't repeat that.
        keys, versions: the names and version ids of the keys that the guard is about.
        planned: the predecessors that the plan has recorded.

    Raises:
        AzureError: transient; the network or throttling kept something from being read.
    """
    consumers: list[Consumer] = []
    for name in await _list_lost_predecessors(ctx, hsm, users, versions, planned):
        search = await find_users(ctx.cloud, ctx.where, name, inventory=inventory_if_any(ctx))
        raise_if_transient(search)
        consumers += await list_stranded(ctx.cloud, search)
    stranded = KeyUsers(tuple(consumers), ())
    if all("/keys/" in consumer.key_uri for consumer in consumers):
        return stranded
    # A consumer that names no key may use any. Only its roles, which were restored with the keys,
    # show which keys it can't be using.
    return await with_roles_of(ctx, hsm, stranded, keys)


async def _list_lost_predecessors(
    ctx: StepContext,
    hsm: NamedKeyStore,
    users: KeyUsers,
    versions: Collection[str],
    planned: Lineage,
) -> list[str]:
    """Return the names of the HSMs that `hsm` has replaced, except those that still exist.

    They come from the plan, the inventory and the HSM's tag. A tag names only the last one, and can
    be removed. But a restore keeps version ids, so a resource that uses one of `versions` on
    another HSM reveals a predecessor that no record has.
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
    ctx: StepContext, hsm: NamedKeyStore, consumers: Iterable[Consumer]
) -> list[StrandedConsumer]:
    """Return each consumer's name, its lost HSM, and the command that switches it to `hsm`."""
    entries: list[StrandedConsumer] = []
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
