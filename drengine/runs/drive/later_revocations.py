"""Find the revocations that operators have accepted since a plan was frozen."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from drengine.common.errors import DrError, KitUnavailable
from drengine.estate.access.left_out import LeftOut
from drengine.estate.access.revocations import Revocation
from drengine.host.reporter import SILENT
from drengine.kit.kit import Kit
from drengine.kit.revocations import read_revocations
from drengine.runbook.types.plan import Plan


def follow_later_revocations(kit: Kit, plan: Plan) -> Callable[[], list[Revocation]]:
    """Update this machine's copy of the acceptances, and return a function that reads only that.

    So a kit that hangs can't delay a repair.
    """
    planned = LeftOut.of_plan(plan.summary)
    known = {revocation.access for revocation in planned.included}
    known |= {revocation.access for revocation in planned.revocations if revocation.keeps_out}

    def read(source: Kit) -> list[Revocation]:
        with suppress(DrError):
            in_force = (other for other in read_revocations(source) if other.is_in_force)
            return [other for other in in_force if other.keeps_out and other.access not in known]
        return []

    read(kit)
    local_copy = replace(
        kit, problem=KitUnavailable("only the local copy is read"), reporter=SILENT
    )
    return lambda: read(local_copy)
