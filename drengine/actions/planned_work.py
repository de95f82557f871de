"""Read whether the work that a recovery has planned is done, whoever may have done it.

What was done before the plan was made is no work of the plan, and is left out.
"""

from collections.abc import Sequence
from typing import NamedTuple

from drengine.actions.access.found_causes import FoundCause, is_repaired
from drengine.actions.action import Present, ProbeResult, StepContext
from drengine.actions.hsm.create import READY_STATES
from drengine.actions.key_use.instances import PRIMARY, instance_of
from drengine.actions.shapes.consumers import SwitchedConsumer
from drengine.actions.shapes.groups import GroupMember, PlannedGroup
from drengine.actions.sql.fail_over import is_primary, read_group_in_region
from drengine.actions.sql.key_access import read_consumers
from drengine.common.azure_ids import is_same_id, region_key
from drengine.estate.access.chain import CauseKind
from drengine.estate.azure_resources import HsmTrace
from drengine.estate.consumers.kinds import SQL_SERVER, as_consumer
from drengine.estate.recovery import purpose


class WorkState(NamedTuple):
    """Whether an action's work is done for one subject.

    Attributes:
        resource: the id under which the activity log has that work; empty if it doesn't.
        sent_by: the action that would do it in this run, if not `action`; empty if none can.
    """

    action: str
    subject: str
    is_done: bool
    resource: str = ""
    sent_by: str | None = None

    @property
    def own_action(self) -> str:
        """The action whose requests would make this the run's own work."""
        return self.action if self.sent_by is None else self.sent_by


async def read_step_work(ctx: StepContext, action: str, result: ProbeResult) -> list[WorkState]:
    """Return the state of a step's work, as far as the step can't have done it itself.

    Only work that gives a consumer its key, or a group its primary, counts.
    """
    if ctx.sends > ctx.refused or not isinstance(result, Present):
        return []
    match action:
        case purpose.UNDELETES_HSM:
            return judge_undelete(ctx, await trace_target(ctx))
        case purpose.SETS_PROTECTOR:
            instance = await instance_of(ctx)
            for member in ctx.values["group"]["members"]:
                if is_same_id(member["id"], instance or ""):
                    return await read_protector(ctx, member)
            return []
        case purpose.SETS_CONSUMER_KEY:
            return await read_consumer_key(ctx, ctx.values["consumer"])
        case purpose.FAILS_OVER_GROUP:
            return await read_failover(ctx, ctx.values["group"], str(ctx.values["to"]))
        case _:
            return []


async def read_repairs(ctx: StepContext, causes: Sequence[FoundCause]) -> list[WorkState]:
    """Return whether each cause is gone, except those for which Azure doesn't show it."""
    if not causes:
        return []
    consumers = {cause.consumer.id: cause.consumer for cause in causes}
    reading = await read_consumers(ctx, consumers.values())
    states = []
    for cause in causes:
        is_done = is_repaired(cause, reading)
        if is_done and cause.id.startswith(CauseKind.DNS_RECORD):
            # The reading takes a record that it can't read for no fault.
            is_done = await ctx.cloud.resources.get(cause.resource) is not None
        if is_done is not None:
            states.append(
                WorkState(
                    purpose.REPAIRS_ACCESS, cause.subject, is_done, cause.resource, cause.sent_by
                )
            )
    return states


async def trace_target(ctx: StepContext) -> HsmTrace:
    """Return whether the run's HSM exists or is soft-deleted, or why that is unknown."""
    deleted = ctx.plan.get("deleted")
    place = (deleted.get("hsm_id", ""), deleted["location"]) if deleted else ("", "")
    return await ctx.cloud.hsms.trace(ctx.target.name, *place)


def judge_undelete(ctx: StepContext, trace: HsmTrace) -> list[WorkState]:
    """Return whether the plan's deleted HSM is back; empty without one, or if that is unknown."""
    if not ctx.plan.get("deleted") or trace.why_unknown or trace.is_silent:
        return []
    live = trace.live
    if live and live.provisioning_state.lower() in READY_STATES:
        # After a purge, an empty HSM may have taken the name.
        is_active = live.activation_status == "Active"
        return [WorkState(purpose.UNDELETES_HSM, ctx.target.name, is_active, live.id)]
    # An HSM that is being updated may well be back.
    return [] if live else [WorkState(purpose.UNDELETES_HSM, ctx.target.name, is_done=False)]


async def read_protector(ctx: StepContext, member: GroupMember) -> list[WorkState]:
    """Return whether an instance that the plan switches has its protector on the run's HSM."""
    planned = member.get("protector")
    if not planned or not planned["moves"] or ctx.target.holds(planned["uri"]):
        return []
    is_switched = ctx.target.holds((await ctx.cloud.sql.protector(member["id"])).uri)
    resource = f"{member['id']}/encryptionProtector/current"
    return [WorkState(purpose.SETS_PROTECTOR, member["name"], is_switched, resource)]


async def read_consumer_key(ctx: StepContext, planned: SwitchedConsumer) -> list[WorkState]:
    """Return whether another kind of consumer that the plan switches uses the run's HSM."""
    if ctx.target.holds(planned["key_uri"]):
        return []
    consumer = await ctx.cloud.consumers.read(as_consumer(planned))
    is_switched = consumer is not None and ctx.target.holds(consumer.key_uri)
    part = "/encryptionProtector/current" if planned["type"] == SQL_SERVER else ""
    return [
        WorkState(purpose.SETS_CONSUMER_KEY, planned["name"], is_switched, planned["id"] + part)
    ]


async def read_failover(ctx: StepContext, group: PlannedGroup, region: str) -> list[WorkState]:
    """Return whether a failover group has its primary in a region, where the plan didn't see it."""
    primaries = (member for member in group["members"] if member["role"] == PRIMARY)
    if any(region_key(member["location"]) == region_key(region) for member in primaries):
        return []
    seen = await read_group_in_region(ctx, group, region)
    return [WorkState(purpose.FAILS_OVER_GROUP, seen.name, is_primary(seen), seen.id)]
