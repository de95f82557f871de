"""Plan the switch of SQL Managed Instances: which of them use an HSM, alone or in a group."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, StepContext
from drengine.actions.key_use.instances import (
    PRIMARY,
    SECONDARY,
    is_among,
    keys_if_there,
    short_name,
)
from drengine.actions.key_use.key_users import find_users, instances_path
from drengine.actions.lookup.inventory import read_inventory
from drengine.errors import AzureError, InputError, NotAuthorized
from drengine.model.addresses import NamedHsm
from drengine.model.catalogue import Parameter
from drengine.model.cloud import FailoverGroup, Instance
from drengine.model.gather import each
from drengine.model.ids import group_of, region_key
from drengine.model.inventory import InstanceEntry
from drengine.model.key_users import InstanceWithKeys, KeyUsers
from drengine.model.known_inputs import as_names
from drengine.model.stopped import start_command


async def discover_groups(ctx: StepContext) -> list[dict[str, Any]]:
    """Find every instance that uses keys of an HSM, by failover group or alone.

    Ordered by name; each item carries its members with roles, databases and keys as they
    are now. A partner belongs to its group whatever HSM it uses. Of what is written off nothing
    is asked: its region may not answer. An item has `unread` where Azure did not tell all of it: it
    is not switched by the plan, and the others are. Stopped instances are left out.

    Raises:
        InputError: instances are written off without a reason, or are not known.
    """
    given_up = [str(name).strip() for name in ctx.values.get("written_off") or ()]
    if given_up and not str(ctx.values.get("write_off_reason") or "").strip():
        raise InputError(
            f"writing off {', '.join(sorted(given_up))}: no reason is given; nothing was sent",
            hint="Say why they are permanently lost: --input write_off_reason='…'",
        )
    found = await _search(ctx, given_up)
    _refuse_unknown(ctx, given_up, [one.id for one in found.listed])
    return await describe_groups(ctx, found, given_up)


async def discover_stopped(ctx: StepContext) -> list[dict[str, str]]:
    """Find the stopped instances that use the HSM. The plan names them, and doesn't touch them."""
    search = await _search(ctx, as_names(ctx.values.get("written_off")))
    only = ctx.values.get("only")
    instances = sorted((stopped.instance for stopped in search.stopped), key=attrgetter("id"))
    return [
        # A run locks every item of a discovery that has an `id`.
        {
            "instance": instance.id,
            "name": instance.name,
            "location": instance.location,
            "state": instance.state,
        }
        for instance in instances
        if not only or is_among(instance.id, only)
    ]


async def describe_groups(
    ctx: StepContext, search: KeyUsers, given_up: Sequence[str]
) -> list[dict[str, Any]]:
    """Return the instances that a search found, by failover group or alone, with their partners."""
    listed = {one.id.lower(): one for one in search.listed}
    # An unreadable instance of another subscription that nothing points to is only a gap.
    own = f"/subscriptions/{ctx.where.subscription}/".lower()
    using = {
        key: _unreadable(listed[key], error)
        for key, error in search.errors.items()
        if key in listed and (key in search.expected or key.startswith(own))
    }
    members = await each(lambda seen: _member(ctx, seen), search.instances)
    using |= {str(member["id"]).lower(): member for member in members}
    if only := ctx.values.get("only"):
        _refuse_stopped([one for one in search.listed if is_among(one.id, only)])
        using = _limited(using, only)
    groups, unread = await _failover_groups(
        ctx, [listed[key] for key in using if listed[key].location]
    )
    pairs = [(one.primary, one.secondary) for one in groups if using.keys() & set(_pair_of(one))]
    partners = {
        one.lower(): one
        for pair in pairs
        for one in pair
        if one and one.lower() not in using and not is_among(one, given_up)
    }
    others = await each(lambda key: _partner(ctx, partners[key], listed.get(key)), partners)
    using |= {str(member["id"]).lower(): member for member in others if member is not None}
    items, grouped = _group_items(groups, using)
    items += [
        {**_alone(member), **unread.get(key, {}), **_without_partner(key, groups, given_up)}
        for key, member in using.items()
        if key not in grouped
    ]
    return sorted(_told_apart(items), key=lambda item: str(item["name"]))


