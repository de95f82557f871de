"""Determine how a run stopped or ended: its stop reason, verdict and exit code."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from drengine.app.status.notes import lost_listener_lines
from drengine.app.status.protection import Protection, Stage
from drengine.app.status.view import RunView
from drengine.engine.core.commands import StopReason
from drengine.errors import DrError
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId
from drengine.model.outcome import KeyCount, qualify_verdict
from drengine.model.run import RunStatus
from drengine.model.run import StepStatus as S
from drengine.text import one_line

if TYPE_CHECKING:
    from drengine.evidence.facts.missed_objectives import Missed
    from drengine.model.facts import EvidenceFacts


EXIT_OF: Final[Mapping[StopReason, int]] = {
    StopReason.DONE: 0,
    StopReason.WAITING: 5,
    StopReason.NEEDS: 5,
    StopReason.PAUSED: 5,
    StopReason.FAILED: 4,
    StopReason.CANCELLED: 4,
    StopReason.REFUSED: 8,
    StopReason.UNKNOWN: 12,
    StopReason.ROLLED_BACK: 11,
    StopReason.INTERRUPTED: 130,
}


OBJECTIVE_MISSED: Final = 10

_RTO_AFTERWARDS: Final = ("RTO not met yet:", "RTO not met by the recovery run:")
"""How the sealed verdict's reason begins, and how it reads once every consumer has its key."""


_STOP_REASONS: Final = {
    RunStatus.FINISHED: StopReason.DONE,
    RunStatus.CANCELLED: StopReason.CANCELLED,
    RunStatus.ROLLED_BACK: StopReason.ROLLED_BACK,
    RunStatus.PAUSED: StopReason.PAUSED,
    RunStatus.WAITING: StopReason.WAITING,
}


def stop_reason_of(view: RunView) -> StopReason | None:
    """Return why a run has stopped, according to its journal; None while it continues."""
    status = view.root.status
    if not status.is_over and view.owner is None and _has_unknown(view):
        return StopReason.UNKNOWN
    if view.is_unattended:
        return StopReason.INTERRUPTED
    if status is RunStatus.STOPPED:
        known = view.stopped_why in {str(reason) for reason in StopReason}
        return StopReason(view.stopped_why) if known else StopReason.FAILED
    return _STOP_REASONS.get(status)


def _has_unknown(view: RunView) -> bool:
    """Whether an outcome is unknown, in the run or in a child run that is not over."""
    return any(step.status is S.UNKNOWN for _, step in view.open_steps)


