"""Show the main inputs of a plan, and the instances that it switches."""

from typing import Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.grants import planned_groups
from drengine.actions.lookup.planned_backup import backup_folder_of
from drengine.actions.shapes.consumer_facts import (
    ROTATION_ENDS,
    SERVICE_KEY_STAYS,
    GroupsToSwitch,
    GroupToSwitch,
    InstanceToSwitch,
)
from drengine.actions.shapes.groups import GroupMember, PlannedGroup, PlannedProtector
from drengine.actions.shapes.hsm_facts import PlannedCopy
from drengine.runbook.types.known_inputs import as_names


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
    abandoned = ctx.plan.get("abandoned")
    if (candidate and candidate["has_keys"]) or (abandoned and abandoned.get("keeps_keys")):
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
            "hsm.abandoned",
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
)
