"""Read the facts that rules check and that people approve at gates.

A fact must be the same as long as nothing has changed, because an approval is bound to it. So
it contains no time of reading and no request id, and its lists are sorted.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final, cast

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.create import READY_STATES
from drengine.actions.hsm.grants import planned_groups
from drengine.actions.hsm.network import needs_endpoint
from drengine.actions.hsm.security_domain import unstable_key
from drengine.actions.key_use.instances import read_roles, roles_for_writes
from drengine.actions.lookup.find_hsm import describe_deletion, find_hsm, resource_group_exists
from drengine.actions.lookup.inventory import inventory_if_any, inventory_reference, source_region
from drengine.actions.lookup.planned_backup import backup_folder_of
from drengine.actions.lookup.replacement import read_checked_replacement, read_replacement
from drengine.actions.lookup.storage import folder_facts, try_read, with_writable_container
from drengine.actions.lookup.target import (
    RUN_TAG,
    has_old_name,
    is_elsewhere,
    is_successor,
    refuse_unless_ours,
    target_hsm,
)
from drengine.actions.shapes.consumer_facts import (
    ROTATION_ENDS,
    SERVICE_KEY_STAYS,
    GroupsToSwitch,
    GroupToSwitch,
    InstanceToSwitch,
)
from drengine.actions.shapes.groups import GroupMember, PlannedGroup, PlannedProtector
from drengine.actions.shapes.hsm_facts import (
    DeliveredBlob,
    ExchangeKey,
    HsmState,
    PlannedCopy,
    ReplacedSource,
    SourceHsm,
    SuspectedReplacement,
    TargetHsm,
)
from drengine.actions.shapes.restore_facts import FolderListing, TargetKeyNames
from drengine.ceremony.documents.domain import inspect_restore_blob
from drengine.common.azure_ids import region_key
from drengine.common.errors import AzureError, GuardError, InputError
from drengine.common.gather import each, gather
from drengine.estate.azure_resources import DeletedHsm, HsmResource, find_named
from drengine.estate.complete_inventory import summarize_kept
from drengine.estate.differences.replacement import ReplacementHsm
from drengine.estate.session_knowledge import IndexedHsm, RecordedHsm
from drengine.runbook.types.catalogue import Needs
from drengine.runbook.types.known_inputs import as_names

_PROVISIONED: Final = (*READY_STATES, "updating")


def _hsm_facts(name: str, hsm: HsmResource | None) -> HsmState:
    if hsm is None:
        return {"name": name, "exists": False}
    return {
        "name": name,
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


async def observe_source(ctx: StepContext) -> SourceHsm:
    """Return whether the lost HSM still exists or is soft-deleted, which is easier to recover."""
    name = ctx.source.name
    trace = await find_hsm(ctx, name)
    live, deleted = trace.live, trace.deleted
    if live and is_successor(ctx, live):  # this run's new HSM has taken the source's name
        live = None
    source = cast(
        "SourceHsm", {**_hsm_facts(name, live), "soft_deleted": describe_deletion(deleted)}
    )
    if has_old_name(ctx) and ctx.plan.get("adopted_candidate"):
        source["candidate_has_name"] = True
    return source


async def observe_source_unknown(ctx: StepContext) -> dict[str, Any]:
    """Return why it's unknown whether the source exists or is soft-deleted; empty if it's known.

    This is not part of `source-hsm`, so that a read that fails once doesn't void an approval.
    `from_inventory` is present if the source's region doesn't respond, and `source-hsm` therefore
    shows what the inventory has recorded. With `from_graph`, that record is Resource Graph's.
    """
    trace = await find_hsm(ctx, ctx.source.name)
    if isinstance(trace.live, IndexedHsm):
        return {"why": "", "from_inventory": True, "from_graph": True}
    if isinstance(trace.live, RecordedHsm):
        return {"why": "", "from_inventory": True}
    return {"why": trace.why_unknown}


async def _read_replacement_of_source(ctx: StepContext) -> ReplacementHsm | None:
    """Return the HSM that has replaced the source, or may have. The run's own HSM is none."""
    recorded = inventory_if_any(ctx)
    if not recorded:
        return None
    trace = await find_hsm(ctx, ctx.source.name)
    if trace.live and is_successor(ctx, trace.live):
        return None
    return await read_replacement(ctx.cloud, trace, recorded)


