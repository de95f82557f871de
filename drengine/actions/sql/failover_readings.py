"""Read the instances of failover groups, and judge whether a planned failover is safe."""

from collections.abc import Sequence
from functools import partial

from drengine.actions.action import StepContext
from drengine.actions.shapes.groups import GroupMember, PlannedGroup
from drengine.actions.sql.validate_keys import validate_protectors
from drengine.common.gather import each, gather
from drengine.estate.azure_resources import FailoverGroup
from drengine.estate.recovery.planned_failover import (
    GroupReading,
    MemberReading,
    judge_databases,
    judge_keys,
    judge_sync,
    judge_validations,
)
from drengine.runbook.types.findings import Finding


async def read_members(ctx: StepContext, group: PlannedGroup, view: FailoverGroup) -> GroupReading:
    """Return a view of a group, with the keys and databases that its instances have now."""
    return GroupReading(view, await each(partial(_read_member, ctx), group["members"]))


async def _read_member(ctx: StepContext, member: GroupMember) -> MemberReading:
    sql, instance = ctx.cloud.sql, member["id"]
    protector, keys, databases = await gather(
        sql.protector(instance), sql.keys(instance), sql.databases(instance)
    )
    planned = {database["name"]: database["status"] for database in member["databases"]}
    return MemberReading(
        instance, member["name"], member["location"], protector, keys, databases, planned
    )


async def judge_failovers(ctx: StepContext, groups: Sequence[GroupReading]) -> list[Finding]:
    """Validate each protector; return the findings on the keys, databases and replication."""
    members = [member for group in groups for member in group.members]
    protectors = {member.id: member.protector.uri for member in members if member.protector.uri}
    validations = await validate_protectors(ctx.cloud, protectors, ctx.run_class)
    findings = [finding for member in members for finding in judge_databases(member)]
    for group in groups:
        findings += (*judge_validations(group, validations), *judge_keys(group))
        findings.append(judge_sync(group))
    return findings
