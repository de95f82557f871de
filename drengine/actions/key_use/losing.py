"""Find what uses key versions that an HSM is about to lose, by a retirement or a restore.

An instance uses a version if it is its protector. It also needs it if its failover partner uses
the same material, which it then has to have linked. Any other consumer needs every version that it
names, because no run unlinks those.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import keys_if_there
from drengine.actions.key_use.key_users import users_of
from drengine.actions.key_use.stranded import describe_stranded, find_on_lost_predecessors
from drengine.actions.lookup.target import key_parts
from drengine.model.addresses import NamedHsm
from drengine.model.cloud import Consumer, FailoverGroup, Instance, KeyVersion
from drengine.model.gather import each
from drengine.model.key_users import InstanceWithKeys, KeyUsers
from drengine.model.lineage import Lineage


@dataclass(frozen=True, slots=True)
class Retiring:
    """The versions that go, as the plan has them."""

    hsm: NamedHsm
    key: str
    whole: bool
    versions: frozenset[str]
    newest: str

    @classmethod
    def of(cls, ctx: StepContext, plan: Mapping[str, Any]) -> Retiring:
        """Return those that the discovery `key.retiring` found."""
        versions = [str(one["version"]) for one in plan["versions"]]
        name = ctx.target.name if "target_hsm" in ctx.inputs else plan["hsm"]
        hsm = NamedHsm(name, ctx.where.hsm_suffix)
        return cls(hsm, plan["key"], plan["whole"], frozenset(versions), plan["newest"])

    @staticmethod
    def newest_of(versions: Sequence[KeyVersion]) -> str:
        """Return the newest of a key's versions; empty if there is none."""
        newest = max(reversed(versions), key=lambda one: one.created or 0, default=None)
        return newest.version if newest else ""

    def _names_key(self, uri: str) -> bool:
        """Whether an address is that of a key on the HSM; a consumer may name only the HSM."""
        return self.hsm.holds(uri) and "/keys/" in uri

    def has(self, uri: str) -> bool:
        """Whether a key that is linked goes. One without a version is the whole key."""
        if not self._names_key(uri):
            return False
        name, version = key_parts(uri)
        if name.lower() != self.key.lower():
            return False
        return self.whole or version.lower() in self.versions

    def protects(self, uri: str) -> bool:
        """Whether a protector uses what goes. One without a version uses the newest."""
        if self.has(uri):
            return True
        if not self._names_key(uri) or key_parts(uri)[1]:
            return False
        return key_parts(uri)[0].lower() == self.key.lower() and self.newest in self.versions


def consumers_of(going: Retiring, users: KeyUsers) -> list[str]:
    """Return the users of the versions, except managed instances, each with its kind."""
    using = users.of_key(going.key, None if going.whole else going.versions).consumers
    # One that follows the newest version may still report an older one.
    following = [one for one in users.of_key(going.key).consumers if going.protects(one.key_uri)]
    consumers = tuple({one.id: one for one in (*using, *following)}.values())
    # Nothing shows which versions an application needs, so it counts for all of them.
    applications = users.of_key(going.key).applications
    others = replace(users, instances=(), stopped=(), consumers=consumers)
    return sorted(others.names) + applications


async def instances_needing(ctx: StepContext, going: Retiring, users: KeyUsers) -> list[str]:
    """Return the managed instances that need the versions, as their protector or a partner's.

    A stopped consumer may need any version: only a fresh read of its keys could show otherwise.
    """
    stopped = [
        f"{stopped.instance.name} (stopped: start it, so that its keys can be read)"
        for stopped in users.stopped
    ]
    if not (instances := users.instances):
        return sorted(stopped)
    groups = await ctx.cloud.sql.failover_groups([seen.instance for seen in instances])
    # A partner can have the same material from another HSM, and no key of this one.
    ids = {seen.instance.id.lower() for seen in instances}
    pairs = [{group.primary.lower(), group.secondary.lower()} for group in groups]
    others = {one for pair in pairs if pair & ids for one in pair - ids} - users.errors.keys()
    partners = [one for one in users.listed if one.id.lower() in others]
    others_seen = await each(partial(with_keys, ctx), partners)
    return sorted([*stopped, *_needing(going, [*instances, *others_seen], groups)])


