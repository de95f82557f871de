"""Find out which member was the primary of a failover group that is gone."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import SECONDARY
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.sql.forced_failovers import recorded_groups
from drengine.model.catalogue import READ_ROLES
from drengine.model.gather import each
from drengine.model.ids import is_same_id


async def former_roles(ctx: StepContext, group: Mapping[str, Any]) -> tuple[str, str]:
    """Return the ids of the primary and the secondary of a planned failover group that is gone.

    These are the roles that the run or its plan read, unless the group was failed back since.
    """
    primary, secondary = sorted(
        group["members"], key=lambda member: member.get("role") == SECONDARY
    )
    if ctx.first_outputs(READ_ROLES).get("secondary") == primary["id"]:
        primary, secondary = secondary, primary
    if await _was_failed_back(ctx, primary, secondary):
        primary, secondary = secondary, primary
    return str(primary["id"]), str(secondary["id"])


async def _was_failed_back(
    ctx: StepContext, primary: Mapping[str, Any], secondary: Mapping[str, Any]
) -> bool:
    """Whether the member that was read as the secondary has become the primary again.

    Azure no longer shows the roles, and its activity log is late. But a late heal, which removes
    the group, works only on the primary.
    """
    recorded = recorded_groups(inventory_if_any(ctx))
    if not any(is_same_id(group.primary, secondary["id"]) for group in recorded):
        return False
    if not any(
        database["status"] == "Inaccessible" for database in secondary.get("databases") or ()
    ):
        return False
    members = (str(primary["id"]), str(secondary["id"]))
    down_on_primary, down_on_secondary = await each(ctx.cloud.sql.inaccessible, members)
    return bool(down_on_primary) and not down_on_secondary
