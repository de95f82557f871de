"""Compare runs with each other."""

from collections.abc import Iterable, Sequence
from typing import Any

from drengine.evidence.event.result import judge_among
from drengine.evidence.facts.rehearsal import name_result
from drengine.evidence.facts.types import EvidenceFacts, StepFacts
from drengine.evidence.report.deviations import happenings_of


def _scenario(facts: EvidenceFacts) -> tuple[str, str, bool]:
    """Return what makes runs comparable: the runbook, the class, and whether it was a lab."""
    return facts.runs[0].origin or facts.runs[0].runbook, facts.run_class, facts.is_lab


def scenarios_of(runs: Iterable[EvidenceFacts]) -> list[dict[str, Any]]:
    """Return the newest run for each combination of runbook, run class, and lab or real Azure."""
    newest: dict[tuple[str, str, bool], EvidenceFacts] = {}
    for facts in sorted(runs, key=lambda facts: facts.last.at_ms):
        newest[_scenario(facts)] = facts
    return [
        {
            "runbook": name,
            "class": run_class,
            "lab": lab,
            "run": facts.run,
            "verdict": str(facts.verdict),
            "result": name_result(facts),
            "ended_ms": facts.last.at_ms,
        }
        for (name, run_class, lab), facts in sorted(newest.items())
    ]


def steps_by_path(facts: EvidenceFacts) -> dict[str, Any]:
    """Return the steps of a run and its children by id; a child's are prefixed with its path."""
    steps = {}
    for run in facts.runs:
        child_path = run.run.partition("/")[2]
        for step in run.steps:
            steps[f"{child_path}/{step.id}" if child_path else step.id] = step
    return steps


def difference(
    first: EvidenceFacts, second: EvidenceFacts, follow_ups: Sequence[EvidenceFacts] = ()
) -> dict[str, Any]:
    """Return how two runs differ in verdict, objectives, criteria and steps.

    Each pair is [first run, second run]. `criteria` has only those that differ; `steps` has all,
    with `was` for the first run and `is` for the second. `result` is the judgement that the record
    and `verify` show, which `follow_ups` of either run can change; `verdict` is the sealed one.
    """
    first_steps, second_steps = steps_by_path(first), steps_by_path(second)
    steps = []
    for name in dict.fromkeys([*first_steps, *second_steps]):
        was, was_ms = _status_and_duration(first_steps.get(name))
        status, spent_ms = _status_and_duration(second_steps.get(name))
        steps.append({"step": name, "was": was, "is": status, "was_ms": was_ms, "is_ms": spent_ms})
    before = {criterion.id: str(criterion.holds) for criterion in first.criteria}
    after = {criterion.id: str(criterion.holds) for criterion in second.criteria}
    return {
        "runs": [first.run, second.run],
        "classes": [first.run_class, second.run_class],
        "lab": [first.is_lab, second.is_lab],
        "verdict": [str(first.verdict), str(second.verdict)],
        "result": [judge_among(facts, follow_ups).verdict for facts in (first, second)],
        "same_plan": first.plan_digest == second.plan_digest,
        "same_runbook": first.runs[0].runbook_sha256 == second.runs[0].runbook_sha256,
        "rto": [str(first.rto.reached), str(second.rto.reached)],
        "rpo": [str(first.rpo.reached), str(second.rpo.reached)],
        "rto_ms": [first.rto.actual_ms, second.rto.actual_ms],
        "rpo_ms": [first.rpo.actual_ms, second.rpo.actual_ms],
        "deviations": [len(happenings_of(first)), len(happenings_of(second))],
        "criteria": {
            name: [before.get(name), after.get(name)]
            for name in sorted(before | after)
            if before.get(name) != after.get(name)
        },
        "steps": steps,
    }


def _status_and_duration(step: StepFacts | None) -> tuple[str | None, int | None]:
    if step is None:
        return None, None
    return step.status, step.spent_ms
