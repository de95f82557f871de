"""Judge the recovery time by a start that someone has stated after the run was sealed.

The result stands beside the sealed figures, and only displays read it. So a stated start changes
no verdict, exit code, deadline, choice of a backup or removal.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from drengine.common.text import format_duration, one_line
from drengine.common.times import typed_ms, utc_ms
from drengine.estate.recovery.outcome import Reached
from drengine.evidence.corrective_actions_store import JOINED_EVENT, STATED_START
from drengine.evidence.event.result import with_unrestored_sources
from drengine.evidence.facts.corrective_actions import name_person
from drengine.evidence.facts.times import incident_rto, incident_times
from drengine.evidence.facts.types import EvidenceFacts, ObjectiveFacts
from drengine.evidence.facts.verdict import UNKNOWN_START_REASONS
from drengine.evidence.text import utc

BY_STATED_START: Final = "by a stated start"
"""Marks each figure and result that follows from a stated start."""


class StartStatement(NamedTuple):
    """The start that a person has stated, and when they did."""

    start_ms: int
    by: str
    at_ms: int

    def __str__(self) -> str:
        """Return the start, and who stated it when."""
        return f"{utc(self.start_ms)}, stated by {one_line(self.by)} at {utc(self.at_ms)}"


@dataclass(frozen=True, slots=True)
class StatedStart:
    """The statements about an incident's start, and what follows from the last one.

    Attributes:
        statements: the oldest first. Replaced ones stay visible, so that nobody can quietly try
            out starts until the objective is met.
        rto: counted from the last statement; None if the evidence contradicts that, as `why` says.
        is_backup_newer: the restored backup was taken after the stated start.
        is_exact: False if it is that of a joined event, and only the latest possible one.
    """

    statements: Sequence[StartStatement]
    rto: ObjectiveFacts | None
    why: str = ""
    is_backup_newer: bool = False
    is_exact: bool = True

    def __str__(self) -> str:
        """Return the statements and their result, in the sentences that every display shows."""
        *replaced, last = self.statements
        sentences = [f"Start, added later: {last}.", self._describe_result()]
        if self.is_backup_newer:
            sentences.append("The restored backup was taken after that start.")
        sentences += [f"It replaces {statement}." for statement in reversed(replaced)]
        return " ".join(sentences)

    def _describe_result(self) -> str:
        if self.rto is None:
            return f"Nothing follows from it: {self.why}."
        if self.rto.actual_ms is None:
            return "No recovery time follows from it, because the service isn't confirmed."
        at_least = "" if self.is_exact else "at least "
        time = f"Recovery time {BY_STATED_START}: {at_least}{format_duration(self.rto.actual_ms)}"
        if self.rto.target_ms is None:
            return f"{time}."
        target = f"{self.rto.label} {format_duration(self.rto.target_ms)}"
        return f"{time} ({target}: {self.rto.reached} {BY_STATED_START})."

    def to_json(self) -> dict[str, Any]:
        """Return the statements, and the recovery time and its result by the last one."""
        return {
            "statements": [statement._asdict() for statement in self.statements],
            "recovery_ms": self.rto.actual_ms if self.rto else None,
            "is_exact": self.is_exact,
            "reached": str(self.rto.reached) if self.rto else None,
        }


def judge_stated_start(
    runs: Sequence[EvidenceFacts], additions: Iterable[Mapping[str, Any]]
) -> StatedStart | None:
    """Return what follows from the starts that were stated for these runs; None if none was.

    Parameters:
        runs: the recovery first.
        additions: the rows of `read_additions`, or the `details` of a package.
    """
    run_ids = {facts.run for facts in runs}
    rows = [row for row in additions if row["run"] in run_ids]
    statements = [
        StartStatement(typed_ms(row["value"]), name_person(row), utc_ms(row["at"]))
        for row in rows
        if row["name"] == STATED_START
    ]
    joins = [row for row in rows if row["name"] == JOINED_EVENT]
    recovery = runs[0]
    attempts = [facts for facts in runs if joins and facts.incident and not facts.protection]
    first = min([recovery, *attempts], key=lambda facts: facts.recovery_times.start_ms)
    why = why_start_is_refused(first, statements[-1].start_ms) if statements else ""
    is_known = True
    if first is not recovery and (why or not statements):
        # Whoever has joined two events has stated that the earlier start is that of both.
        join, sealed = joins[-1], first.recovery_times
        statements.append(StartStatement(sealed.start_ms, join["by"], utc_ms(join["at"])))
        why, is_known = "", sealed.is_start_known
    if not statements:
        return None
    if why:
        return StatedStart(statements, None, why)

    start_ms = statements[-1].start_ms
    times = replace(incident_times(runs), start_ms=start_ms, is_start_known=is_known)
    times = with_unrestored_sources(times, runs)
    rto = replace(recovery.rto, from_ms=start_ms, actual_ms=times.service_back_after_ms, why="")
    has_unchecked_consumer = recovery.users and recovery.users.without_key
    if recovery.finished and lacks_start(recovery.rto) and not has_unchecked_consumer:
        rto = replace(rto, reached=Reached.MET)  # unless the longer time misses the target
    # The time can only grow, so a sealed miss stays a miss.
    rto = incident_rto(replace(recovery, rto=rto), times)
    backup_ms = recovery.rpo.from_ms if recovery.rpo.actual_ms is not None else None
    is_backup_newer = backup_ms is not None and backup_ms > start_ms
    return StatedStart(statements, rto, is_backup_newer=is_backup_newer, is_exact=is_known)


def lacks_start(rto: ObjectiveFacts) -> bool:
    """Whether a recovery time is within its objective, but may be too short."""
    return rto.reached is Reached.NOT_KNOWN and rto.why in UNKNOWN_START_REASONS


def why_start_is_refused(recovery: EvidenceFacts, start_ms: int) -> str:
    """Return why a start can't be stated for a sealed recovery; empty if it can."""
    incident = recovery.incident
    if incident is None:
        return "its runbook asks for no such time"
    if incident.is_known:
        return f"its start is sealed as {utc(incident.at_ms)}"
    signs_ms = (recovery.loss.began_by_ms, recovery.key_lost_ms, recovery.earlier_loss_ms)
    latest_ms = min([incident.at_ms, *filter(None, signs_ms)])
    if start_ms > latest_ms:
        return f"its evidence shows that it had begun by {utc(latest_ms)}"
    return ""
