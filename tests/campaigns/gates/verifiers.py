"""Give a run's journals to the order checks of both verifiers, which must accept them."""

from collections.abc import Mapping, Sequence
from functools import cache
from types import SimpleNamespace
from typing import Any

from campaigns.gates.graphs import Graph
from drengine.common.installation import template_folder
from drengine.engine.state.records import Record
from drengine.evidence.bundle.verify_order import ORDER_RECORDS, GateOrder

Journals = Mapping[str, Sequence[Record]]


def refused_by_drengine(graph: Graph, journals: Journals) -> list[str]:
    runbooks = graph.runbooks()
    order = GateOrder()
    problems = []
    for run, (first, *records) in sorted(journals.items()):
        found = list(order.begin(first, runbooks[first.body["runbook"]["name"]]))
        for record in records:
            if record.type in ORDER_RECORDS:
                found += order.take(record)
        problems += [(run, problem) for problem in found]
    problems += order.expiry_problems()
    return [f"drengine verify refuses {run}: {problem}" for run, problem in problems]


@cache
def _script() -> dict[str, Any]:
    """Return the names that verify.py defines."""
    path = template_folder() / "verify.py"
    names: dict[str, Any] = {"__name__": "verify", "__file__": str(path)}
    exec(compile(path.read_text(), path, "exec"), names)  # noqa: S102 - the project's own script
    return names


def refused_by_script(graph: Graph, journals: Journals) -> list[str]:
    script = _script()
    problems = []
    script["fail"] = lambda run, problem: problems.append(f"verify.py refuses {run}: {problem}")
    plan = {"summary": {"gates": [{"step": path} for path in graph.gate_paths()]}}
    chains = {}
    for run, records in sorted(journals.items()):
        chain = chains[run] = SimpleNamespace(
            run=run, genesis=records[0].body, plan=plan, part=dict
        )
        chain.order = script["GateOrder"](chain)
        for record in records:
            fields = {"seq": record.seq, "type": str(record.type), "body": record.body}
            fields["actor"] = record.actor
            chain.order.take(fields, record.at_ms)
    script["check_order"](chains)
    return problems