async def observe_source_replaced(ctx: StepContext) -> ReplacedSource | None:
    """Return the HSM that has replaced the source; None without positive evidence of that."""
    replacement = await _read_replacement_of_source(ctx)
    if replacement is None or not replacement.is_certain:
        return None
    return {
        "name": replacement.name,
        "replaced_at": replacement.created_at,
        "evidence": replacement.evidence,
    }


async def observe_source_suspect(ctx: StepContext) -> SuspectedReplacement | None:
    """Return whether the source was, or possibly was, replaced; None if nothing suggests it.

    No approval is bound to this, because a read that fails once can change it.
    """
    return _describe_suspect(ctx, await _read_replacement_of_source(ctx))


async def observe_checked_suspect(ctx: StepContext) -> SuspectedReplacement | None:
    """Return the same for a daily check, which compares with the previous inventory."""
    return _describe_suspect(ctx, await read_checked_replacement(ctx))


def _describe_suspect(
    ctx: StepContext, replacement: ReplacementHsm | None
) -> SuspectedReplacement | None:
    if replacement is None:
        return None
    return {
        "is_certain": replacement.is_certain,
        "description": replacement.describe(),
        "confirmation": replacement.advise_confirmation(ctx.where.principal),
    }


async def observe_source_regions(ctx: StepContext) -> dict[str, Any]:
    """Return the source's additional regions (multi-region replication), and whether it responds.

    One region is enough: such an HSM still reads and writes when the other region is lost. An HSM
    that isn't listed or has no additional region is not contacted, and `answers` is false.
    """
    hsm = await ctx.cloud.hsms.find(ctx.source.name)
    if hsm is None or not hsm.regions:
        return {"regions": [], "answers": False}
    try:
        await ctx.cloud.hsm(hsm.uri).ask()
    except AzureError as error:
        # A refusal is a response, too. A transient error may come from something in between.
        responds = bool(error.status) and not error.transient
        return {"regions": list(hsm.regions), "answers": responds}
    return {"regions": list(hsm.regions), "answers": True}


async def observe_target(ctx: StepContext) -> TargetHsm:
    """Return the target as Resource Manager shows it.

    People approve these facts, so an update of tags or network rules that is in progress counts as
    provisioned. Otherwise, drengine's own update of the tag that names the run's host would void
    the approval twice.
    """
    facts = cast("TargetHsm", _hsm_facts(ctx.target.name, await target_hsm(ctx)))
    state = facts.pop("provisioning", None)
    if state is not None:
        facts["provisioned"] = state.lower() in _PROVISIONED
    return facts


async def observe_target_name(ctx: StepContext) -> dict[str, Any]:
    """Return whether the target's name is used by an HSM, a soft-deleted one, or elsewhere.

    `free` is the result of Azure's name check. If that fails, it is None and `message` says why.
    """
    name = ctx.target.name
    # The run may be creating this HSM right now. Reading it last finds the HSM that took the name.
    name_check, read_error = await try_read(ctx.cloud.hsms.check_name(name))
    live = await ctx.cloud.hsms.find(name)
    is_free = name_check is not None and name_check.available
    # The list of soft-deleted HSMs fails for as long as a region is down, so a rebuild under a new
    # name can't wait for it. If that name is in use after all, Azure refuses to create the HSM.
    leaves_lost_region = bool(ctx.inputs.get("written_off")) and not has_old_name(ctx)
    is_needed = not (live or is_free or leaves_lost_region)
    deleted = await _find_deleted_namesake(ctx, name, is_needed=is_needed)
    facts: dict[str, Any] = {
        "name": name,
        "live": "",
        "run_tag": "",
        "soft_deleted": None,
        "free": None,
        "reason": "",
        "message": read_error,
    }
    if live:
        facts["live"] = live.id
        facts["run_tag"] = live.tags.get(RUN_TAG, "")
    if deleted:
        facts["soft_deleted"] = deleted.to_json()
    if name_check is not None:
        facts["free"] = name_check.available
        facts["reason"] = name_check.reason
        facts["message"] = name_check.message
    return facts