async def _search(ctx: StepContext, given_up: Sequence[str]) -> KeyUsers:
    """Return the users of the HSM. With an inventory, the run searches the rest of the tenant.

    Raises:
        AzureError: there is no inventory, and the session's own subscription can't be listed. The
            plan would be empty for a reason that the operator can remove.
    """
    given = ctx.values.get("inventory")
    inventory = read_inventory(ctx.objects, given) if given else {}
    if only := ctx.values.get("only"):
        named = [_described(one) for one in only if str(one).startswith("/")]
        inventory = {**inventory, "instances": [*(inventory.get("instances") or ()), *named]}
    hsm = str(ctx.values["hsm"])
    found = await find_users(
        ctx.cloud, ctx.where, hsm, inventory=inventory, quick=True, skipped=given_up
    )
    own = ctx.where.subscription.lower()
    if given or own not in found.unlisted:
        return found  # a gap blocks no recovery
    error = found.errors[instances_path(own)]
    if isinstance(error, NotAuthorized) and found.instances:
        return found
    raise error


def _described(instance: str) -> InstanceEntry:
    """Return what its id says of an instance."""
    group = group_of(instance)
    return {"id": instance, "name": short_name(instance), "resource_group": group, "location": ""}


def _refuse_stopped(instances: Sequence[Instance]) -> None:
    """Refuse a plan that is only for certain instances if one of them isn't running."""
    for instance in instances:
        if instance.is_stopped:
            raise InputError(
                f"only_instances names {instance.name}, which is {instance.state.lower()};"
                " nothing was sent",
                hint=f"Plan again when it is running. To start it: {start_command(instance.id)}",
            )


