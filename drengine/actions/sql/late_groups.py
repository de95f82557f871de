"""Find the SQL Managed Instances that a recovery's plan lacks, so that the run can switch them.

A plan with an inventory doesn't wait for a search of the whole tenant. Instances that are left out
here are still named, with a task, by the search at the end of the run.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.action import ReadAction, StepContext, Verified
from drengine.actions.key_use.key_users import find_users
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.sql.groups import describe_groups
from drengine.model.canonical import canonical
from drengine.model.catalogue import ActionSpec, Parameter, Repeat
from drengine.model.findings import named, ok, warn
from drengine.model.known_inputs import as_names
from drengine.shell import command

_RULE: Final = "users"
_MAX_BYTES: Final = 256 * 1024
"""The groups are part of one journal record, whose size is limited."""


class FindLateGroups(ReadAction):
    """Search all subscriptions, and list the unplanned groups whose protector is on the HSM."""

    async def verify(self, ctx: StepContext) -> Verified:
        """List the groups that the run can switch without waiting for anyone to repair them."""
        written_off = as_names(ctx.values.get("written_off"))
        users = await find_users(
            ctx.cloud,
            ctx.where,
            str(ctx.values["hsm"]),
            inventory=inventory_if_any(ctx),
            only_likely=True,
            skipped=written_off,
        )
        planned = {member for group in ctx.values["groups"] for member in _member_ids(group)}
        unplanned = [user for user in users.instances if user.instance.id.lower() not in planned]
        late = replace(users, instances=tuple(unplanned), errors={})
        candidates = await describe_groups(ctx, late, written_off)
        groups = _fit_record([group for group in candidates if _can_switch(group, planned)])
        if not groups:
            return Verified((ok(_RULE, "found no further instance to switch"),), {"groups": []})
        names = named([member["name"] for group in groups for member in group["members"]])
        return Verified((warn(_RULE, f"found {names}, which the plan lacks"),), {"groups": groups})

    def manual(self, ctx: StepContext) -> str:
        """Return a query for the instances whose protector is on the HSM."""
        query = (
            "resources | where type =~ 'microsoft.sql/managedinstances' and"
            f" tostring(properties) contains '//{ctx.values['hsm']}.managedhsm.' | project id"
        )
        return command("az graph query -q {}   # needs the az extension resource-graph", query)


def _member_ids(group: Mapping[str, Any]) -> set[str]:
    return {str(member["id"]).lower() for member in group["members"]}


def _can_switch(group: Mapping[str, Any], excluded: Collection[str]) -> bool:
    """Whether a group was read, has no member in `excluded`, and has a protector on the HSM."""
    if "unread" in group or not _member_ids(group).isdisjoint(excluded):
        return False
    return any(member["protector"]["moves"] for member in group["members"])


def _fit_record(groups: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the first groups, as many as fit into one journal record."""
    kept, size = [], 0
    for group in groups:
        size += len(canonical(group))
        if size <= _MAX_BYTES:
            kept.append(group)
    return kept


ACTIONS: Final = (
    FindLateGroups(
        ActionSpec(
            name="sql.find_late_groups",
            title="Search all subscriptions for managed instances that the plan lacks",
            parameters=(
                Parameter("hsm", "the lost HSM", type="string"),
                Parameter("groups", "the instances of the plan", type="object_list"),
                Parameter(
                    "written_off",
                    "instances that are not asked",
                    required=False,
                    type="string_list",
                ),
            ),
            outputs=("groups",),
            repeat=Repeat.READ,
            expected_ms=30_000,
            reads=("inventory",),
        )
    ),
)
