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


async def observe_old_name(ctx: StepContext) -> dict[str, Any]:
    """Is the lost HSM's name free, or does this run's own HSM have it?

    Nothing is read where the target has another name.
    """
    if not has_old_name(ctx):
        return {}
    trace = await find_recorded_hsm(ctx, ctx.target.name)
    live, deleted = trace.live, trace.deleted
    if live is not None:
        why = "; ".join(against_own(ctx, live))
        return {"made": not why, "refused": f"it is taken: {why}" if why else ""}
    if deleted is not None:
        return {"made": False, "refused": f"it is deleted, until {deleted.scheduled_purge_date}"}
    try:
        check = await ctx.cloud.hsms.check_name(ctx.target.name)
    except NotAuthorized:
        # No narrow built-in role lists this check, so evidence that the lost HSM is gone will do.
        # Without that, Azure might accept a create under the name of a soft-deleted HSM.
        if trace.why_unknown:
            return {
                "made": False,
                "refused": f"whether it is free is not known: {trace.why_unknown}",
            }
        return {"made": False, "refused": ""}
    except AzureError as error:
        return {"made": False, "refused": f"whether it is free is not known: {error.message}"}
    why = "" if check.available else check.message or check.reason or "it is taken"
    return {"made": False, "refused": why}


FACTS: Final = (
    FactSpec("old-name", observe_old_name, needs=Needs(("target_hsm",)), reads=("inventory",)),
)
