"""Read the corrective actions and lessons that are shown with a run.

They are not facts of the run, since people open and close them afterwards and no journal
contains them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from drengine.common.json_values import count, mapping, objects, text, texts
from drengine.common.text import one_line
from drengine.common.times import utc_text
from drengine.common.traits import Trait
from drengine.estate.recovery.rows import Health
from drengine.evidence.entries import CLOSED
from drengine.evidence.facts.accepted_risks import list_approved_warnings
from drengine.evidence.facts.deviations import (
    REGION_LOST,
    VIRTUAL,
    effect_of_lost_region,
    is_planned_skip,
)
from drengine.evidence.facts.types import DeviationFacts, EvidenceFacts


@dataclass(frozen=True, slots=True)
class CorrectiveAction:
    """One corrective action as it was when the evidence was written.

    Attributes:
        run: the run that revealed the problem; empty if none is named.
        last: the day on which the status last changed, who changed it, and their note.
        flaw: why a later change doesn't count; else empty.
    """

    id: str
    title: str
    owner: str
    due: str
    run: str
    lesson: str
    status: str
    last: str
    is_overdue: bool
    flaw: str = ""

    @property
    def is_done(self) -> bool:
        """Whether the action is closed."""
        return self.status == CLOSED


@dataclass(frozen=True, slots=True)
class NoActionStatement:
    """Someone's statement that a run needs no corrective action."""

    run: str
    by: str
    note: str
    at: str


@dataclass(frozen=True, slots=True)
class LastTest:
    """The newest drill of the same runbook that ended before a run began."""

    run: str
    is_lab: bool
    verdict: str
    ended_ms: int


@dataclass(frozen=True, slots=True)
class RecoveryAftermath:
    """The state of the estate after a recovery, when the evidence was written.

    Attributes:
        state: `protected` or `not protected`.
        lines: when the estate was recovered and protected, or what is missing.
        reservation: says that something is lost or left to do; empty if nothing is.
        closed: manual task -> why it is no longer open.
        listeners: the lines that say which listeners were still dead.
        key_count: the sentence on how many consumers had their key; empty if no run counted them.
        headline, health: those of the judgement; earlier releases stored none.
        role: the `ComparisonRole` of a follow-up run's comparison.
        is_superseded: a later recovery or another production HSM makes that comparison obsolete.
    """

    state: str
    lines: tuple[str, ...]
    reservation: str
    closed: Mapping[str, str]
    listeners: tuple[str, ...] = ()
    key_count: str = ""
    headline: str = ""
    health: Health = Health.UNKNOWN
    role: str = ""
    is_superseded: bool = False


@dataclass(frozen=True, slots=True)
class FollowUp:
    """The corrective actions of this and earlier runs, and the tests of this run's scenario.

    Attributes:
        of_run: the actions that this run revealed.
        review: the statement that this run needs no action; None if no one made it.
        last_test: None if the state directory has no earlier drill.
        next_test: the day on which the scenario is to be tested again; empty if none is planned.
        since: None unless the run is a recovery or its follow-up run.
        shortfalls: why the drill that played this run has failed, whatever the run's verdict is.
    """

    actions: tuple[CorrectiveAction, ...] = ()
    of_run: tuple[CorrectiveAction, ...] = ()
    review: NoActionStatement | None = None
    last_test: LastTest | None = None
    next_test: str = ""
    since: RecoveryAftermath | None = None
    shortfalls: tuple[str, ...] = ()

    @property
    def open(self) -> tuple[CorrectiveAction, ...]:
        """The actions that are not closed."""
        return tuple(action for action in self.actions if not action.is_done)

    # Compared with the day on which the run ended and not with today, so that the same bundle
    # always gives the same page.
    @property
    def overdue(self) -> tuple[CorrectiveAction, ...]:
        """The open actions that were due before the day on which the run ended."""
        return tuple(action for action in self.actions if action.is_overdue)

    @property
    def done(self) -> tuple[CorrectiveAction, ...]:
        """The actions that are closed."""
        return tuple(action for action in self.actions if action.is_done)

    @property
    def lessons(self) -> tuple[CorrectiveAction, ...]:
        """The actions that record a lesson learned."""
        return tuple(action for action in self.actions if action.lesson)


def follow_up_of(doc: Mapping[str, Any] | None, facts: EvidenceFacts) -> FollowUp:
    """Parse a run's `actions.json` into corrective actions, reviews and test dates.

    A missing document, or a field of the wrong type, is read as empty. Whether an action is
    overdue, and when the next test is due, is counted from the run's last record, not from today.
    """
    if doc is None:
        return FollowUp()
    last_day = utc_text(facts.last.at_ms)[:10]
    actions = tuple(_read_action(row, last_day) for row in objects(doc.get("actions")))
    actions_of_run = tuple(action for action in actions if action.run == facts.run)
    reviews = [_read_review(row) for row in objects(doc.get("reviews"))]
    newest_review = next((review for review in reversed(reviews) if review.run == facts.run), None)

    tests = mapping(doc.get("tests"))
    last_test = mapping(tests.get("last"))
    every_ms = count(tests.get("every_ms"))
    next_test = utc_text(facts.last.at_ms + every_ms)[:10] if every_ms else ""
    protection = mapping(tests.get("protection"))
    return FollowUp(
        actions=actions,
        of_run=actions_of_run,
        review=newest_review,
        last_test=_read_last_test(last_test) if last_test else None,
        next_test=next_test,
        since=_read_aftermath(protection) if protection else None,
        shortfalls=read_shortfalls(doc),
    )