class Ended(NamedTuple):
    """The result of a run that has ended, according to its evidence.

    Attributes:
        verdict: empty if the run has none.
        recovery_ms: the recovery time; None if nothing was recovered.
        unknown: with a good verdict, which objectives could not be assessed, and why.
        outcome: for a recovery, the consumers without a key, the counts, the losses and the gaps.
        reservation: with a good verdict, that something is lost or still open; otherwise empty.
        results: of a recovery or its follow-up, when the estate was recovered and protected.
        protection: as in `Protection.word`, such as `not protected`; empty for other runs.
        as_of: when the estate was last found protected.
        is_followed_up: a later run has compared the estate, so that the outcome is out of date.
        recovered_ms: the recovery time; for a follow-up, that of its recovery.
        lasting: what is left of the outcome once a follow-up has compared the estate; else None.
        listeners: the lines that say which listeners are dead now.
        key_count: how many consumers have their key, by the newest run that counted them.
        is_rto_open: the measured time is within the objective, but a consumer lacks its key.
        run: its id, if the incident has a follow-up run; otherwise empty.
    """

    code: int
    verdict: str = ""
    missed: tuple[Missed, ...] = ()
    reasons: tuple[str, ...] = ()
    recovery_ms: int | None = None
    unknown: tuple[str, ...] = ()
    outcome: tuple[str, ...] = ()
    reservation: str = ""
    results: tuple[str, ...] = ()
    protection: str = ""
    is_followed_up: bool = False
    recovered_ms: int | None = None
    as_of: str = ""
    lasting: tuple[str, ...] | None = None
    listeners: tuple[str, ...] = ()
    key_count: KeyCount | None = None
    is_rto_open: bool = False
    run: str = ""

    @property
    def headline(self) -> str:
        """The verdict as screens and pages show it."""
        return qualify_verdict(self.verdict, self.key_count)

    @property
    def first_lines(self) -> tuple[str, ...]:
        """How every result begins. `results` has them, too: some screens show no `outcome`."""
        return (str(self.key_count), *self.listeners) if self.key_count else self.listeners

    @property
    def dated_protection(self) -> str:
        """The second result, with its time: nothing has checked the estate since."""
        return f"{self.protection} as of {self.as_of}" if self.as_of else self.protection

    @property
    def caveat(self) -> str:
        """What follows the verdict, such as `with losses; not protected`."""
        return "; ".join(filter(None, (self.reservation, self.dated_protection)))

    @property
    def is_open(self) -> bool:
        """Whether something is lost, left to do or unprotected."""
        return bool(self.reservation) or self.protection not in ("", Stage.PROTECTED)

    def with_key_count(self, count: KeyCount) -> Ended:
        """Return the result with a later run's count, and without a "yet" that it contradicts."""
        unknown = self.unknown
        if count.with_key == count.total:
            unknown = tuple(line.replace(*_RTO_AFTERWARDS) for line in unknown)
        return self._replace(key_count=count, unknown=unknown)

    def lines(self) -> list[str]:
        """Return the outcome, the reasons of the verdict, and what made it miss an objective."""
        missed = (line for each in self.missed for line in each.lines())
        # The runs of an incident have criteria with the same ids, and count other things.
        reasons = (f"In run {self.run}: {why}" if self.run else why for why in self.reasons)
        return self.with_results([*self.outcome, *reasons, *missed])

    def with_results(self, own: Sequence[str]) -> list[str]:
        """Return lines about the run itself together with the results, the newer news first."""
        first = self.first_lines
        then = [line for line in own if line not in first]
        now = [line for line in self.results if line not in first]
        if self.is_followed_up and then:
            return [*first, *now, "When this run ended:", *then]
        return [*first, *then, *now]

    def verdict_lines(self) -> list[str]:
        """Return the verdict with its reasons."""
        return [
            f"Verdict: {self.headline}",
            *(f"  {line}" for line in (*self.lines(), *self.unknown)),
        ]


def exit_of_evidence(store: JournalStore, view: RunView) -> Ended:
    """Return the exit code of a finished run, and the verdict of its evidence."""
    from drengine.evidence.facts.missed_objectives import missed_of  # noqa: PLC0415 - only at the end
    from drengine.evidence.report.outcome import key_count_of, lines_at_end, reservation  # noqa: PLC0415 - only at the end
    from drengine.model.verdict import Reached, Verdict  # noqa: PLC0415 - only at the end

    facts = read_facts(store, view.root.run, view.states)
    met = facts.verdict in {Verdict.RECOVERED, Verdict.FINISHED}
    is_late = facts.verdict in {Verdict.OBJECTIVE_MISSED, Verdict.FINISHED_LATE}
    code, verdict = 0 if met else OBJECTIVE_MISSED, str(facts.verdict)
    missed = missed_of(facts) if is_late else ()
    reasons = () if met or is_late else facts.verdict_reasons
    unknown = facts.verdict_reasons if met else ()
    ended = Ended(
        code,
        verdict,
        missed,
        reasons,
        facts.rto.actual_ms,
        unknown,
        reservation=reservation(facts),
        listeners=tuple(lost_listener_lines(view)),
        key_count=key_count_of(facts),
        is_rto_open=facts.rto.reached is Reached.NOT_YET,
    )
    details = map(one_line, lines_at_end(facts))  # names and gaps come from outside
    ended = ended._replace(outcome=(*ended.first_lines, *details))
    return (
        _with_protection(store, view, view.protection, facts, ended) if view.protection else ended
    )


