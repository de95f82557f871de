"""Say how a drill has ended, from its exit code and its verified evidence."""

from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path

from drengine.actions.follow_up.reseed import CREATE_GROUP
from drengine.common.canonical_json import Json
from drengine.common.errors import VerificationError
from drengine.common.ids import RunId
from drengine.common.text import format_count
from drengine.drills.crash import Crash
from drengine.drills.shortfalls import Shortfall
from drengine.engine.state.run import REJECTED
from drengine.estate.recovery.outcome import Verdict
from drengine.estate.staged_drill import StagedDrill
from drengine.evidence.event.counts_and_losses import (
    failed_commands,
    outcome_lines,
)
from drengine.evidence.event.result import Judgement, judge_run
from drengine.evidence.facts.missed_objectives import missed_objectives_of
from drengine.evidence.facts.types import EvidenceFacts
from drengine.evidence.period.events import EventRow
from drengine.evidence.report.key_uris import KeyChange, list_key_changes
from drengine.runs.status.notices import stuck_steps
from drengine.runs.status.overview import Overview
from drengine.runs.status.view import RunView


@dataclass(frozen=True, slots=True)
class KeysBack:
    """When the databases actually got their keys back; the plan estimates this as "keys back".

    Attributes:
        after_loss_ms: the time since the loss of the HSM.
        inaccessible_ms: the time since the first database became inaccessible; None if none did.
        window_ms: the length of the lab's auto-heal window.
        offline_ms: the estimate of `after_loss_ms` with an offline ceremony; None without any.
        forecast_ms: what the plan's figures give for `after_loss_ms`.
    """

    after_loss_ms: int
    inaccessible_ms: int | None
    window_ms: int
    offline_ms: int | None = None
    forecast_ms: int | None = None


@dataclass(slots=True)
class Course:
    """What a row of `--all` has played before its follow-up run.

    Attributes:
        other_runs: all but the recovery itself.
        obstacles: a clause for each of those that couldn't be planned, or has stopped.
    """

    runbooks: list[str] = field(default_factory=list)
    other_runs: list[RunId] = field(default_factory=list)
    obstacles: list[str] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class DrillResult:
    """How a drill ended.

    Attributes:
        exit_code: the exit code of the run; if it has finished, by its result after the follow-up.
        verdict: the verdict of the evidence.
        reasons: why the verdict isn't better; empty if all is well.
        problems: what failed when the bundle was verified; empty if it verifies.
        seconds: the duration of the whole drill, with building the lab and sealing the evidence.
        run_seconds: from the run's first record to its last, None if it did not finish.
        work_left: the run's manual tasks that the follow-up run hasn't taken over.
        outcome: the consumers without a key, the counts, the losses and the unchecked scopes.
        follow_up: the result of `mhsm-protect-again`, if it has followed.
        protection: in the result of the follow-up run: `protected`, or what is missing.
        simulated_ms: the run's recovery time, if it has one, as the follow-up has left it.
        measured: between which events that time was measured, in words.
        keys: how many key versions were found, in words; empty if none were compared.
        keys_back: when the databases could reach their keys again, if the run restored access.
        reseeded: the failover groups that the run has created again and seeded.
        report: the incident's report; None if the drill's run is no recovery.
        overview: the incident's result on one screen; None unless a recovery has finished.
        key_changes: the old and new key URIs of the instances that the run has switched.
        terms: what it played, assumed and left out; None without a company or an inventory.
        estate_file: the lab's estate, if that comes from an inventory.
        shortfalls: each makes the drill fail with the exit code 10, whatever its verdict.
        crash: None unless the request has asked for one.
        course: the runs of a row of `--all`.
        judgement: that of the incident, or else of the run.
        row: what the report of a period lists, unless the drill fails for another reason.
    """

    run: RunId
    exit_code: int
    verdict: str
    reasons: tuple[str, ...]
    problems: tuple[str, ...]
    evidence: Path
    lab: Path | None
    seconds: float
    run_seconds: float | None = None
    work_left: tuple[str, ...] = ()
    outcome: tuple[str, ...] = ()
    follow_up: DrillResult | None = None
    protection: Json = None
    simulated_ms: int | None = None
    measured: str = ""
    keys: str = ""
    keys_back: KeysBack | None = None
    reseeded: tuple[str, ...] = ()
    report: Path | None = None
    overview: Overview | None = None
    key_changes: tuple[KeyChange, ...] = ()
    terms: StagedDrill | None = None
    estate_file: Path | None = None
    shortfalls: tuple[Shortfall, ...] = ()
    crash: Crash | None = None
    course: Course = field(default_factory=Course)
    row: EventRow | None = None
    judgement: Judgement = field(kw_only=True)

    @property
    def evidence_problems(self) -> tuple[str, ...]:
        """What failed when the bundles of the run and of its follow-up were verified."""
        return self.problems + (self.follow_up.problems if self.follow_up else ())

    @property
    def final_code(self) -> int:
        """The exit code of the whole drill. Evidence that doesn't verify overrides the result."""
        return VerificationError.exit_code if self.evidence_problems else self.exit_code


