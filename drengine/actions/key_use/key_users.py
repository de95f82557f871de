"""Answer "who uses the keys of this HSM?" for every kind of resource in every subscription.

Inventory, plan, guards, readiness and the verdict all ask here. What can't be read is never an
error: it is returned as a gap, and the caller decides what a gap means.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, cast

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import as_instance, is_among, keys_if_there
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.azure.ports import Cloud, HsmData
from drengine.errors import AzureError
from drengine.model.addresses import NamedHsm
from drengine.model.cloud import Consumer, Instance, RoleAssignment, find_named
from drengine.model.consumers import MANAGED_INSTANCE, SCOPE, SWITCHED, as_consumer
from drengine.model.gather import each, gather
from drengine.model.hsm_roles import BUILT_IN, allows_key_use
from drengine.model.ids import is_same_id, part_of_id
from drengine.model.inventory import InstanceKeyEntry, Inventory, ProtectorEntry, ResourceEntry
from drengine.model.key_users import (
    InstanceWithKeys,
    KeyUsers,
    ListedResource,
    StoppedInstance,
    list_path,
    with_remedy,
)
from drengine.model.listing import read_subscriptions
from drengine.model.plan import CloudIdentity
from drengine.model.stopped import STARTING, likely_protector

_THROTTLED: Final = 429
MANY_INSTANCES: Final = 250
"""Resource Manager allows so many reads at once; beyond them, every 25 instances cost a second."""


class _KnownInstance(ResourceEntry, total=False):
    """What a search reads of an instance that an inventory, a plan or Resource Graph knows.

    Attributes:
        keys: an inventory has whole entries, a plan only their names.
        key_uri: the protector, as Resource Graph shows it.
    """

    protector: ProtectorEntry
    keys: Sequence[InstanceKeyEntry | str]
    key_uri: str


async def find_users(
    cloud: Cloud,
    where: CloudIdentity,
    hsm_name: str,
    *,
    inventory: Inventory | None = None,
    quick: bool = False,
    only_likely: bool = False,
    skipped: Collection[str] = (),
) -> KeyUsers:
    """Return the users of an HSM's keys, and what could not be read.

    Subscriptions are listed directly, because Resource Graph lags and doesn't have the keys of
    instances and servers. What only the inventory or Resource Graph knows is read by its id.

    Parameters:
        quick: with an inventory, list only the session's subscription and those that the inventory
            names, so that a recovery doesn't wait for a search of the whole tenant.
        only_likely: if the HSM is gone and there are many instances, don't ask those whose
            protector is somewhere else. `quick` implies it. Not for a guard or a verdict.
        skipped: names or ids of instances that are not asked, because their region is lost.
    """
    hsm, inventory = NamedHsm(hsm_name, where.hsm_suffix), inventory or {}
    search = _Search(cloud, hsm)
    subscriptions = {where.subscription.lower(), *_subscriptions_in(inventory)}
    if is_complete := not (quick and inventory):
        subscriptions |= await search.readable_subscriptions()
    others, instances = await gather(
        cloud.consumers.using(hsm.host, tuple(sorted(subscriptions)), is_complete),
        read_subscriptions(sorted(subscriptions), cloud.sql.instances),
    )
    search.errors |= others.errors
    for subscription, error in instances.gaps.items():
        search.errors[instances_path(subscription)] = error
    listed = list({one.id.lower(): one for one in instances.entries if one.id}.values())
    indexed = [one for one in others.consumers if one.type == MANAGED_INSTANCE]
    known = cast(
        "list[_KnownInstance]",
        [*(inventory.get("instances") or ()), *(one.to_json() for one in indexed)],
    )
    listed += await search.unlisted(known, listed, skipped)
    candidates = [one for one in listed if not is_among(one.id, skipped)]
    asked = await search.most_likely(candidates, known) if quick or only_likely else candidates
    seen, stopped, consumers = await gather(
        each(search.keys_of, [instance for instance in asked if not instance.is_stopped]),
        search.stopped_consumers([instance for instance in asked if instance.is_stopped], known),
        search.consumers(
            others, map(as_consumer, inventory.get("consumers") or ()), has_scopes=is_complete
        ),
    )
    failed = {key.rpartition("/providers/")[0] for key in search.errors}
    identities = [*(one.principals for one in listed), *(one.principals for one in consumers)]
    return KeyUsers(
        consumers=consumers,
        subscriptions=tuple(
            one for one in others.subscriptions if f"/subscriptions/{one.lower()}" not in failed
        ),
        unread=others.with_errors(search.errors).unread,
        instances=tuple(one for one in seen if one is not None),
        stopped=stopped,
        host=hsm.host,
        listed=tuple(listed),
        expected=frozenset(str(one["id"]).lower() for one in known),
        errors=search.errors,
        unlisted=frozenset(instances.gaps),
        principals=others.principals | {one.lower() for some in identities for one in some},
        resources=(*others.resources, *map(_listed_resource, listed)),
    )


def _listed_resource(instance: Instance) -> ListedResource:
    return ListedResource(instance.id, instance.name, instance.key_id, instance.principals)


async def users_of(
    ctx: StepContext, hsm: NamedHsm, *, keys: Collection[str] | None = None, roles: bool = True
) -> KeyUsers:
    """Return the result of the complete search, for a guard or a gate.

    Parameters:
        keys: those whose own role assignments are read, a request each; by default all keys.
        roles: false where principals of no known resource don't matter.

    Raises:
        AzureError: transient; the network or throttling kept something from being read.
    """
    found = await find_users(ctx.cloud, ctx.where, hsm.name, inventory=inventory_if_any(ctx))
    if roles:
        found = await with_roles_of(ctx, hsm, found.with_named(ctx.signed.consumers), keys)
    raise_if_passing(found)
    return found.with_stopped_as_gaps()


async def with_roles_of(
    ctx: StepContext, hsm: NamedHsm, found: KeyUsers, keys: Collection[str] | None = None
) -> KeyUsers:
    """Return a result with the role assignments that an HSM has now; unreadable ones are a gap."""
    data = ctx.cloud.hsm(hsm.uri)
    try:
        names = await data.key_names() if keys is None else keys
        roles = await data.role_assignments(*sorted(names))
        return found.with_roles(roles, ctx.where.principal, await without_key_use(data, roles))
    except AzureError as error:
        return found.with_errors({hsm.uri: error})


async def without_key_use(data: HsmData, roles: Iterable[RoleAssignment]) -> list[str]:
    """Return the assigned custom roles whose definitions are readable and allow no use of a key."""
    custom = {one.role for one in roles} - BUILT_IN.keys()
    try:
        actions = await data.role_actions() if custom else {}
    except AzureError:
        return []
    return sorted(one for one in custom if actions.get(one) and not allows_key_use(actions[one]))


def raise_if_passing(found: KeyUsers) -> None:
    """Raise the cause of a gap that another attempt will close.

    Raises:
        AzureError: the network or throttling was the cause, not the resource that was asked.
    """
    for error in found.errors.values():
        if affects_everything(error):
            raise error


def affects_everything(error: AzureError) -> bool:
    """Whether the network or throttling is the cause, and not the one resource that was asked."""
    return error.transient and error.status in (0, _THROTTLED)


def gap_task(gap: str) -> str:
    """Return the manual task for a gap."""
    return f"HSM administrator: check whether this hides a user of the keys: {with_remedy(gap)}"


def instances_path(subscription: str) -> str:
    """Return the key in `KeyUsers.errors` of a subscription's list of managed instances."""
    return list_path(subscription, MANAGED_INSTANCE)


