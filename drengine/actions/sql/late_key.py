"""Find out whether a run needs SQL to accept a key that is linked only after the loss."""

from typing import Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.hsm.network import is_private_hsm
from drengine.actions.lookup.find_hsm import responds
from drengine.actions.lookup.storage import try_read
from drengine.actions.rules.late_key import LateKey
from drengine.actions.shapes.groups import GroupMember
from drengine.common.azure_ids import is_among
from drengine.estate.azure_resources import hsm_entry
from drengine.estate.consumers.kinds import SQL_SERVER
from drengine.estate.hsm.standby import standby_of
from drengine.estate.recovery.assumptions import LATE_KEY
from drengine.estate.session_knowledge import RecordedHsm
from drengine.runbook.types.catalogue import Needs


async def observe_late_key(ctx: StepContext) -> LateKey:
    """Find which kinds of SQL consumer get the target's key only after their own HSM was lost."""
    inputs = ctx.inputs
    independent: LateKey = {"instances": False, "servers": False, "may_return": False}
    if ctx.source.host == ctx.target.host or inputs.get("own_target"):  # a parent run has said it
        return independent
    instances, servers = _list_switched_instances(ctx), _list_switched_servers(ctx)
    if "sd_file" in inputs:  # a rebuild: nobody can have linked a key of the new HSM
        known = ctx.plan.get("known")
        recorded = known.get("consumer_types", []) if known else []
        return {
            "instances": bool(instances),
            "servers": bool(servers) or any(kind == SQL_SERVER for _, kind in recorded),
            "may_return": bool(inputs.get("written_off") or ctx.plan.get("lost")),
        }
    if not (instances or servers):
        return independent

    source, error = await try_read(ctx.cloud.hsms.find(ctx.source.name))
    is_silent = bool(error) or isinstance(source, RecordedHsm)
    if source and not (is_silent or is_private_hsm(hsm_entry(source))):
        is_silent = not await responds(ctx.cloud, source.uri)
    statuses = {database["status"] for member in instances for database in member["databases"]}
    if source and not is_silent and "Inaccessible" not in statuses:
        return independent  # an ordinary rotation

    # Only a standby's keys can have been linked before. Any other link is from an earlier attempt.
    target, _ = await try_read(ctx.cloud.hsms.find(ctx.target.name))
    if target and standby_of(target):
        return independent
    return {"instances": bool(instances), "servers": bool(servers), "may_return": is_silent}


def _list_switched_instances(ctx: StepContext) -> list[GroupMember]:
    lost = ctx.plan.get("lost")
    written_off = lost["instances"] if lost else []
    members = (member for group in ctx.plan.get("groups") or () for member in group["members"])
    return [
        member
        for member in members
        if not is_among(member["id"], written_off)
        and ("protector" not in member or member["protector"]["moves"])
    ]


def _list_switched_servers(ctx: StepContext) -> list[str]:
    consumers = ctx.plan.get("consumers")
    switched = consumers["switched"] if consumers else []
    return [consumer["id"] for consumer in switched if consumer["type"] == SQL_SERVER]


FACTS: Final = (
    FactSpec(
        LATE_KEY,
        observe_late_key,
        needs=Needs(("source_hsm", "target_hsm")),
        reads=(
            "consumers.of",
            "inventory.inspect",
            "own_target",
            "region.lost",
            "sd_file",
            "sqlmi.groups",
            "written_off",
        ),
    ),
)
