"""Read the facts that rules check and that people approve at gates.

A fact must be the same as long as nothing has changed, because an approval is bound to it. So
it contains no time of reading and no request id, and its lists are sorted.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.create import READY_STATES
from drengine.actions.hsm.grants import planned_groups
from drengine.actions.hsm.network import needs_endpoint
from drengine.actions.hsm.security_domain import unstable_key
from drengine.actions.key_use.instances import roles_for_writes, roles_now
from drengine.actions.lookup.find_hsm import find_listed_hsm, find_recorded_hsm
from drengine.actions.lookup.inventory import given_inventory, inventory_if_any, source_region
from drengine.actions.lookup.storage import folder_facts, writable
from drengine.actions.lookup.storage_facts import (
    try_read,
)
from drengine.actions.lookup.target import (
    RUN_TAG,
    is_elsewhere,
    is_successor,
    refuse_unless_ours,
    target_hsm,
)
from drengine.ceremony.documents.domain import inspect_restore_blob
from drengine.errors import AzureError, GuardError
from drengine.model.catalogue import Needs
from drengine.model.cloud import HsmResource, find_named
from drengine.model.gather import each, gather
from drengine.model.ids import region_key
from drengine.model.keep_known import summarize_kept
from drengine.model.known_inputs import as_names

_PROVISIONED: Final = (*READY_STATES, "updating")


def _hsm_facts(hsm: HsmResource | None) -> dict[str, Any]:
    if hsm is None:
        return {"exists": False}
    return {
        "exists": True,
        "id": hsm.id,
        "uri": hsm.uri,
        "location": hsm.location,
        "provisioning": hsm.provisioning_state,
        "activation": hsm.activation_status,
        "purge_protection": hsm.purge_protection,
        "soft_delete_days": hsm.soft_delete_days,
        "run_tag": hsm.tags.get(RUN_TAG, ""),
        "tenant": hsm.tenant,
        "bypass": hsm.network.get("bypass", ""),
        "default_action": hsm.network.get("defaultAction", ""),
        "public_access": hsm.public_access,
    }


async def observe_source(ctx: StepContext) -> dict[str, Any]:
    """Is the lost HSM alive, or only soft-deleted? Then there is a cheaper way."""
    name = ctx.source.name
    trace = await find_recorded_hsm(ctx, name)
    live, deleted = trace.live, trace.deleted
    facts = {"name": name, **_hsm_facts(None if live and is_successor(ctx, live) else live)}
    facts["soft_deleted"] = deleted.to_json() if deleted else None
    return facts


async def observe_source_unknown(ctx: StepContext) -> dict[str, str]:
    """Why is it not known whether the source exists or is soft-deleted? Empty if it is known.

    This is not part of `source-hsm`, so that a read that fails once doesn't void an approval.
    """
    return {"why": (await find_recorded_hsm(ctx, ctx.source.name)).why_unknown}


async def observe_source_regions(ctx: StepContext) -> dict[str, Any]:
    """Does a source that was extended to a second region still answer?

    One region is enough for it: it still reads and writes when the other is lost.
    """
    hsm = find_named(await ctx.cloud.hsms.all(), ctx.source.name)
    if hsm is None or not hsm.regions:
        return {"regions": [], "answers": False}
    try:
        await ctx.cloud.hsm(hsm.uri).ask()
    except AzureError as error:
        # a refusal is an answer, too; a fault may be that of something in between
        answers = bool(error.status) and not error.transient
        return {"regions": list(hsm.regions), "answers": answers}
    return {"regions": list(hsm.regions), "answers": True}


async def observe_target(ctx: StepContext) -> dict[str, Any]:
    """The target as the resource manager shows it.

    People approve these facts. That the service works on a change of tags or network rules is
    none of them: this engine's own tag of the holder would void the approval, twice.
    """
    facts = {"name": ctx.target.name, **_hsm_facts(await target_hsm(ctx))}
    if (state := facts.pop("provisioning", None)) is not None:
        facts["provisioned"] = str(state).lower() in _PROVISIONED
    return facts


async def observe_target_name(ctx: StepContext) -> dict[str, Any]:
    """Is the target's name free: in the subscription, among the soft-deleted, in the cloud?"""
    name = ctx.target.name
    listed = await find_listed_hsm(ctx, name)
    live, deleted = listed.live, listed.deleted
    check, unread = await try_read(ctx.cloud.hsms.check_name(name))
    return {
        "name": name,
        "live": live.id if live else "",
        "run_tag": live.tags.get(RUN_TAG, "") if live else "",
        "soft_deleted": deleted.to_json() if deleted else None,
        "free": None if check is None else check.available,
        "reason": check.reason if check else "",
        "message": check.message if check else unread,
    }


