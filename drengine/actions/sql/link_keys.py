"""Add the target HSM's keys to a SQL Managed Instance.

A key must be linked before it can protect a database. Linking changes no protector.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from drengine.actions.action import (
    Absent,
    Action,
    Present,
    ProbeResult,
    ReadAction,
    StepContext,
    Verified,
    known_operation,
)
from drengine.actions.key_use.instances import instance_of, keys_if_there, short_name
from drengine.actions.key_use.key_users import find_users
from drengine.actions.lookup.step_instance import az_instance, key_on_target, member_of
from drengine.actions.lookup.target import instance_key_name, is_elsewhere, kid_on
from drengine.actions.lookup.target_keys import TargetKeys, read_target_keys
from drengine.actions.sql.protectors import GROUP_INPUT, ROLE_INPUT, link_spec
from drengine.errors import AzureError
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Repeat
from drengine.model.cloud import InstanceKey, Operation
from drengine.model.findings import block, ok, warn
from drengine.model.gather import each, gather
from drengine.model.run import WORK_LEFT
from drengine.shell import subscription_option


@dataclass(frozen=True, slots=True)
class _Link:
    """A key of the target that an instance is to have.

    Attributes:
        thumbprint: of the same version on the lost HSM, empty where that was not linked.
        row: the key as the instance lists it, None where it does not.
        needed: whether databases are encrypted under this version now.
    """

    kid: str
    thumbprint: str
    row: InstanceKey | None
    needed: bool = False


async def _links(ctx: StepContext, instance: str) -> tuple[list[_Link], TargetKeys]:
    """Return what an instance is to have linked, and what was read of the target's keys.

    Both members of a group get the same: a primary can only use what its secondary has. An old
    version that cannot be used is left out, unless databases need it.
    """
    members = {str(m["id"]).lower(): str(m["id"]) for m in ctx.values["group"]["members"]}
    places = {**members, instance.lower(): instance}
    listed = await gather(*(keys_if_there(ctx.cloud, place) for place in places.values()))
    there = [place for place, rows in zip(places.values(), listed, strict=True) if rows is not None]
    protectors = await gather(*(ctx.cloud.sql.protector(place) for place in there))
    own = dict(zip(places, listed, strict=True))[instance.lower()] or ()
    by_uri = {row.uri.lower().rstrip("/"): row for row in own if row.uri}
    by_name = {row.name.lower(): row for row in own}
    old = {
        kid_on(row.uri, ctx.target.host): row.thumbprint
        for rows in listed
        for row in rows or ()
        if row.uri and ctx.source.holds(row.uri)
    }
    moving = [one.uri for one in protectors if not is_elsewhere(ctx, one.uri)]
    needed = {kid_on(uri, ctx.target.host) for uri in moving if ctx.source.holds(uri)}
    keys = await read_target_keys(ctx, (*old, *moving))
    wanted = {**old, **{kid: old.get(kid, "") for kid in (*needed, *map(keys.newest, moving))}}
    found = [
        # a row without a version may show one in its URI
        _Link(
            kid,
            thumbprint,
            by_uri.get(kid.lower()) or by_name.get(instance_key_name(kid).lower()),
            kid in needed,
        )
        for kid, thumbprint in wanted.items()
        if kid in needed or not keys.problem(kid)
    ]
    return sorted(found, key=lambda link: not link.needed), keys


class LinkKeys(Action):
    """Add every key that the group knows from the lost HSM, from its new place, and the newest.

    One key row a send; touches no protector. Source: PUT {mi}/keys/{name}; rules K06, K07.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        instance = await instance_of(ctx)
        if instance is None:
            return Present({}, "the group has no such role")
        if known := await known_operation(ctx, self):
            return known
        links, _ = await _links(ctx, instance)
        if missing := [link for link in links if link.row is None]:
            return Absent(f"{len(missing)} of {len(links)} keys are not linked")
        return Present({}, f"all {len(links)} keys are linked")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Name the key that is to be linked: it is what must be listed afterwards.

        Raises:
            GuardError: databases need a version that the target does not have, or not usable.
        """
        instance = await instance_of(ctx)
        if instance is None:
            return {}
        links, keys = await _links(ctx, instance)
        missing = [link for link in links if link.row is None]
        if not missing:
            return {}
        if missing[0].needed:
            keys.require(short_name(instance), missing[0].kid)
        return {"kid": missing[0].kid}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        instance, kid = await instance_of(ctx), str(ctx.before.get("kid") or "")
        if instance is None or not kid:
            return {}
        return await ctx.cloud.sql.put_key(instance, instance_key_name(kid), kid)

    async def verify(self, ctx: StepContext) -> Verified:
        """Read the rows back and compare thumbprints.

        A part is done when its own row is listed: a rollback that does not see it yet would
        delete the HSM under it.
        """
        instance = await instance_of(ctx)
        if instance is None:
            return Verified((ok("K07", "nothing to link"),))
        links, _ = await _links(ctx, instance)
        linked = [link.row for link in links if link.row is not None]
        wrong = [
            f"{link.row.name} has thumbprint {link.row.thumbprint}, the old row {link.thumbprint}"
            for link in links
            if link.row is not None
            and link.thumbprint
            and link.row.thumbprint.upper() != link.thumbprint.upper()
        ]
        if wrong:
            advice = "The key on the target is another one: plan again with the right backup."
            return Verified((block("K06", "; ".join(wrong), advice),))
        sent = ctx.before.get("kid")
        if any(link.kid == sent and link.row is None for link in links):
            return Verified((block("K07", f"{short_name(instance)} does not list {sent} yet"),))
        counted = f"{len(linked)} of {len(links)} keys linked, thumbprints equal"
        found = ok("K07", f"{short_name(instance)}: {counted}")
        return Verified((found,), more=len(linked) < len(links))

    def manual(self, ctx: StepContext) -> str:
        kid = ctx.before.get("kid") or key_on_target(ctx)
        subscription = subscription_option(member_of(ctx).get("id"))
        return f"az sql mi key create {az_instance(ctx)} -k {kid}{subscription}"


LINK_KEYS = LinkKeys(
    link_spec(
        name="sql.link_keys",
        title="Link the target's keys to the instance",
        in_production="links keys to SQL instances",
        parameters=(GROUP_INPUT, ROLE_INPUT),
        alters=("keys",),
        alters_one=True,
        may_be_delegated=True,
        recovers=True,
        needs=Needs(at_times=("source_hsm", "target_hsm")),
        shortest_ms=0,
    )
)


class NameUnlinked(ReadAction):
    """Name the instances that lack a key of the target: some are stopped, or refused it."""

    async def verify(self, ctx: StepContext) -> Verified:
        async def lacking(place: tuple[JsonObject, JsonObject]) -> str:
            group, member = place
            name, here = short_name(str(member["id"])), replace(ctx, values={"group": group})
            try:
                links, _ = await _links(here, str(member["id"]))
                instance = await ctx.cloud.sql.get(str(member["id"]))
            except AzureError as error:
                return f"{name} could not be read: {error.message}"
            missing = sum(link.row is None for link in links)
            state = f", and is {instance.state}" if instance else ""
            return f"{name} lacks {missing} of {len(links)} keys{state}" if missing else ""

        # The plan has no stopped instance, and one of its own may have been stopped since.
        users = await find_users(ctx.cloud, ctx.where, ctx.source.name)
        stopped = {entry.instance.id: entry.instance.name for entry in users.stopped}
        members = [
            (group, member)
            for group in ctx.values["groups"]
            for member in group["members"]
            if member["id"] not in stopped
        ]
        found = [one for one in await each(lacking, members) if one]
        found += [f"{name} is stopped, so no key was linked" for name in sorted(stopped.values())]
        if not found:
            text = f"the keys are linked to every instance ({len(members)})"
            return Verified((ok("linked", text),))
        text = f"{len(found)} of {len(members) + len(stopped)} instances may lack keys"
        text += f" of {ctx.target.name}"
        work = [f"{one}. The next refresh of the standby links them" for one in found]
        return Verified((warn("linked", f"{text}: {'; '.join(found)}"),), {WORK_LEFT: work})

    def manual(self, ctx: StepContext) -> str:
        del ctx
        return "az sql mi key list -g GROUP --mi INSTANCE"


NAME_UNLINKED: Final = NameUnlinked(
    ActionSpec(
        name="sql.name_unlinked",
        title="Name the instances that lack a key of the target",
        parameters=(Parameter("groups", "the groups as discovery found them", type="object_list"),),
        repeat=Repeat.READ,
        expected_ms=5_000,
        needs=Needs(("source_hsm", "target_hsm")),
    )
)

ACTIONS: Final = (LINK_KEYS, NAME_UNLINKED)