async def find_hidden_partners(ctx: StepContext, users: KeyUsers, key: str) -> list[str]:
    """Return a gap for each instance that links a key, and whose failover partner wasn't listed.

    Such a partner's protector can be the same key on another HSM, so no role here gives it away.
    """
    linking = {seen.instance.id.lower(): seen.instance for seen in users.of_key(key).instances}
    if not linking:
        return []
    listed = {instance.id.lower() for instance in users.listed}
    gaps = set()
    for group in await ctx.cloud.sql.failover_groups([seen.instance for seen in users.instances]):
        for member, partner in ((group.primary, group.secondary), (group.secondary, group.primary)):
            if member.lower() in linking and partner and partner.lower() not in listed:
                gaps.add(
                    f"{linking[member.lower()].name} may need the key {key} for its failover"
                    f" partner, which can't be read; that needs the role Reader on {partner}"
                )
    return sorted(gaps)


async def with_keys(ctx: StepContext, instance: Instance) -> InstanceWithKeys:
    """Return an instance with its keys, whichever HSM they are on."""
    rows = await keys_if_there(ctx.cloud, instance.id) or ()
    return InstanceWithKeys(
        instance, rows, (await ctx.cloud.sql.protector(instance.id)).with_row(rows)
    )


def _needing(
    going: Retiring, instances: Sequence[InstanceWithKeys], groups: Sequence[FailoverGroup]
) -> Iterator[str]:
    """Yield which instances need what goes, and for what."""
    by_id = {seen.instance.id.lower(): seen for seen in instances}
    partners = {
        one.lower(): other.lower()
        for group in groups
        for one, other in ((group.primary, group.secondary), (group.secondary, group.primary))
    }
    for key, seen in by_id.items():
        if going.protects(seen.protector.uri):
            yield seen.instance.name
            continue
        partner = by_id.get(partners.get(key, ""))
        needed = partner.protector.thumbprint.upper() if partner else ""
        same = [row for row in seen.rows if needed and row.thumbprint.upper() == needed]
        if partner and same and all(going.has(row.uri) for row in same):
            yield f"{seen.instance.name} (for its partner {partner.instance.name})"


async def users_of_lost(
    ctx: StepContext,
    hsm: NamedHsm,
    there: Mapping[tuple[str, str], KeyVersion],
    lost: Collection[tuple[str, str]],
) -> dict[str, Any]:
    """Return the `users` of some key versions, and the `gaps` in that answer.

    Users that are still on a lost predecessor are `stranded`, if there are any. If nothing is lost,
    nothing is searched.

    Parameters:
        there: all versions of the HSM, by name and version.
    """
    names = sorted({name for name, _ in lost})
    if not names:
        return {"users": [], "gaps": []}
    found = await users_of(ctx, hsm, keys=names)
    present = {(name.lower(), version.lower()) for name, version in there}
    working = tuple(one for one in found.consumers if not _waits_for_restore(one, present))
    found = replace(found, consumers=working)
    lost_versions = {version.lower() for _, version in lost}
    on_predecessors = await find_on_lost_predecessors(
        ctx, hsm, found, names, versions=lost_versions, planned=Lineage()
    )
    stranded: dict[str, Consumer] = {}
    users: list[str] = []
    gaps: set[str] = set()
    for name in names:
        versions = [key for (other, _), key in there.items() if other == name]
        gone = frozenset(version.lower() for other, version in lost if other == name)
        # Never the whole key: a restore can bring back other versions, whose users wait for it.
        # The empty version stands for a link without one.
        named = gone | {""} if len(gone) == len(versions) else gone
        going = Retiring(hsm, name, False, named, Retiring.newest_of(versions))
        instances = await instances_needing(ctx, going, found)
        using = [*(f"SQL managed instance {one}" for one in instances), *consumers_of(going, found)]
        users += [f"{one} ({name})" for one in using]
        gaps |= {*found.of_key(name).gaps, *await find_hidden_partners(ctx, found, name)}
        for consumer in on_predecessors.of_key(name, gone).consumers:
            if not _waits_for_restore(consumer, present):
                stranded[consumer.id] = consumer
    facts: dict[str, Any] = {"users": sorted(users), "gaps": sorted(gaps)}
    if stranded:
        facts["stranded"] = describe_stranded(ctx, hsm, stranded.values())
    return facts


def _waits_for_restore(consumer: Consumer, present: Collection[tuple[str, str]]) -> bool:
    """Whether a consumer reports a version that the HSM lacks, and names no other.

    It can't have followed to a newer version, because that needs the old one to unwrap its key.
    """
    uris = (consumer.key_uri, consumer.used_uri, *consumer.linked)
    named = {key_parts(uri.lower()) for uri in uris if "/keys/" in uri}
    missing = {key for key, version in named if version}
    return bool(named) and named.isdisjoint(present) and all(key in missing for key, _ in named)