async def observe_target_place(ctx: StepContext) -> dict[str, Any]:
    """Is the target's resource group there, and may an HSM be created in its region?

    The group is asked for through the provider of HSMs, which answers nothing unregistered.
    """
    group = str(ctx.inputs["resource_group"])
    offer, unread = await try_read(ctx.cloud.subscription.hsm_offer())
    usable = offer is None or offer.is_usable
    exists = await ctx.cloud.hsms.has_group(group) if usable else None
    return {
        "group": group,
        "exists": exists,
        "location": region_key(str(ctx.inputs.get("location") or "")),
        "registration": offer.registration if offer else "",
        "usable": usable,
        "regions": list(offer.regions) if offer else [],
        "unread": unread,
    }


async def observe_neighbours(ctx: StepContext) -> dict[str, Any]:
    """How many HSMs has the subscription in the target's region already?

    Deleted ones keep their hardware until they are purged.
    """
    location = region_key(str(ctx.inputs.get("location") or ""))
    live, _ = await try_read(ctx.cloud.hsms.all())
    deleted, _ = await try_read(ctx.cloud.hsms.deleted())
    places = [region_key(hsm.location) for hsm in live or ()]
    places += [region_key(hsm.location) for hsm in deleted or ()]
    return {"hsms": places.count(location)}


async def observe_network_before(ctx: StepContext) -> dict[str, Any]:
    """Was the lost HSM closed to all but its private endpoints?"""
    if not (inventory := inventory_if_any(ctx)):
        return {"needs_endpoint": None, "endpoints": []}
    endpoints = inventory["hsm"].get("private_endpoints") or ()
    return {"needs_endpoint": needs_endpoint(ctx), "endpoints": list(endpoints)}


async def observe_geography(ctx: StepContext) -> dict[str, Any]:
    """In which geographies do the lost HSM and the target lie?"""
    known, unread = await try_read(ctx.cloud.subscription.geographies())
    places = {
        "source": await source_region(ctx),
        "target": region_key(str(ctx.inputs.get("location") or "")),
    }
    facts: dict[str, Any] = {
        role: {"location": place, "geography": (known or {}).get(place, "")}
        for role, place in places.items()
    }
    return {**facts, "unread": unread}


async def observe_target_keys(ctx: StepContext) -> dict[str, Any]:
    """The names of the keys that the target holds; none before it is active."""
    hsm = await target_hsm(ctx)
    if hsm is None or hsm.activation_status != "Active":
        return {"active": False, "names": []}
    return {"active": True, "names": sorted(await ctx.cloud.hsm(hsm.uri).key_names())}


async def observe_exchange_key(ctx: StepContext) -> dict[str, Any]:
    """The exchange key that the target shows now.

    To ask for it puts an HSM into recovery mode: only this run's own target is asked.

    Raises:
        GuardError: the target carries another run's tag or none.
        HandedOver: another host took the run over.
    """
    hsm = await target_hsm(ctx)
    if hsm is None or hsm.activation_status == "Active":
        return {"x5t_256": ""}
    refuse_unless_ours(ctx, hsm)
    if (kept := unstable_key(ctx)) is not None:
        return {"x5t_256": kept}
    key = await ctx.cloud.hsm(hsm.uri).transfer_key()
    return {"x5t_256": key.x5t_256}


