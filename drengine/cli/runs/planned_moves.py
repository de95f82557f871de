"""Say from where to where a planned failover moves its groups, and when."""

from collections.abc import Iterator

from drengine.actions.shapes.groups import CheckedFailover
from drengine.actions.shapes.plan import as_discovered
from drengine.common.azure_ids import region_key
from drengine.common.text import format_names
from drengine.runbook.types.plan import Plan


def describe_planned_moves(plan: Plan) -> Iterator[str]:
    """Yield a sentence for each failover and failback; nothing for the plan of another runbook."""
    failovers = as_discovered(plan.root.discovery).get("failovers")
    if not isinstance(failovers, dict):  # a company's runbook may use that name for something else
        return
    has_failback = plan.root.inputs.get("fail_back")
    approval = "first approval" if has_failback else "approval"
    for group in failovers.get("there", ()):
        yield f"After the {approval}, {_describe_move(group, 'fails over')}."
    for group in failovers.get("back", ()) if has_failback else ():
        yield f"After the second approval, {_describe_move(group, 'fails back')}."


def _describe_move(group: CheckedFailover, verb: str) -> str:
    members = sorted(
        group["members"], key=lambda member: region_key(member["location"]) == group["to"]
    )
    source, target = (f"{member['name']} in {region_key(member['location'])}" for member in members)
    databases = format_names([database["name"] for database in members[0]["databases"]])
    return f"{group['name']} ({databases or 'no databases'}) {verb} from {source} to {target}"