@dataclass(frozen=True, slots=True)
class EndedRun:
    """A run whose command has ended, with its exit code and the engine's last output."""

    run: RunId
    code: int
    last_words: str
    keys_back: KeysBack | None
    failures: tuple[str, ...] = ()
    crash: Crash | None = None


@dataclass(frozen=True, slots=True)
class VerifiedBundle:
    """The facts of a sealed bundle, and the problems that its verification found."""

    facts: EvidenceFacts
    problems: tuple[str, ...]


def build_result(
    ended: EndedRun, bundle: VerifiedBundle, out: Path, lab: Path | None, seconds: float
) -> DrillResult:
    """Summarize one run of a drill from its exit and its verified evidence.

    Parameters:
        out: the folder that contains the run's bundle.
        lab: the lab's folder if the lab keeps running, else None.
        seconds: how long the whole drill took.
    """
    facts = bundle.facts
    measured = ""
    if facts.rto.actual_ms:
        since = facts.rto.from_what.partition(",")[0]
        measured = f"The recovery is timed from {since} to {facts.rto.to_what}."
    present_keys = sum(key.status == "present" for key in facts.keys)
    versions = format_count(len(facts.keys) + len(facts.keys_gone), "key version")
    outcome = outcome_lines(facts)
    failures = (line for line in failed_commands(facts) if line not in outcome)
    return DrillResult(
        run=ended.run,
        exit_code=ended.code,
        verdict=str(facts.verdict),
        reasons=(*failures, *explain_verdict(facts, ended.last_words, ended.failures)),
        problems=bundle.problems,
        evidence=out / ended.run,
        lab=lab,
        seconds=seconds,
        run_seconds=_run_seconds(facts),
        work_left=facts.work_left,
        outcome=outcome,
        terms=facts.drill,
        judgement=judge_run(facts),
        protection=_protection_summary(facts),
        simulated_ms=facts.rto.actual_ms,
        measured=measured,
        keys=f"{present_keys} of {versions} present" if facts.keys else "",
        keys_back=None if facts.recovery_times.lacks_keys else ended.keys_back,
        key_changes=tuple(list_key_changes([facts])),
        crash=ended.crash,
        reseeded=tuple(_reseeded_groups(facts)),
    )


def list_failures(view: RunView) -> tuple[str, ...]:
    """Return the error of each stuck step, and the lines of the first remedy.

    A rejection needs no remedy: its advice is to resume the run, which ends with the drill.
    """
    errors = [error for _, _, error in stuck_steps(view)]
    messages = dict.fromkeys(str(error.get("message", "")) for error in errors)
    faults = (error for error in errors if error.get("code") != REJECTED)
    remedy = next((str(fault["hint"]) for fault in faults if fault["hint"]), "")
    return (*messages, *remedy.splitlines())


def explain_verdict(
    facts: EvidenceFacts, last_words: str, failures: tuple[str, ...] = ()
) -> tuple[str, ...]:
    """Return the reasons why a run failed, was late or didn't finish; empty if all is well.

    Parameters:
        last_words: the engine's last output. It is used if the journal names no reason, because
            the engine ended unexpectedly.
        failures: what its stuck steps report. Their parent runs only say that they have failed.
    """
    if facts.verdict in (Verdict.OBJECTIVE_MISSED, Verdict.FINISHED_LATE):
        return tuple("\n".join(missed.lines()) for missed in missed_objectives_of(facts))
    if facts.verdict is not Verdict.NOT_FINISHED:
        return facts.verdict_reasons
    if failures:
        return (facts.verdict_reasons[0], *failures)
    reasons = list(facts.verdict_reasons)
    for run in facts.runs:
        if run.parent:
            reasons += [f"{run.run}: {why}" for why in run.waiting_for]
    if not any(run.waiting_for for run in facts.runs):
        reasons.append(last_words)
    return tuple(reasons)


def _reseeded_groups(facts: EvidenceFacts) -> Iterator[str]:
    """Yield the name of each failover group that a finished child run has created again."""
    for run in facts.runs:
        has_created = any(
            step.action == CREATE_GROUP.spec.name and step.sends for step in run.steps
        )
        if has_created and run.status == "finished":
            yield run.run.rpartition("/")[2]  # a child run is named after its group


def _protection_summary(facts: EvidenceFacts) -> Json:
    """Return `protected`, or the list of what is missing; None if the run doesn't report it."""
    if facts.protection is None:
        return None
    if facts.protection.is_protected:
        return "protected"
    return [*map(asdict, facts.protection.missing)]


def _run_seconds(facts: EvidenceFacts) -> float | None:
    """Return how many seconds of wall time the run took, None if it did not finish."""
    if facts.finished is None:
        return None
    return (facts.finished.wall_ms - facts.created.wall_ms) / 1000