async def observe_restore_blob(ctx: StepContext) -> dict[str, Any]:
    """The restore blob that was delivered, as far as it can be read without a key."""
    blobs = {one.id for one in ctx.steps if one.delivery and one.delivery.kind == "restore_blob"}
    for step, outputs in ctx.outputs.items():
        if blobs and step not in blobs:  # without such a step, it may come as a plain file
            continue
        if "sha256" in outputs and "size" in outputs:
            blob = inspect_restore_blob(ctx.objects.get_object(str(outputs["sha256"])))
            return {
                "step": step,
                "sha256": blob.sha256,
                "size": blob.size_bytes,
                "exchange": blob.exchange_x5t_256,
                "made": outputs.get("made") or {},
            }
    return {}


async def observe_backup(ctx: StepContext) -> dict[str, Any]:
    """The planned backup folder as it is in storage now."""
    planned = ctx.plan.get("backup") or {}
    folder = str(planned.get("folder") or ctx.values.get("folder") or "")
    return await folder_facts(ctx, folder)


async def observe_target_backup(ctx: StepContext) -> dict[str, Any]:
    """The backup of the target that this run took."""
    for outputs in ctx.outputs.values():
        folder = str(outputs.get("folder", ""))
        if folder and folder != (ctx.plan.get("backup") or {}).get("folder"):
            return await folder_facts(writable(ctx), folder)
    return {"folder": "", "blobs": 0}


async def observe_inventory(ctx: StepContext) -> dict[str, Any]:
    """What the inventory says that decisions rest on; nothing where the run has none."""
    if not (inventory := inventory_if_any(ctx)):
        return {}
    return {
        "sha256": given_inventory(ctx)["sha256"],
        "taken_at": inventory.get("taken_at", ""),
        "hsm": inventory["hsm"],
        "security_domain": inventory.get("security_domain"),
        "keys": len(inventory["keys"]),
        "roles": inventory["roles"],
    }


async def observe_kept_values(ctx: StepContext) -> dict[str, Any]:
    """Which values of the inventory are older than the inventory itself?"""
    return {"summary": summarize_kept(inventory_if_any(ctx))}


async def observe_external_keys(ctx: StepContext) -> list[dict[str, Any]]:
    """Which keys of the inventory stand for keys outside Azure?"""
    keys = inventory_if_any(ctx).get("keys") or ()
    return [
        {"name": key["name"], "created_ms": 1000 * (key.get("created") or 0)}
        for key in keys
        if key.get("external")
    ]


async def observe_target_access(ctx: StepContext) -> dict[str, Any]:
    """May this principal list keys and roles of the target?"""
    data = ctx.cloud.hsm(ctx.target.uri)
    facts: dict[str, Any] = {"principal": ctx.where.principal, "keys": True, "roles": True}
    try:
        await data.ask()
    except AzureError as error:
        facts["keys"] = error.message
    try:
        await data.role_assignments()
    except AzureError as error:
        facts["roles"] = error.message
    return facts


async def observe_group(ctx: StepContext) -> dict[str, Any]:
    """Roles, protectors, keys, databases and running operations of one group."""
    members = _members_of(ctx)
    states, keys, databases = await gather(
        each(partial(_state_of, ctx), members),
        observe_group_keys(ctx),
        each(ctx.cloud.sql.databases, members),
    )
    parts = {one["id"]: one for one in keys["members"]}
    found = [
        {**parts[one], **state, "databases": sorted([d.name, d.status] for d in listed)}
        for one, state, listed in zip(members, states, databases, strict=True)
    ]
    return {**keys, "members": sorted(found, key=lambda member: str(member["id"]))}


async def observe_group_state(ctx: StepContext) -> dict[str, Any]:
    """State, identities and running operations of one group's instances."""
    return {"members": await each(partial(_state_of, ctx), _members_of(ctx))}