def read_facts(store: JournalStore, root: RunId, runs: Iterable[RunId]) -> EvidenceFacts:
    """Return the facts of a run, computed from its own journal and those of its children."""
    from drengine.evidence.facts.collect import collect  # noqa: PLC0415 - only at the end

    journals = {str(run): store.read(run) for run in runs}
    return collect(store.get_document(root, "plan"), journals, load=store.get_object)


def _with_protection(
    store: JournalStore, view: RunView, now: Protection, facts: EvidenceFacts, ended: Ended
) -> Ended:
    """Add both results, and what has changed since the run ended."""
    from drengine.evidence.report.outcome import (  # noqa: PLC0415 - only at the end
        as_confirmation,
        incident_losses,
        lasting_lines,
        lines_at_end,
        loss_lines,
        recovered_sentence,
        reservation,
    )

    recovery: EvidenceFacts | None = facts
    if now.recovery != view.root_run:
        recovery = None
        with suppress(DrError, KeyError, TypeError, ValueError):  # it may be in another home
            runs = [row.run for row in store.runs(now.recovery)]
            recovery = read_facts(store, now.recovery, runs)
    results = [recovered_sentence(recovery)] if recovery else []
    is_out_of_date = now.run != view.root_run or bool(now.superseded_by or now.unreadable_run)
    if is_out_of_date:
        results += now.lines()
    elif now.unsigned:  # the run's own evidence doesn't know of this
        results += [f"Still missing: {now.unsigned.what}.", now.unsigned.command]
    elif now.first and (now.first[0] != now.run or now.began_with_signature):
        results += now.lines()[:1]  # the outcome has the other lines
    own_first_lines = ended.first_lines
    if now.found and now.found.key_count:
        ended = ended.with_key_count(now.found.key_count)
    is_compared = now.found is not None and now.found.at_ms is not None
    if any(missing.is_whole_comparison for missing in now.missing):
        is_compared = False  # without an inventory, only the recovery knows what was lost
    without_losses = replace(facts, losses=())
    if is_compared and now.recovery == view.root_run:  # its losses are part of the present state
        results += loss_lines(incident_losses([facts], now.found), facts)
        own = map(one_line, lines_at_end(without_losses))
        ended = ended._replace(outcome=(*own_first_lines, *own))
    whole = replace(facts, work_left=tuple(task.text for task in view.open_tasks), notes=())
    return ended._replace(
        reservation=reservation(
            whole, is_protected=now.first is not None and now.found is not None
        ),
        outcome=tuple(as_confirmation(line, facts, results) for line in ended.outcome),
        as_of=now.as_of,
        lasting=tuple(map(one_line, lasting_lines(without_losses))) if is_compared else None,
        results=(*ended.first_lines, *map(one_line, results)),
        protection=now.word,
        run=view.root_run if now.run else "",
        is_followed_up=is_out_of_date and bool(now.found or now.superseded_by),
        recovered_ms=recovery.rto.actual_ms if recovery else None,
    )


def protection_json(view: RunView, ended: Ended | None) -> dict[str, Any]:
    """Return the second result, the time of both, and the checklist, as JSON."""
    now = view.protection
    found = now.found if now else None
    return {
        "protection": now.to_json() if now else None,
        "protection_run": (now and now.run) or None,
        "accepted_missing": [
            {"id": it.id, "kind": it.kind, "what": it.what}
            for it in (found.accepted if found else ())
        ],
        "not_checked": list(found.not_checked) if found else [],
        "consumers": asdict(ended.key_count) if ended and ended.key_count else None,
        "lost_listeners": [listener.to_json() for listener in view.lost_listeners],
        "recovered_after_ms": ended.recovered_ms if ended else None,
        "protected_after_ms": now.first[1].after_ms if now and found and now.first else None,
        "checklist": [
            {
                "id": task.id,
                "task": task.text,
                "status": task.status,
                "closed_as": task.closed_as if task.is_done else None,
                "note": task.note,
            }
            for task in view.checklist
        ],
    }


def verdict_of(store: JournalStore, view: RunView) -> Ended | None:
    """Return the result of a run; None before it has ended, or if its evidence can't be read."""
    if view.root.status.is_over:
        with suppress(DrError, KeyError, TypeError, ValueError):
            return exit_of_evidence(store, view)
    return None
