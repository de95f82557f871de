"""Judge a company's own checks of its service: the commands with `checks_service: true`."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from drengine.engine.state.run import StepStatus
from drengine.estate.recovery.outcome import Holds
from drengine.evidence.facts.proofs import ProofStep
from drengine.evidence.facts.trace import ChainTrace
from drengine.evidence.facts.types import Criterion
from drengine.evidence.text import join_names
from drengine.runbook.recovery import MANUAL_CHECK
from drengine.runbook.types.runbook import Step

SERVICE_CRITERION: Final = "A1"
_STATEMENT: Final = "Every check of the service passed"


def find_service_checks(traces: Sequence[ChainTrace]) -> Iterator[tuple[str, ProofStep]]:
    """Yield the id and the result of each check, except those that their `when` left out.

    A check that has become a manual task in a child run counts as skipped, unless the root run,
    which comes first, has a check with its id.
    """
    for trace in traces:
        for step in trace.outline.runbook.steps:
            if _is_manual(trace, step) and step.id not in traces[0].outline.runbook.service_checks:
                yield step.id, ProofStep(StepStatus.SKIPPED, trace.steps[step.id])
            if not step.checks_service:
                continue
            check = ProofStep(trace.state.steps[step.id].status, trace.steps[step.id])
            # The engine also skips an optional check, after it has failed.
            if check.trace.failures or not check.is_left_out:
                yield step.id, check


def _is_manual(trace: ChainTrace, step: Step) -> bool:
    """Whether a step is a check that has become a manual task, and whose `when` isn't false."""
    tasks = (need for need in step.needs if need.startswith(MANUAL_CHECK))
    return any(
        not ProofStep(trace.state.steps[task].status, trace.steps[task]).is_left_out
        for task in tasks
    )


def judge_service_checks(traces: Sequence[ChainTrace]) -> tuple[Criterion, ...]:
    """Return each check with its title and result; once, if several child runs have the same."""
    titles = {step.id: step.title for trace in traces for step in trace.outline.runbook.steps}
    results = (
        Criterion(name, titles[name] or name, *_judge_check(check))
        for name, check in find_service_checks(traces)
    )
    return tuple(dict.fromkeys(results))


def _judge_check(check: ProofStep) -> tuple[Holds, str]:
    if check.status is StepStatus.SUCCEEDED:
        return Holds.YES, "confirmed by people" if check.trace.marks else "passed"
    return (Holds.NO, "failed") if check.trace.failures else (Holds.NOT_SHOWN, "not run")


def service_criteria(traces: Sequence[ChainTrace]) -> Iterator[Criterion]:
    """Yield the criterion that every check has passed; nothing for a run without a check."""
    checks = list(find_service_checks(traces))
    unpassed = {name: check for name, check in checks if check.status is not StepStatus.SUCCEEDED}
    if failed := [name for name, check in unpassed.items() if check.trace.failures]:
        yield Criterion(SERVICE_CRITERION, _STATEMENT, Holds.NO, f"failed: {join_names(failed)}")
    elif unpassed:
        detail = f"not run: {join_names([*unpassed])}"
        yield Criterion(SERVICE_CRITERION, _STATEMENT, Holds.NOT_SHOWN, detail)
    elif checks:
        yield Criterion(SERVICE_CRITERION, _STATEMENT, Holds.YES, join_names([*dict(checks)]))


def is_service_unconfirmed(criteria: Iterable[Criterion]) -> bool:
    """Whether a check of the service hasn't passed. No later run can make up for that."""
    return any(
        criterion.id == SERVICE_CRITERION and criterion.holds.counts_against
        for criterion in criteria
    )