async def _state_of(ctx: StepContext, instance: str) -> dict[str, Any]:
    live = await ctx.cloud.sql.get(instance)
    # Azure doesn't list the operations of a stopped instance.
    busy = () if live and live.is_stopped else await ctx.cloud.sql.busy(instance)
    return {
        "id": instance,
        "state": live.state if live else "gone",
        "principals": list(live.principals) if live else [],
        "busy": sorted(busy),
    }


async def observe_group_keys(ctx: StepContext) -> dict[str, Any]:
    """Roles, protectors and keys of one group."""
    group = _group(ctx)
    roles, members = await gather(
        _roles_if_any(ctx, group), each(partial(_keys_of, ctx), _members_of(ctx))
    )
    by_id = {instance.lower(): role for role, instance in roles.items()}
    for member in members:
        member["role"] = by_id.get(str(member["id"]).lower(), "")
        member["elsewhere"] = is_elsewhere(ctx, member["protector"]["uri"])
    return {
        "name": group["name"],
        "target_host": ctx.target.host,
        "members": sorted(members, key=lambda member: str(member["id"])),
    }


async def _keys_of(ctx: StepContext, instance: str) -> dict[str, Any]:
    sql = ctx.cloud.sql
    keys, protector = await gather(sql.keys(instance), sql.protector(instance))
    protector = protector.with_row(keys)
    return {
        "id": instance,
        "keys": sorted([key.name, key.uri, key.thumbprint] for key in keys),
        "protector": protector.to_json(),
    }


def _group(ctx: StepContext) -> Mapping[str, Any]:
    """Return the step's group; when a plan is made, a step has no values yet."""
    group: Mapping[str, Any] | None = ctx.inputs.get("group") or ctx.values.get("group")
    return group or ctx.plan.get("pair", {})["group"]


def _members_of(ctx: StepContext) -> list[str]:
    return [str(member["id"]) for member in _group(ctx)["members"]]


async def _roles_if_any(ctx: StepContext, group: Mapping[str, Any]) -> dict[str, str]:
    """Return the roles, none where the group is gone: a late heal may cost it (rule T02).

    What is written in the order of roles is kept by G01, which does not accept that.
    """
    try:
        return await roles_now(ctx, group)
    except GuardError:
        return {}


async def observe_roles(ctx: StepContext) -> dict[str, str]:
    """Which instance has which role in its group."""
    return await roles_for_writes(ctx, _group(ctx))


async def observe_group_roles(ctx: StepContext) -> dict[str, Any]:
    """Only the roles and protectors: what an approval of a switch binds."""
    roles, members = await gather(
        observe_roles(ctx), each(partial(_keys_of, ctx), _members_of(ctx))
    )
    by_id = {instance.lower(): role for role, instance in roles.items()}
    found = [
        {"id": one["id"], "role": by_id.get(one["id"].lower(), ""), "protector": one["protector"]}
        for one in members
    ]
    return {
        "name": _group(ctx)["name"],
        "target_host": ctx.target.host,
        "members": sorted(found, key=lambda member: str(member["id"])),
    }


async def observe_planned(ctx: StepContext) -> dict[str, Any]:
    """What the plan is to do, in words of its inputs: nothing is asked of Azure for it."""
    given = ctx.inputs
    storage = given.get("storage_sas") or given.get("storage_identity") or ""
    return {
        "source": given.get("source_hsm"),
        "target": given.get("target_hsm"),
        "resource_group": given.get("resource_group"),
        "location": given.get("location"),
        "backup": (ctx.plan.get("backup") or {}).get("folder"),
        "container": given.get("container_url"),
        "storage": str(storage),
    }


def _planned_protector(protector: Mapping[str, Any] | None) -> dict[str, str]:
    """Return what is worth knowing of a protector, beside that it moves."""
    if protector is None:  # of a plan from before
        return {}
    if not protector["moves"]:
        return {"protector": f"{protector['uri'] or 'of the service'}: left as it is"}
    if protector["auto_rotation"]:
        return {"protector": "rotates by itself; will not any more"}
    return {}


_LACKING: Final = ("written_off", "elsewhere", "unread")
"""Members of a planned group that say why a part of it is missing."""