def _subscriptions_in(inventory: Inventory) -> set[str]:
    users = [*(inventory.get("instances") or ()), *(inventory.get("consumers") or ())]
    ids = (str(one.get("id") or "") for one in (inventory.get("hsm") or {}, *users))
    return {part_of_id(one, "subscriptions").lower() for one in ids} - {""}


def _recorded_protector(record: _KnownInstance) -> str:
    """Return the protector of an instance in an inventory, a plan or Resource Graph."""
    return str((record.get("protector") or {}).get("uri") or record.get("key_uri") or "")


def _recorded_links(record: _KnownInstance) -> list[str]:
    """Return the linked keys of an instance in an inventory; a plan has only their names."""
    rows = record.get("keys") or ()
    return [str(row.get("uri") or "") for row in rows if isinstance(row, Mapping)]


class _Search:
    """The reads of one search. Each notes its error, so that it hides nothing else."""

    def __init__(self, cloud: Cloud, hsm: NamedHsm) -> None:
        self._cloud = cloud
        self._hsm = hsm
        self.errors: dict[str, AzureError] = {}

    async def readable_subscriptions(self) -> set[str]:
        try:
            return {one.lower() for one in await self._cloud.consumers.subscriptions()}
        except AzureError as error:
            self.errors["/subscriptions"] = error
            return set()

    async def unlisted(
        self,
        known: Iterable[_KnownInstance],
        listed: Sequence[Instance],
        skipped: Collection[str],
    ) -> list[Instance]:
        """Return the known instances that no list had; one that can't be read, as it was known."""

        async def read(doc: _KnownInstance) -> Instance | None:
            try:
                return await self._cloud.sql.get(str(doc["id"]))
            except AzureError as error:
                self.errors[str(doc["id"]).lower()] = error
                return as_instance(doc)

        ids = {one.id.lower() for one in listed}
        missing = {str(doc["id"]).lower(): doc for doc in known}
        asked = [missing[key] for key in sorted(missing.keys() - ids) if not is_among(key, skipped)]
        return [one for one in await each(read, asked) if one is not None]

    async def most_likely(
        self, instances: Sequence[Instance], known: Iterable[_KnownInstance]
    ) -> Sequence[Instance]:
        """Return the instances that the plan and the early search of a recovery ask for their keys.

        Where many HSMs share a subscription, each plan would otherwise ask the instances of all of
        them. An HSM that still exists may be about to lose keys, so then all are asked.
        """
        if len(instances) <= MANY_INSTANCES:
            return instances
        try:
            if find_named(await self._cloud.hsms.all(), self._hsm.name) is not None:
                return instances
        except AzureError:
            return instances
        ids = {str(doc["id"]).lower() for doc in known}
        return [
            one
            for one in instances
            if not one.key_id or self._hsm.holds(one.key_id) or one.id.lower() in ids
        ]

    async def keys_of(self, instance: Instance) -> InstanceWithKeys | None:
        """Return an instance with its keys; None if it has none of the HSM, or can't be read."""
        if instance.id.lower() in self.errors:
            return None
        try:
            return await self._read_keys(instance)
        except AzureError as error:
            self.errors[instance.id.lower()] = error
            return None

    async def _read_keys(self, instance: Instance) -> InstanceWithKeys | None:
        rows = await keys_if_there(self._cloud, instance.id) or ()
        if not any(self._hsm.holds(row.uri) for row in rows):
            return None
        protector = await self._cloud.sql.protector(instance.id)
        return InstanceWithKeys(instance, rows, protector.with_row(rows))

    async def stopped_consumers(
        self, instances: Sequence[Instance], known: Sequence[_KnownInstance]
    ) -> tuple[StoppedInstance, ...]:
        """Return the stopped instances whose `keyId` or whose records name a key of the HSM."""

        async def as_consumer_if_known(instance: Instance) -> StoppedInstance | None:
            records = [record for record in known if is_same_id(str(record["id"]), instance.id)]
            recorded = [uri for uri in map(_recorded_protector, records) if uri]
            linked = [uri for record in records for uri in _recorded_links(record)]
            if any(self._hsm.holds(uri) for uri in (instance.key_id, *recorded, *linked)):
                protector = likely_protector(instance.key_id, recorded[0] if recorded else "")
                return StoppedInstance(instance, protector)
            if instance.state.lower() == STARTING:
                return None  # its refusal is transient, so the request would be retried in vain
            # Azure's specification says that this fails. If it doesn't, it finds linked keys.
            try:
                seen = await self._read_keys(instance)
            except AzureError:
                return None
            return StoppedInstance(instance, seen.protector.uri) if seen else None

        return tuple(filter(None, await each(as_consumer_if_known, instances)))

    async def consumers(
        self, found: KeyUsers, recorded: Iterable[Consumer], *, has_scopes: bool
    ) -> tuple[Consumer, ...]:
        """Return the consumers that were found, and those of the inventory that were missed."""
        searched = {one.lower() for one in found.subscriptions}

        async def as_it_is(one: Consumer) -> Consumer | None:
            if one.type not in SWITCHED:  # only a search shows these
                is_unread = any(one.id.lower().startswith(f"{key}/") for key in found.errors)
                may_hide = one.type == SCOPE and (is_unread or not has_scopes)
                return None if one.subscription.lower() in searched and not may_hide else one
            try:
                now = await self._cloud.consumers.read(one)
            except AzureError as error:
                self.errors[one.id.lower()] = error
                return one
            return now if now and self._hsm.holds(now.key_uri) else None

        ids = {one.id.lower() for one in found.consumers}
        missed = await each(as_it_is, [one for one in recorded if one.id.lower() not in ids])
        every = (*found.consumers, *filter(None, missed))
        return tuple(one for one in every if one.type != MANAGED_INSTANCE)
