"""Let an operator settle a step in place of the engine: skip it, mark it done, or resolve it.

Gates and deliveries can be neither skipped nor marked as done. The engine verifies a step that is
marked as done; if it can't, a second person must confirm it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from drengine.app.decisions.steps import step_of
from drengine.app.decisions.submit import ActingPerson, SubmitResult, new_signal, submit
from drengine.app.home import Home
from drengine.app.status.planned import dependent_steps, runbook_of
from drengine.app.status.view import RunView, read_run
from drengine.errors import GuardError, InputFileError, LimitExceeded
from drengine.journal.store import JournalStore
from drengine.model.canonical import JsonObject
from drengine.model.ids import RunId
from drengine.model.run import Effect, StepState
from drengine.model.runbook import RunClass, Step

_EVIDENCE_HINT: Final = (
    "Give a file that shows it, such as a transcript or screenshot: --evidence FILE"
)
_MAX_EVIDENCE_BYTES: Final = 64 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class SkipImpact:
    """What skipping a step means for the rest of the run.

    Attributes:
        title: the title of the step, or else its id.
        took_effect: its request took effect, and only the verification is skipped.
        dependents: the steps that continue as if it were done.
        readers: the steps that need its outputs, and so will fail.
    """

    title: str
    took_effect: bool
    dependents: Sequence[Step]
    readers: Sequence[Step]


def skip(
    home: Home, store: JournalStore, run: RunId, step: str, by: ActingPerson, reason: str
) -> tuple[SubmitResult, SkipImpact | None]:
    """Submit a signal that skips a step; return the result, and what that means for later steps.

    The impact is None if this version can't read the run's runbook. An attempt to skip a gate or a
    delivery is submitted too, so that the journal records it; the result's `ignored` then says why
    it won't count.

    Raises:
        InputError: there is no such step, or it can't be skipped in its current state.
        GuardError: the step must not be skipped.
    """
    view = read_run(store, run, home.clock())
    step_state = step_of(view, run, step)
    runbook = runbook_of(store, view.states[run])
    impact = None
    if runbook is not None:  # first, so that nothing can fail after the signal is submitted
        titles = (candidate.title for candidate in runbook.steps if candidate.id == step)
        title = next(titles, "") or step
        took_effect = step_state.effect is Effect.TOOK_EFFECT
        impact = SkipImpact(title, took_effect, *dependent_steps(runbook, step))
    signal = new_signal(home, run, "skip", by.actor("operator"), {"step": step, "reason": reason})
    return submit(home, store, signal), impact


@dataclass(frozen=True, slots=True)
class EvidenceFile:
    """A file that shows that a step was done manually."""

    path: Path
    data: bytes


def read_evidence(path: Path) -> EvidenceFile:
    """Read the evidence for `mark_done`.

    Raises:
        InputFileError: the file can't be read, or is empty.
        LimitExceeded: it is too large.
    """
    try:
        with path.open("rb") as stream:
            data = stream.read(_MAX_EVIDENCE_BYTES + 1)
    except OSError as error:
        raise InputFileError(
            f"reading the evidence {path}: {error.strerror}; nothing was sent", hint=_EVIDENCE_HINT
        ) from None
    if not data:
        raise InputFileError(f"the evidence {path} is empty; nothing was sent", hint=_EVIDENCE_HINT)
    if len(data) > _MAX_EVIDENCE_BYTES:
        raise LimitExceeded(
            f"the evidence {path} is larger than {_MAX_EVIDENCE_BYTES} bytes; nothing was sent",
            hint=_EVIDENCE_HINT,
        )
    return EvidenceFile(path, data)


def mark_done(
    home: Home,
    store: JournalStore,
    run: RunId,
    step: str,
    evidence: EvidenceFile,
    by: ActingPerson,
    reason: str,
) -> SubmitResult:
    """Submit a signal that a step was done manually, and store the evidence with the journal.

    An attempt to mark a gate or a delivery is submitted too, so that the journal records it; the
    result's `ignored` then says why it won't count.

    Raises:
        InputError: there is no such step, or it can't be marked in its current state.
        GuardError: the step must not be marked, or the evidence does not show that it is done.
    """
    view = read_run(store, run, home.clock())
    _check_evidence(store, view, step_of(view, run, step), run, evidence)
    body = {"step": step, "evidence": store.put_object(evidence.data), "reason": reason}
    return submit(home, store, new_signal(home, run, "mark", by.actor("operator"), body))


def _check_evidence(
    store: JournalStore, view: RunView, step_state: StepState, run: RunId, evidence: EvidenceFile
) -> None:
    """Refuse evidence that does not show that a step was done, if that can be checked.

    Nothing is checked in a tabletop exercise, if the runbook can't be read, or if the step's action
    has no check for evidence.

    Raises:
        GuardError: says what is missing; nothing was stored.
    """
    from drengine.actions.registry import REGISTRY  # noqa: PLC0415 - only to check a file
    from drengine.engine.inbox import check_evidence  # noqa: PLC0415 - as above

    runbook = runbook_of(store, view.states[run])
    if runbook is None or view.root.run_class is RunClass.TABLETOP:
        return
    findings = check_evidence(
        runbook.step(step_state.id), step_state, lambda: evidence.data, REGISTRY
    )
    if failed := [finding for finding in findings if not finding.holds]:
        raise GuardError(
            f"{evidence.path} does not show that {step_state.id} of {run} is done: "
            + "; ".join(finding.message for finding in failed)
            + "; it was not stored, and nothing was sent",
            hint=" ".join(dict.fromkeys(finding.advice for finding in failed if finding.advice)),
        )


@dataclass(frozen=True, slots=True)
class Resolution:
    """What a person found out about a request whose outcome is unknown.

    Attributes:
        took_effect: the request took effect.
        outputs: the outputs of the step that later steps need.
    """

    took_effect: bool
    reason: str
    outputs: Mapping[str, str] = field(default_factory=dict)


def resolve(
    home: Home, store: JournalStore, run: RunId, step: str, resolution: Resolution, by: ActingPerson
) -> tuple[SubmitResult, StepState]:
    """Submit a person's finding on whether a step's request with an unknown outcome took effect.

    Returns:
        The result of `submit`, and the step's state before it.

    Raises:
        InputError: there is no such step, or its outcome is not unknown.
        GuardError: another answer was already submitted.
    """
    step_state = step_of(read_run(store, run, home.clock()), run, step)
    body: JsonObject = {
        "step": step,
        "found": resolution.took_effect,
        "reason": resolution.reason,
        "outputs": dict(resolution.outputs),
        # The answer is about this request, not about one that is sent later.
        "unknown_seq": step_state.unknown_seq,
    }
    return submit(
        home, store, new_signal(home, run, "resolve", by.actor("operator"), body)
    ), step_state
