"""Find out whether a new HSM may have the name of the lost one.

Then no consumer needs a change. That is rare: a deleted HSM keeps its name until it is purged.
"""

from __future__ import annotations

from typing import Any, Final

from drengine.actions.action import FactSpec, StepContext
from drengine.actions.lookup.find_hsm import find_recorded_hsm
from drengine.actions.lookup.target import against_own, has_old_name
from drengine.errors import AzureError, NotAuthorized
from drengine.model.catalogue import Needs
from drengine.model.hsm_presence import HsmTrace


async def observe_old_name(ctx: StepContext) -> dict[str, Any]:
    """Check whether the target may have the lost HSM's name, so that no consumer needs a change.

    That is rare, because a deleted HSM keeps its name until it is purged.

    Returns:
        `made`: whether this run has already created the HSM; `refused`: why the name can't be
        used, or empty. If the target has another name, nothing is read and the result is empty.
    """
    if not has_old_name(ctx):
        return {}
    trace = await find_recorded_hsm(ctx, ctx.target.name)
    if trace.live is None:
        return {"made": False, "refused": await _why_name_is_unavailable(ctx, trace)}
    if why := "; ".join(against_own(ctx, trace.live)):
        return {"made": False, "refused": f"it is taken: {why}"}
    return {"made": True, "refused": ""}


async def _why_name_is_unavailable(ctx: StepContext, trace: HsmTrace) -> str:
    """Return why the target's name can't be used although no active HSM was found; else empty."""
    if trace.deleted is not None:
        return f"it is deleted, until {trace.deleted.scheduled_purge_date}"
    try:
        check = await ctx.cloud.hsms.check_name(ctx.target.name)
    except NotAuthorized:
        # No narrow built-in role lists this check, so evidence that the lost HSM is gone will do.
        # Without that, Azure might accept a create under the name of a soft-deleted HSM.
        if trace.why_unknown:
            return f"whether it is free is not known: {trace.why_unknown}"
        return ""
    except AzureError as error:
        return f"whether it is free is not known: {error.message}"
    if check.available:
        return ""
    return check.message or check.reason or "it is taken"


FACTS: Final = (
    FactSpec("old-name", observe_old_name, needs=Needs(("target_hsm",)), reads=("inventory",)),
)
