"""Find out whether the region that a recovery declared lost is still down."""

from collections.abc import Mapping, Sequence

from drengine.actions.action import PastRun, StepContext
from drengine.actions.key_use.ask_written_off import read_primary
from drengine.actions.lookup.storage import try_read
from drengine.actions.shapes.groups import GroupMember
from drengine.azure.ports import Cloud
from drengine.common.azure_ids import region_key
from drengine.common.gather import each
from drengine.estate.recovery.forced_failover import PrimaryStatus
from drengine.estate.session_knowledge import RecordedHsm


def find_silent_region(ctx: StepContext) -> str:
    """Return the region that was still down when a follow-up run was planned; else empty."""
    recovery = ctx.plan.get("recovery")
    return recovery.get("silent_region", "") if recovery else ""


def list_lost_members(recovery: PastRun, region: str) -> list[GroupMember]:
    """Return the instances of a region failover's plan that were in the lost region."""
    lost = recovery.plan.get("lost")
    if not isinstance(lost, Mapping) or "failovers" not in lost:
        return []  # another runbook may use these names for discoveries of its own
    members = (member for group in recovery.plan.get("groups") or () for member in group["members"])
    return [member for member in members if region_key(str(member["location"])) == region]


async def is_region_silent(cloud: Cloud, recovery: PastRun, region: str) -> bool:
    """Return whether the region's HSM, or else each of its instances, fails to respond.

    An HSM that was replaced is asked only if the region has no instances: nothing needs it, and
    it may return later than they do. A refusal or a 404 is a response. If there is nothing to ask,
    the result is False.
    """
    inputs, members = recovery.state.first_record["inputs"], list_lost_members(recovery, region)
    source = str(inputs.get("source_hsm") or "")
    is_replaced = str(inputs.get("target_hsm") or source).lower() != source.lower()
    if not (is_replaced and members):
        hsm, _ = await try_read(cloud.hsms.find(source))
        if hsm is not None and region_key(hsm.location) == region:
            return isinstance(hsm, RecordedHsm)
    return await _are_all_silent(cloud, members)


async def _are_all_silent(cloud: Cloud, members: Sequence[GroupMember]) -> bool:
    results = await each(lambda member: read_primary(cloud, member["id"]), members)
    return bool(results) and all(reads.status is PrimaryStatus.SILENT for reads in results)