def _limited(using: Mapping[str, dict[str, Any]], only: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Return the instances that are named.

    Raises:
        InputError: one of the names is not that of a readable user of the HSM.
    """
    if wrong := [name for name in only if not any(is_among(key, [name]) for key in using)]:
        raise InputError(
            f"only_instances names {', '.join(wrong)}, but no instance of that name was found that"
            " uses the HSM; nothing was sent",
            hint="Give the full resource id of each instance.",
        )
    chosen = {key: member for key, member in using.items() if is_among(key, only)}
    if unread := [str(member["unread"]) for member in chosen.values() if "unread" in member]:
        raise InputError(
            f"an instance in only_instances can't be read: {unread[0]}; nothing was sent",
            hint="You need the roles Reader and SQL Managed Instance Contributor on it.",
        )
    return chosen


async def _failover_groups(
    ctx: StepContext, instances: Sequence[Instance]
) -> tuple[list[FailoverGroup], dict[str, dict[str, str]]]:
    """Return the failover groups, and by instance why it may have one that cannot be read.

    Both regions show a group: what one does not tell, the other may.
    """
    places: dict[tuple[str, str], list[Instance]] = {}
    for one in instances:
        places.setdefault((group_of(one.id).lower(), region_key(one.location)), []).append(one)

    async def listed(near: Sequence[Instance]) -> tuple[Sequence[FailoverGroup], dict[str, Any]]:
        try:
            return await ctx.cloud.sql.failover_groups(near), {}
        except AzureError as error:
            return (), {one.id.lower(): {"unread": error.message} for one in near}

    found = await each(listed, places.values())
    groups = {group.id.lower(): group for known, _ in found for group in known}
    return [groups[key] for key in sorted(groups)], {
        key: why for _, unread in found for key, why in unread.items()
    }


def _told_apart(items: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Name a failover group after its primary, too, where its own name is not the only one.

    Each item becomes a child run that is called like it. Names of instances are unique in Azure.
    """
    often = Counter(str(item["name"]).lower() for item in items)
    return [
        {**item, "name": f"{item['name']}-{item['members'][0]['name']}"}
        if item["failover_group"] and often[str(item["name"]).lower()] > 1
        else item
        for item in items
    ]


def _refuse_unknown(ctx: StepContext, named: Sequence[str], listed: Sequence[str]) -> None:
    """Refuse names of no instance: a mistyped one would leave a lost instance to be waited for.

    Azure may no longer list what a lost region held, so the inventory counts as well. Runbooks from
    before it was asked for give none, and then nothing is refused.
    """
    if not named or not (inventory := ctx.values.get("inventory")):
        return
    recorded = read_inventory(ctx.objects, inventory).get("instances") or ()
    known = [*listed, *(str(one["id"]) for one in recorded)]
    if wrong := [name for name in named if not any(is_among(one, [name]) for one in known)]:
        names = sorted({short_name(one) for one in known})
        raise InputError(
            f"written_off_instances names {', '.join(wrong)}: neither Azure nor the"
            " inventory has such an instance; nothing was sent",
            hint=f"Instances that are known: {', '.join(names) or 'none'}",
        )


def _pair_of(group: FailoverGroup) -> tuple[str, str]:
    return group.primary.lower(), group.secondary.lower()


def _without_partner(
    instance: str, groups: Sequence[FailoverGroup], given_up: Sequence[str]
) -> dict[str, Any]:
    """Return whose partner an instance is that is switched alone: written off or out of reach."""
    for group in groups:
        if instance in (pair := _pair_of(group)):
            role = PRIMARY if instance == pair[0] else SECONDARY
            partner = group.secondary if role == PRIMARY else group.primary
            found = {"failover_group": group.name, "role": role, "partner": partner}
            return {"written_off" if is_among(partner, given_up) else "elsewhere": found}
    return {}


async def _partner(
    ctx: StepContext, partner: str, listed: Instance | None
) -> dict[str, Any] | None:
    """Return the other member of a group, whatever HSM it uses; None if it is out of reach."""
    try:
        listed = listed or await ctx.cloud.sql.get(partner)
        rows = await keys_if_there(ctx.cloud, listed.id) if listed else None
        if listed is None or rows is None:
            return None
        return await _member(
            ctx, InstanceWithKeys(listed, rows, await ctx.cloud.sql.protector(listed.id))
        )
    except AzureError as error:
        return _unreadable(listed, error) if listed else None


def _unreadable(instance: Instance, error: AzureError) -> dict[str, Any]:
    """Return an instance that can't be read, and so may use a key of the HSM."""
    protector = {"uri": "", "auto_rotation": False, "moves": False}
    unknown = {"databases": [], "keys": [], "protector": protector, "unread": error.message}
    return {**_listed(instance), **unknown}


async def _member(ctx: StepContext, seen: InstanceWithKeys) -> dict[str, Any]:
    hsm = NamedHsm(str(ctx.values["hsm"]), ctx.where.hsm_suffix)
    instance, protector = seen.instance, seen.protector
    try:
        databases = await ctx.cloud.sql.databases(instance.id)
    except AzureError as error:
        return _unreadable(instance, error)
    keys = [row.name for row in seen.rows if hsm.holds(row.uri)]
    moves = hsm.holds(protector.uri)
    return {
        **_listed(instance),
        "databases": [{"name": d.name, "status": d.status} for d in databases],
        "keys": keys,
        "protector": {
            "uri": protector.uri,
            "auto_rotation": protector.auto_rotation,
            "moves": moves,
        },
    }


def _listed(instance: Instance) -> dict[str, Any]:
    return {
        "id": instance.id,
        "name": instance.name,
        "resource_group": instance.resource_group,
        "location": instance.location,
        "tier": instance.tier,
        "fqdn": instance.fqdn,
        "principals": list(instance.principals),
        "role": "Standalone",
    }


def _group_items(
    groups: Sequence[FailoverGroup], using: Mapping[str, dict[str, Any]]
) -> tuple[list[dict[str, Any]], set[str]]:
    items: list[dict[str, Any]] = []
    grouped: set[str] = set()
    for group in groups:
        pair = _pair_of(group)
        # each region shows the group, and another zone may have one of the same name
        if not grouped.isdisjoint(pair) or not all(key in using for key in pair):
            continue
        grouped.update(pair)
        items.append(_pair(group, using[pair[0]], using[pair[1]]))
    return items, grouped


def _pair(
    group: FailoverGroup, primary: dict[str, Any], secondary: dict[str, Any]
) -> dict[str, Any]:
    return {
        "name": group.name,
        "id": f"fog:{group.name}",
        "failover_group": {"name": group.name, "resource_group": group.resource_group},
        "members": [{**primary, "role": PRIMARY}, {**secondary, "role": SECONDARY}],
        **_unread(primary, secondary),
    }


def _alone(member: dict[str, Any]) -> dict[str, Any]:
    return {
        "name": member["name"],
        "id": member["id"],
        "failover_group": None,
        "members": [member],
        **_unread(member),
    }


def _unread(*members: Mapping[str, Any]) -> dict[str, str]:
    """Return why an item cannot be switched by the plan, where a member of it cannot be read."""
    return next(({"unread": one["unread"]} for one in members if "unread" in one), {})


_PARAMETERS: Final = (
    Parameter("hsm", "the HSM whose keys are used", type="string"),
    Parameter(
        "written_off",
        "names of instances that are permanently lost",
        required=False,
        type="string_list",
    ),
    Parameter("inventory", "which instances there were", required=False, type="object"),
    Parameter("only", "ids of the instances to plan", required=False, type="string_list"),
)
_REASON: Final = Parameter("write_off_reason", "why they are lost", required=False, type="string")

DISCOVERIES: Final = (
    DiscoverySpec("sqlmi.groups", discover_groups, (*_PARAMETERS, _REASON)),
    DiscoverySpec("sqlmi.stopped", discover_stopped, _PARAMETERS),
)