async def _find_deleted_namesake(
    ctx: StepContext, name: str, *, is_needed: bool
) -> DeletedHsm | None:
    """Return the soft-deleted HSM that has a name, if a list shows one. Its id isn't known.

    Raises:
        AzureError: transient; the list failed, and `is_needed` says that nothing else shows
            whether the name is in use.
    """
    try:
        return find_named(await ctx.cloud.hsms.deleted(), name)
    except AzureError as error:
        if is_needed and error.transient:
            raise
        return None


async def observe_target_place(ctx: StepContext) -> dict[str, Any]:
    """Return whether the target's resource group exists, and which regions offer an HSM.

    The group is read through the resource provider of HSMs. If that isn't registered, it can't be
    read, and `exists` is None.
    """
    group = str(ctx.inputs["resource_group"])
    offer, read_error = await try_read(ctx.cloud.subscription.hsm_offer())
    usable = offer is None or offer.is_usable
    exists = await resource_group_exists(ctx, group) if usable else None
    return {
        "group": group,
        "exists": exists,
        "location": region_key(str(ctx.inputs.get("location") or "")),
        "registration": offer.registration if offer else "",
        "usable": usable,
        "regions": list(offer.regions) if offer else [],
        "unread": read_error,
    }


async def observe_neighbours(ctx: StepContext) -> dict[str, Any]:
    """Return how many HSMs the subscription already has in the target's region.

    Deleted HSMs count, because they keep their hardware until they are purged.
    """
    location = region_key(str(ctx.inputs.get("location") or ""))
    live, _ = await try_read(ctx.cloud.hsms.all())
    deleted, _ = await try_read(ctx.cloud.hsms.deleted())
    regions = [region_key(hsm.location) for hsm in live or ()]
    regions += [region_key(hsm.location) for hsm in deleted or ()]
    return {"hsms": regions.count(location)}


async def observe_network_before(ctx: StepContext) -> dict[str, Any]:
    """Return whether the lost HSM was reachable only through private endpoints, and their ids."""
    inventory = inventory_if_any(ctx)
    if not inventory:
        return {"needs_endpoint": None, "endpoints": []}
    endpoints = inventory["hsm"].get("private_endpoints") or ()
    return {"needs_endpoint": needs_endpoint(ctx), "endpoints": list(endpoints)}


async def observe_geography(ctx: StepContext) -> dict[str, Any]:
    """Return the regions and geographies of the lost HSM and of the target."""
    geographies, read_error = await try_read(ctx.cloud.subscription.geographies())
    regions = {
        "source": await source_region(ctx),
        "target": region_key(str(ctx.inputs.get("location") or "")),
    }
    facts: dict[str, Any] = {
        role: {"location": region, "geography": (geographies or {}).get(region, "")}
        for role, region in regions.items()
    }
    return {**facts, "unread": read_error}


async def observe_target_keys(ctx: StepContext) -> TargetKeyNames:
    """Return the names of the target's keys. It has none before it is active."""
    hsm = await target_hsm(ctx)
    if hsm is None or hsm.activation_status != "Active":
        return {"active": False, "names": []}
    return {"active": True, "names": sorted(await ctx.cloud.hsm(hsm.uri).key_names())}


async def observe_exchange_key(ctx: StepContext) -> ExchangeKey:
    """Return the thumbprint of the key to which the target's security domain is encrypted.

    It is empty if the target doesn't exist or is already active. Reading this exchange key puts an
    HSM into recovery mode, so it is only read from this run's own target. If another read would
    replace the key, the thumbprint that the run has recorded is returned.

    Raises:
        GuardError: the target is not proved to be this run's.
        HandedOver: another host has continued the run.
    """
    hsm = await target_hsm(ctx)
    if hsm is None or hsm.activation_status == "Active":
        return {"x5t_256": ""}
    refuse_unless_ours(ctx, hsm)
    recorded_thumbprint = unstable_key(ctx)
    if recorded_thumbprint is not None:
        return {"x5t_256": recorded_thumbprint}
    key = await ctx.cloud.hsm(hsm.uri).transfer_key()
    return {"x5t_256": key.x5t_256}


