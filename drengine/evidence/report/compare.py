"""Compare runs and events with each other."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.estate.recovery.outcome import Reached, Verdict
from drengine.evidence.event.identity import Event, EventRole
from drengine.evidence.event.result import judge_among, judge_incident
from drengine.evidence.event.stated_start import StatedStart, judge_stated_start
from drengine.evidence.facts.rehearsal import name_result
from drengine.evidence.facts.types import EvidenceFacts, StepFacts
from drengine.evidence.report.deviations import happenings_of
from drengine.evidence.report.incident_timeline import summarize_incident
from drengine.runbook.types.runbook import RunClass

CANCELLED_EARLY: Final = "cancelled before any request"
_RECOVERED_VERDICTS: Final = (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED)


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


def _steps_by_path(facts: EvidenceFacts) -> dict[str, Any]:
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
    first_steps, second_steps = _steps_by_path(first), _steps_by_path(second)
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


def trend_of(
    events: Iterable[Event],
    runs: Iterable[EvidenceFacts],
    additions: Sequence[Mapping[str, Any]] = (),
) -> list[dict[str, Any]]:
    """Return a row for each event whose main run is in `runs`, in the order of `events`.

    A recovery time is compared with that of the last event of its kind that recovered. An event
    without an exact recovery time isn't compared, and doesn't separate two that have one.
    `additions` are those of `read_additions`, which may state an event's start.
    """
    facts_by_run = {facts.run: facts for facts in runs}
    rows = []
    last_time_ms: dict[tuple[str, str, bool], int] = {}
    for event in events:
        if event.main_run.run not in facts_by_run:
            continue
        ids = dict.fromkeys([event.main_run.run, *event.run_ids()])
        members = [facts_by_run[run] for run in ids if run in facts_by_run]
        stated = judge_stated_start(members, additions)
        row = _describe_event(event, members, stated)
        is_exact = not (row["is_lower_bound"] or row["is_upper_bound"] or stated)
        if is_exact and row["rto_ms"] is not None and members[0].verdict in _RECOVERED_VERDICTS:
            scenario = _scenario(members[0])
            row["rto_before_ms"] = last_time_ms.get(scenario)
            last_time_ms[scenario] = row["rto_ms"]
        rows.append(row)
    return rows


def _describe_event(
    event: Event, runs: Sequence[EvidenceFacts], stated: StatedStart | None
) -> dict[str, Any]:
    """Return an event's result and objectives, and the steps of its main run, which is first."""
    main = runs[0]
    judgement, account = judge_incident(runs), summarize_incident(runs)
    rto, times = judgement.rto or account.rto, account.times
    result = judgement.verdict
    if event.main_run.role is EventRole.CATCH_UP:  # no consumer is back before the takeover
        result = str(Verdict.NOT_RECOVERED)
        rto = replace(rto, actual_ms=None, reached=Reached.NOT_YET)
    is_measured = rto.actual_ms is not None
    steps_ms = {name: step.spent_ms for name, step in _steps_by_path(main).items()}
    slowest = sorted(steps_ms.items(), key=lambda pair: -pair[1])[:3]
    # A real loss stays "not recovered", however early its recovery was cancelled.
    is_real_loss = main.run_class == RunClass.INCIDENT and not main.is_planned_change
    is_unplayed = not is_real_loss and all(run.is_cancelled and not run.sends for run in runs)
    return {
        "event": event.id,
        "run": main.run,
        "event_runs": event.run_ids(),
        "class": main.run_class,
        "lab": main.is_lab,
        "runbook": main.runs[0].runbook,
        "began_ms": event.runs[0].created_ms,
        "verdict": str(main.verdict),
        "result": CANCELLED_EARLY if is_unplayed else result,
        "reservation": judgement.reservation,
        "rto_ms": rto.actual_ms,
        "is_lower_bound": is_measured and main.incident is not None and not times.is_start_known,
        "is_upper_bound": is_measured and times.service_back_earliest_ms is not None,
        "rto_target_ms": rto.target_ms,
        "rto": str(rto.reached),
        "is_for_keys": rto.is_for_keys,
        "rto_before_ms": None,
        "stated_start": {**stated.to_json(), "text": str(stated)} if stated else None,
        "rpo_ms": main.rpo.actual_ms,
        "rpo_target_ms": main.rpo.target_ms,
        "rpo": str(main.rpo.reached),
        "deviations": sum(len(happenings_of(run)) for run in runs),
        "slowest": dict(slowest),
        "steps": steps_ms,
    }