def read_shortfalls(doc: Mapping[str, Any] | None) -> tuple[str, ...]:
    """Return why a run's drill has failed, by the run's `actions.json`; empty if it hasn't."""
    return texts(mapping(mapping(doc).get("tests")).get("shortfalls"))


def describe_shortfalls(shortfalls: Sequence[str]) -> str:
    """Return the sentence that says why a drill has failed; empty if it has no shortfalls."""
    return f"The drill failed: {one_line('; '.join(shortfalls))}." if shortfalls else ""


def _read_aftermath(doc: Mapping[str, Any]) -> RecoveryAftermath:
    """Parse the state of the estate after a recovery: `tests.protection` of `actions.json`."""
    closed = {text(row.get("task")): text(row.get("why")) for row in objects(doc.get("closed"))}
    judgement = mapping(doc.get("judgement"))
    return RecoveryAftermath(
        state=text(doc.get("state")),
        lines=texts(doc.get("lines")),
        reservation=text(doc.get("reservation")),
        closed=closed,
        listeners=texts(doc.get("listeners")),
        key_count=text(doc.get("key_count")),
        headline=text(judgement.get("headline")),
        health=Health.__members__.get(text(judgement.get("health")).upper(), Health.UNKNOWN),
        role=text(doc.get("role")),
        is_superseded=doc.get("is_superseded") is True,
    )


def _read_action(row: Mapping[str, Any], last_day: str) -> CorrectiveAction:
    """Parse one corrective action. It is overdue if it is open and was due before `last_day`.

    Parameters:
        last_day: the date of the run's last record, as `YYYY-MM-DD`.
    """
    history = objects(row.get("history"))
    counted = [change for change in history if "flaw" not in change]
    last_change = counted[-1] if counted else {}
    person = name_person(last_change)
    day, note = text(last_change.get("at"))[:10], text(last_change.get("note"))
    last = (f"{day}, {person}{':' if note else ''}" if person else day, note)
    status, due = text(row.get("status")), text(row.get("due"))
    return CorrectiveAction(
        id=text(row.get("name")) or text(row.get("id")),
        title=text(row.get("title")),
        owner=text(row.get("owner")),
        due=due,
        run=text(row.get("run")),
        lesson=text(row.get("lesson")),
        status=status,
        last=" ".join(filter(None, last)),
        is_overdue=bool(due) and status != CLOSED and due < last_day,
        flaw=text(history[-1].get("flaw")) if history else "",
    )


def name_person(change: Mapping[str, Any]) -> str:
    """Return who made a change or an addition, and who signed it if that is someone else."""
    by, signer = text(change.get("by")), text(change.get("signed_by"))
    return f"{by} (signed by {signer})" if by and signer not in ("", by) else by


def _read_last_test(row: Mapping[str, Any]) -> LastTest:
    return LastTest(
        text(row.get("run")),
        row.get("lab") is True,
        text(row.get("verdict")),
        count(row.get("ended_ms")),
    )


def _read_review(row: Mapping[str, Any]) -> NoActionStatement:
    """Parse someone's statement that a run needs no corrective action."""
    run, note, at = (text(row.get(name)) for name in ("run", "note", "at"))
    return NoActionStatement(run, name_person(row), note, at)


def group_deviations(facts: EvidenceFacts) -> list[list[DeviationFacts]]:
    """Return the deviations that people are shown, each as the list of its repeats.

    A step that its own condition skipped doesn't count, nor does a jump of a lab's virtual time,
    a warning of an approved request, or the outage that the run responds to.
    """
    risks = list_approved_warnings(facts)
    groups: dict[tuple[str, str], list[DeviationFacts]] = {}
    for deviation in facts.deviations:
        if deviation.kind == VIRTUAL or deviation.is_routine or is_planned_skip(deviation):
            continue
        if deviation.kind == "process ended" and deviation.run != facts.run:
            continue  # one process drives a run and its children
        if _only_sums_up(deviation, facts) or any(risk.covers(deviation) for risk in risks):
            continue
        if _is_the_outage(deviation, facts):
            continue
        if effect_of_lost_region(deviation, facts):
            groups.setdefault((REGION_LOST, ""), []).append(replace(deviation, kind=REGION_LOST))
            continue
        # All warnings that count inaccessible databases are combined, whatever their number.
        subject = (
            "inaccessible" if Trait.COUNTS_INACCESSIBLE in deviation.traits else deviation.text
        )
        groups.setdefault((deviation.kind, subject), []).append(deviation)
    return list(groups.values())


def _is_the_outage(warning: DeviationFacts, facts: EvidenceFacts) -> bool:
    """Whether a warning only counts an incident's databases. A missed auto-heal window is more."""
    is_count = Trait.COUNTS_INACCESSIBLE in warning.traits
    if facts.incident is None or not is_count or Trait.PAST_AUTO_HEAL in warning.traits:
        return False
    # A planned switch has an unnamed incident too, and an outage that it causes is a deviation.
    at_start = facts.gates[0].findings if facts.gates else ()
    return facts.incident.is_named or any(
        Trait.COUNTS_INACCESSIBLE in finding.traits for finding in at_start
    )


def _only_sums_up(note: DeviationFacts, facts: EvidenceFacts) -> bool:
    """Whether a note sums up a transcript that is clean, or of which a gate has warned later."""
    if note.summed_up <= 1:  # the first finding only says that the transcript verifies
        return note.summed_up == 1
    later = (other for other in facts.deviations if other.run == note.run and other.seq > note.seq)
    return any(other.finding_rule == "CEREMONY" for other in later)


def count_real_deviations(facts: EvidenceFacts) -> int:
    """Count the deviations that may need a corrective action, as the reports list them."""
    return len(group_deviations(facts))