async def observe_restore_blob(ctx: StepContext) -> DeliveredBlob:
    """Describe the encrypted security domain that was delivered for upload; empty if none was.

    Nothing is decrypted. `exchange` is the thumbprint of the key to which it is encrypted.
    """
    blob_steps = {
        step.id for step in ctx.steps if step.delivery and step.delivery.kind == "restore_blob"
    }
    for step_id, outputs in ctx.outputs.items():
        # Without a step for a restore blob, the blob may be delivered as a plain file.
        if blob_steps and step_id not in blob_steps:
            continue
        if "sha256" in outputs and "size" in outputs:
            blob = inspect_restore_blob(ctx.objects.get_object(str(outputs["sha256"])))
            return {
                "step": step_id,
                "sha256": blob.sha256,
                "size": blob.size_bytes,
                "exchange": blob.exchange_x5t_256,
                "made": outputs.get("made") or {},
            }
    return {}


async def observe_backup(ctx: StepContext) -> FolderListing:
    """Return the facts of the planned backup folder, as it is in storage now."""
    folder = str(backup_folder_of(ctx) or ctx.values.get("folder") or "")
    return await folder_facts(ctx, folder)


async def observe_target_backup(ctx: StepContext) -> dict[str, Any]:
    """Return the facts of the backup that this run has taken of the target.

    That is the first folder in any step's outputs, other than the one that the plan restores. If
    there is none, `folder` is empty.
    """
    for outputs in ctx.outputs.values():
        folder = str(outputs.get("folder", ""))
        if folder and folder != backup_folder_of(ctx):
            return dict(await folder_facts(with_writable_container(ctx), folder))
    return {"folder": "", "blobs": 0}


async def observe_inventory(ctx: StepContext) -> dict[str, Any]:
    """Return the parts of the inventory that decisions are based on; empty if there is none."""
    inventory = inventory_if_any(ctx)
    if not inventory:
        return {}
    return {
        "sha256": inventory_reference(ctx)["sha256"],
        "taken_at": inventory.get("taken_at", ""),
        "hsm": inventory["hsm"],
        "security_domain": inventory.get("security_domain"),
        "keys": len(inventory["keys"]),
        "roles": inventory["roles"],
    }


async def observe_kept_values(ctx: StepContext) -> dict[str, Any]:
    """Return a sentence on the inventory's values that were copied from an earlier inventory.

    They could not be read when this one was taken. `summary` is empty if there are none.
    """
    return {"summary": summarize_kept(inventory_if_any(ctx))}


async def observe_external_keys(ctx: StepContext) -> list[dict[str, Any]]:
    """Return the keys in the inventory that refer to keys outside Azure."""
    keys = inventory_if_any(ctx).get("keys") or ()
    return [
        {"name": key["name"], "created_ms": 1000 * (key.get("created") or 0)}
        for key in keys
        if key.get("external")
    ]


async def observe_target_access(ctx: StepContext) -> dict[str, Any]:
    """Return whether this principal can list the target's keys and roles: True, or the error."""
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
    """Return the roles, protectors, keys, databases and operations of the step's instances.

    The step's group is the managed instances of a failover group, or one standalone instance.
    """
    members = _member_ids(ctx)
    states, keys, databases = await gather(
        each(partial(_instance_state, ctx), members),
        observe_group_keys(ctx),
        each(ctx.cloud.sql.databases, members),
    )
    keys_by_id = {member["id"]: member for member in keys["members"]}
    member_facts = []
    for instance_id, state, instance_databases in zip(members, states, databases, strict=True):
        statuses = sorted([database.name, database.status] for database in instance_databases)
        member_facts.append({**keys_by_id[instance_id], **state, "databases": statuses})
    return {**keys, "members": sorted(member_facts, key=lambda member: str(member["id"]))}


