"""Fail a failover group of SQL Managed Instances over to a named region.

What counts is the role that the group has in that region. It is read there: the other region may be
lost, and may tell an old role.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Action,
    FactSpec,
    InProgress,
    Kept,
    Present,
    ProbeResult,
    StepContext,
    Undecidable,
    Verified,
)
from drengine.actions.key_use.instances import PRIMARY, as_instance, short_name
from drengine.actions.sql.protectors import GROUP_INPUT
from drengine.errors import AzureError, GuardError
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Irreversible, Parameter, Permissions, Repeat
from drengine.model.cloud import FailoverGroup, Operation, OperationState
from drengine.model.findings import block, ok
from drengine.model.gather import each
from drengine.model.ids import region_key
from drengine.shell import command

_IS_PRIMARY: Final = frozenset(
    {"InstanceFailoverGroupFailoverRequestOnPrimary", "InstanceFailoverGroupNotSecondary"}
)
"""Refusals that say that the region is the primary already."""


async def group_in(ctx: StepContext, group: Mapping[str, Any], region: str) -> FailoverGroup:
    """Return a failover group as one region sees it now.

    Raises:
        GuardError: there is no such group, or it has no instance in that region.
    """
    known, wanted = group.get("failover_group"), region_key(region)
    if not known:
        raise GuardError(
            f"{group['name']} is in no failover group: it cannot fail over; nothing was sent",
            hint="Restore its databases to an instance in another region.",
        )
    members = [one for one in group["members"] if region_key(str(one["location"])) == wanted]
    if not members:
        places = ", ".join(sorted(str(one["location"]) for one in group["members"]))
        raise GuardError(
            f"the failover group {known['name']} has no instance in {region}; nothing was sent",
            hint=f"It has them in: {places}",
        )
    for found in await ctx.cloud.sql.failover_groups([as_instance(members[0])]):
        if found.name.lower() == str(known["name"]).lower():
            return found
    raise GuardError(
        f"failover group {known['name']} was there when the plan was made and is gone now",
        hint=command("Create it again as the inventory has it, then: drengine resume {}", ctx.root),
    )


def is_primary(group: FailoverGroup) -> bool:
    """Whether the region that was asked has the primary."""
    return group.role.lower() == PRIMARY.lower()


def is_in_sync(group: FailoverGroup) -> bool:
    """Whether both sides live: the secondary follows the primary."""
    return group.state.upper() == "CATCH_UP"


async def _here(ctx: StepContext) -> FailoverGroup:
    return await group_in(ctx, ctx.values["group"], str(ctx.values["to"]))


async def observe_failover(ctx: StepContext) -> dict[str, Any]:
    """Which role has the group in the region that it is to fail over to?

    Inaccessible databases are named, too: with them Azure refuses a failover. Where data may be
    lost, only those in that region count: the other one may be out of reach.
    """
    here, region = await _here(ctx), region_key(str(ctx.values["to"]))
    group, data_loss = ctx.values["group"], bool(ctx.values.get("data_loss"))
    near = [_member_in(group, region)] if data_loss else group["members"]
    members = [str(member["id"]) for member in near]
    found = await each(ctx.cloud.sql.inaccessible, members)
    return {
        "group": here.name,
        "to": region,
        "role": here.role,
        "data_loss": data_loss,
        "in_sync": is_in_sync(here),
        "inaccessible": {
            short_name(member): sorted(database.name for database in databases)
            for member, databases in zip(members, found, strict=True)
            if databases
        },
    }


class FailOver(Action):
    """Make the instance in a region the primary of its failover group.

    Source: POST …/instanceFailoverGroups/{name}/failover or …/forceFailoverAllowDataLoss, sent to
    the region of the secondary. The primary refuses both, so a second request does not turn the
    roles back.
    """

    async def probe(self, ctx: StepContext) -> ProbeResult:
        """Read the group's role in that region, and how this step's own operation is going."""
        here = await _here(ctx)
        if is_primary(here):
            return Present(_outputs(ctx), f"{ctx.values['to']} has the primary")
        if ctx.operation is not None:
            state = (await self.poll(ctx, ctx.operation)).state
            if state is OperationState.RUNNING:
                return InProgress(ctx.operation, "the recorded operation still runs")
            if state is OperationState.SUCCEEDED:  # it is not sent again
                return Undecidable(
                    f"this step's failover of {here.name} to {ctx.values['to']} has succeeded, and"
                    " the primary is in another region now: someone failed it over again",
                    "Find out why, before anything else is failed over.",
                )
        return Absent(f"{ctx.values['to']} has the {here.role.lower()}")

    async def before(self, ctx: StepContext) -> JsonObject:
        """Note how far the secondary followed: that tells later what may be lost."""
        here = await _here(ctx)
        return {"replication": here.state, "primary": here.primary}

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        """POST the failover; a region that has become the primary meanwhile needs none."""
        here = await _here(ctx)
        if is_primary(here):
            return _outputs(ctx)
        data_loss = bool(ctx.values.get("data_loss"))
        try:
            begun = await ctx.cloud.sql.start_failover(here, data_loss=data_loss)
        except AzureError as error:
            if error.service_code in _IS_PRIMARY:
                return _outputs(ctx)
            raise
        return begun or _outputs(ctx)

    async def verify(self, ctx: StepContext) -> Verified:
        here, region = await _here(ctx), ctx.values["to"]
        if not is_primary(here):
            text = f"{here.name}: {region} has the {here.role.lower()} still"
            return Verified((block("failed-over", text),))
        found = ok("failed-over", f"{here.name}: the primary is in {region}")
        evidence = {"before": dict(ctx.before), "after": here.to_json()}
        return Verified((found,), _outputs(ctx), evidence)

    async def may_undo(self, ctx: StepContext) -> Kept | None:
        """Keep it: what was written since is in that region."""
        name = ctx.values["group"]["name"]
        return Kept(f"{name} stays in {ctx.values['to']}, where data was written since")

    def manual(self, ctx: StepContext) -> str:
        group, region = ctx.values["group"], region_key(str(ctx.values["to"]))
        member = _member_in(group, region)
        text = command(
            "az sql instance-failover-group set-primary -g {} -l {} -n {}",
            member.get("resource_group") or "RG",
            region,
            (group.get("failover_group") or {}).get("name") or "GROUP",
        )
        return f"{text} --allow-data-loss" if ctx.values.get("data_loss") else text


def _member_in(group: Mapping[str, Any], region: str) -> Mapping[str, Any]:
    members = (one for one in group["members"] if region_key(str(one["location"])) == region)
    return next(members, {})


def _outputs(ctx: StepContext) -> dict[str, str]:
    region = region_key(str(ctx.values["to"]))
    return {"primary": str(_member_in(ctx.values["group"], region)["id"]), "region": region}


FAIL_OVER: Final = FailOver(
    ActionSpec(
        name="sqlmi.fail_over",
        title="Fail the group over to a region",
        in_production="fails over failover groups",
        parameters=(
            replace(GROUP_INPUT, description="the failover group, as `sqlmi.groups` found it"),
            Parameter("to", "the region that is to have the primary", type="string"),
            Parameter(
                "data_loss",
                "true to fail over without the old primary: what it had not sent yet is lost",
                required=False,
                type="bool",
            ),
        ),
        outputs=("primary", "region"),
        repeat=Repeat.BY_NAME,
        rest="POST …/instanceFailoverGroups/{name}/failover, or …/forceFailoverAllowDataLoss",
        quiet_ms=300_000,
        look_gap_ms=30_000,
        poll_ms=10_000,
        settle_ms=300_000,
        outlasts="the group's primary is in another region, where data was written since",
        expected_ms=31_000,
        expected_source="recorded: 31 s with empty instances",
        recovers=True,
        irreversible=Irreversible(
            "a forced failover loses the data that the old primary had not replicated",
            when="data_loss",
        ),
        # Source: "Configure a failover group".
        permissions=Permissions(
            instance_groups=(
                "Microsoft.Sql/locations/instanceFailoverGroups/failover/action",
                "Microsoft.Sql/locations/instanceFailoverGroups/forceFailoverAllowDataLoss/action",
            )
        ),
    )
)

ACTIONS: Final = (FAIL_OVER,)

FACTS: Final = (FactSpec("failover", observe_failover),)
