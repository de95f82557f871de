"""Name the security domain file and the backup before the start, as their gates will."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from drengine.actions.gate_wording.phrases import format_time
from drengine.actions.gate_wording.restores import describe_backup_origin, describe_domain_origin
from drengine.actions.lookup.origins import find_backup_origin, find_domain_origin, read_modified_ms
from drengine.actions.shapes.plan import as_discovered
from drengine.estate.inventory import Inventory
from drengine.recover.planner.find_options import RecoverySituation
from drengine.recover.planner.options import CATCH_UP
from drengine.runbook.types.plan import Plan, PlanPart


def describe_origins(
    situation: RecoverySituation, plan: Plan, inventory: Inventory
) -> Iterator[str]:
    """Yield a line for the domain that a plan uploads, and one for the backup that it restores."""
    option = situation.chosen
    if not (option.rebuilds or option.runbook == CATCH_UP):
        return
    part = _find_restoring_part(plan.root)
    stage = option.candidate.stage if option.candidate else None
    if part is None or (stage and stage.has_keys):
        return
    file: Any = part.inputs.get("sd_file")
    if file and not (stage and stage.has_domain):
        modified_ms = read_modified_ms(file["path"])
        discovered = as_discovered(part.discovery)
        origin = find_domain_origin(part.inputs, discovered, inventory, modified_ms)
        yield from describe_domain_origin(origin)
    backup: Any = part.discovery["backup"]
    confirmation = describe_backup_origin(find_backup_origin(backup["folder"], inventory))
    taken_at = format_time(backup.get("taken_at", ""))
    yield " ".join([f"Backup: {backup['folder']} ({taken_at}).", *confirmation])


def _find_restoring_part(part: PlanPart) -> PlanPart | None:
    """Return the part that has chosen a backup. In a region failover, that is a child."""
    if part.discovery.get("backup"):
        return part
    return next(filter(None, map(_find_restoring_part, part.children.values())), None)