async def observe_group_state(ctx: StepContext) -> dict[str, Any]:
    """Return the state, identities and running operations of the group's instances."""
    return {"members": await each(partial(_instance_state, ctx), _member_ids(ctx))}


async def _instance_state(ctx: StepContext, instance: str) -> dict[str, Any]:
    """Return an instance's state, identities and running operations (`busy`).

    The state is "gone" if the instance doesn't exist.
    """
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
    """Return the failover role, protector and linked keys of each instance of the step's group.

    The roles are empty if the failover group no longer exists. `elsewhere` marks a protector that
    is on neither the target nor the lost HSM.
    """
    group = _step_group(ctx)
    roles, members = await gather(
        _roles_if_any(ctx, group), each(partial(_instance_keys, ctx), _member_ids(ctx))
    )
    role_by_id = {instance.lower(): role for role, instance in roles.items()}
    for member in members:
        member["role"] = role_by_id.get(str(member["id"]).lower(), "")
        member["elsewhere"] = is_elsewhere(ctx, member["protector"]["uri"])
    return {
        "name": group["name"],
        "target_host": ctx.target.host,
        "members": sorted(members, key=lambda member: str(member["id"])),
    }


async def _instance_keys(ctx: StepContext, instance: str) -> dict[str, Any]:
    """Return an instance's protector, and its linked keys as sorted [name, URI, thumbprint]."""
    sql = ctx.cloud.sql
    keys, protector = await gather(sql.keys(instance), sql.protector(instance))
    protector = protector.with_row(keys)
    return {
        "id": instance,
        "keys": sorted([key.name, key.uri, key.thumbprint] for key in keys),
        "protector": protector.to_json(),
    }


def _step_group(ctx: StepContext) -> PlannedGroup:
    """Return the managed instances that a step works on, as a group with `name` and `members`.

    They come from the input or parameter `group`. During planning a step has no values, so the
    group of the plan's discovery `pair` is used.
    """
    group: PlannedGroup | None = ctx.inputs.get("group") or ctx.values.get("group")
    if group:
        return group
    pair = ctx.plan.get("pair")
    if not pair:
        raise InputError(
            "this step reads a group of instances, but was given none; nothing was sent for it",
            hint="Plan again with a runbook that passes `group` to the step.",
        )
    # The facts read only the members that the group of a vault pair has, too.
    return cast("PlannedGroup", pair["group"])


def _member_ids(ctx: StepContext) -> list[str]:
    return [str(member["id"]) for member in _step_group(ctx)["members"]]


async def _roles_if_any(ctx: StepContext, group: PlannedGroup) -> dict[str, str]:
    """Return role -> instance id for a failover group; empty if the group no longer exists.

    Azure removes it if key access is restored after the auto-heal deadline (rule T02). Steps that
    write in the order of the roles are guarded by rule G01, which doesn't accept a missing group.
    """
    try:
        return await read_roles(ctx, group)
    except GuardError:
        return {}


async def observe_roles(ctx: StepContext) -> dict[str, str]:
    """Return "Primary" and "Secondary" -> instance id, for the step's group.

    A standalone instance is the primary. If the failover group no longer exists, these are the
    roles that the run read first.

    Raises:
        GuardError: the failover group no longer exists, and this run never read its roles.
    """
    return await roles_for_writes(ctx, _step_group(ctx))


async def observe_group_roles(ctx: StepContext) -> dict[str, Any]:
    """Return only the group's roles and protectors, to which the approval of a switch is bound.

    Raises:
        GuardError: the failover group no longer exists, and this run never read its roles.
    """
    roles, members = await gather(
        observe_roles(ctx), each(partial(_instance_keys, ctx), _member_ids(ctx))
    )
    role_by_id = {instance.lower(): role for role, instance in roles.items()}
    member_facts = [
        {
            "id": member["id"],
            "role": role_by_id.get(member["id"].lower(), ""),
            "protector": member["protector"],
        }
        for member in members
    ]
    return {
        "name": _step_group(ctx)["name"],
        "target_host": ctx.target.host,
        "members": sorted(member_facts, key=lambda member: str(member["id"])),
    }