async def observe_planned_groups(ctx: StepContext) -> dict[str, Any]:
    """Which instances are to take their protector from the target, as the plan found them."""
    given_up = as_names(ctx.inputs.get("written_off_instances"))
    lost = {"instances": given_up, "reason": ctx.inputs.get("write_off_reason")}
    return {
        **({"written_off": lost} if given_up else {}),
        "target": ctx.inputs.get("target_hsm"),
        "groups": [
            {
                "name": group["name"],
                **{why: group[why] for why in _LACKING if why in group},
                "instances": [
                    {
                        "name": member["name"],
                        "role": member["role"],
                        "location": member["location"],
                        "databases": [database["name"] for database in member["databases"]],
                        "keys": member["keys"],
                        **_planned_protector(member.get("protector")),
                    }
                    for member in group["members"]
                ],
            }
            for group in planned_groups(ctx)
        ],
    }


FACTS: Final = (
    FactSpec(
        "planned",
        observe_planned,
        reads=(
            "backup.resolve",
            "container_url",
            "location",
            "resource_group",
            "source_hsm",
            "storage_identity",
            "storage_sas",
            "target_hsm",
        ),
    ),
    FactSpec(
        "planned-groups",
        observe_planned_groups,
        reads=("sqlmi.groups", "target_hsm", "written_off_instances"),
    ),
    FactSpec("source-hsm", observe_source, needs=Needs(("source_hsm",)), reads=("inventory",)),
    FactSpec(
        "source-unknown", observe_source_unknown, needs=Needs(("source_hsm",)), reads=("inventory",)
    ),
    FactSpec("source-regions", observe_source_regions, needs=Needs(("source_hsm",))),
    FactSpec("target-hsm", observe_target, needs=Needs(("target_hsm", "resource_group"))),
    FactSpec("target-name", observe_target_name, needs=Needs(("target_hsm",))),
    FactSpec(
        "target-place", observe_target_place, needs=Needs(("resource_group",)), reads=("location",)
    ),
    FactSpec("target-neighbours", observe_neighbours, reads=("location",)),
    FactSpec(
        "network-before",
        observe_network_before,
        reads=("hsm.network", "inventory", "public_access"),
    ),
    FactSpec("geography", observe_geography, reads=("inventory", "location", "source_hsm")),
    FactSpec("target-keys", observe_target_keys, needs=Needs(("target_hsm", "resource_group"))),
    FactSpec("target-access", observe_target_access, needs=Needs(("target_hsm",))),
    FactSpec(
        "target-backup",
        observe_target_backup,
        needs=Needs(at_times=("container_url",)),
        reads=("backup.resolve", "storage_sas", "target_container_url"),
    ),
    FactSpec(
        "exchange-key",
        observe_exchange_key,
        needs=Needs(("target_hsm", "resource_group")),
        reads=("own_target",),
    ),
    FactSpec("restore-blob", observe_restore_blob),
    FactSpec(
        "backup-folder",
        observe_backup,
        needs=Needs(("container_url",)),
        reads=("backup.resolve", "storage_sas"),
    ),
    FactSpec("inventory", observe_inventory, reads=("inventory",)),
    FactSpec("kept-values", observe_kept_values, reads=("inventory",)),
    FactSpec("external-keys", observe_external_keys, reads=("inventory",)),
    FactSpec(
        "group",
        observe_group,
        needs=Needs(("target_hsm",), at_times=("source_hsm",)),
        reads=("group", "keyvault.pair"),
    ),
    FactSpec(
        "group-keys",
        observe_group_keys,
        needs=Needs(("target_hsm",), at_times=("source_hsm",)),
        reads=("group", "keyvault.pair"),
    ),
    FactSpec("group-state", observe_group_state, reads=("group", "keyvault.pair")),
    FactSpec("roles", observe_roles, reads=("group", "keyvault.pair")),
    FactSpec(
        "group-roles",
        observe_group_roles,
        needs=Needs(("target_hsm",)),
        reads=("group", "keyvault.pair"),
    ),
)