async def observe_planned(ctx: StepContext) -> PlannedCopy:
    """Return the main inputs of the plan. Nothing is read from Azure."""
    inputs = ctx.inputs
    storage = inputs.get("storage_sas") or inputs.get("storage_identity") or ""
    planned: PlannedCopy = {
        "source": inputs.get("source_hsm"),
        "target": inputs.get("target_hsm"),
        "resource_group": inputs.get("resource_group"),
        "location": inputs.get("location"),
        "backup": backup_folder_of(ctx),
        "container": inputs.get("container_url"),
        "storage": str(storage),
    }
    candidate = ctx.plan.get("adopted_candidate")
    if candidate and candidate["has_keys"]:
        planned["has_keys"] = True
    return planned


def _protector_remark(protector: PlannedProtector | None) -> str:
    """Return a remark for approvers on a planned protector; empty if there is nothing to say.

    It says that the run doesn't switch the protector, or that the switch ends automatic rotation.
    """
    if protector is None:  # the plan was made by an earlier release
        return ""
    # `moves` is true if the protector is on the HSM whose consumers the plan switches.
    if not protector["moves"]:
        return f"{protector['uri']}: left as it is" if protector["uri"] else SERVICE_KEY_STAYS
    if protector["auto_rotation"]:
        return ROTATION_ENDS
    return ""


async def observe_planned_groups(ctx: StepContext) -> GroupsToSwitch:
    """Return the instances that the plan switches to the target, by group.

    `written_off` has the instances that the operator has declared permanently lost, if any.
    """
    facts: GroupsToSwitch = {
        "target": ctx.inputs.get("target_hsm"),
        "groups": [_planned_group_facts(group) for group in planned_groups(ctx)],
    }
    if written_off := as_names(ctx.inputs.get("written_off_instances")):
        reason = ctx.inputs.get("write_off_reason")
        facts["written_off"] = {"instances": list(written_off), "reason": reason}
    return facts


def _planned_group_facts(group: PlannedGroup) -> GroupToSwitch:
    facts: GroupToSwitch = {
        "name": group["name"],
        "instances": [_planned_instance_facts(member) for member in group["members"]],
    }
    if "written_off" in group:
        facts["written_off"] = group["written_off"]
    if "elsewhere" in group:
        facts["elsewhere"] = group["elsewhere"]
    if "unread" in group:
        facts["unread"] = group["unread"]
    return facts


def _planned_instance_facts(member: GroupMember) -> InstanceToSwitch:
    facts: InstanceToSwitch = {
        "name": member["name"],
        "role": member["role"],
        "location": member["location"],
        "databases": [database["name"] for database in member["databases"]],
        "keys": member["keys"],
    }
    if remark := _protector_remark(member.get("protector")):
        facts["protector"] = remark
    return facts


FACTS: Final = (
    FactSpec(
        "planned",
        observe_planned,
        reads=(
            "backup.resolve",
            "container_url",
            "hsm.candidate",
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
    FactSpec("source-hsm", observe_source, needs=Needs(("source_hsm",)), reads=("hsm.candidate",)),
    FactSpec("source-unknown", observe_source_unknown, needs=Needs(("source_hsm",))),
    FactSpec(
        "source-replaced",
        observe_source_replaced,
        needs=Needs(("source_hsm",)),
        reads=("hsm.candidate", "inventory"),
    ),
    FactSpec(
        "source-suspect",
        observe_source_suspect,
        needs=Needs(("source_hsm",)),
        reads=("hsm.candidate", "inventory"),
    ),
    FactSpec("checked-suspect", observe_checked_suspect, needs=Needs(("source_hsm",))),
    FactSpec("source-regions", observe_source_regions, needs=Needs(("source_hsm",))),
    FactSpec("target-hsm", observe_target, needs=Needs(("target_hsm", "resource_group"))),
    FactSpec(
        "target-name",
        observe_target_name,
        needs=Needs(("target_hsm",)),
        reads=("written_off",),
    ),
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
