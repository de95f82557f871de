"""Find out whether the estate is protected again after a recovery.

A recovery's evidence never changes. The present state is in the newest run of the home that
follows it up, until a later recovery of the same HSM supersedes them both.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final

from drengine.app.status.planned import runbook_of
from drengine.app.status.unsigned_journal import signature_ms, unsigned_starter
from drengine.engine.core.fold import fold
from drengine.errors import JournalDamaged
from drengine.evidence.facts.protection import RECOVERY, protection_in
from drengine.evidence.facts.purpose import (
    PROVES_PROTECTION,
    RECOVERY_MARKS,
    actions_of,
    needs_protection,
    steps_that,
)
from drengine.evidence.text import (
    BY_SIGNATURE,
    LACKS_SIGNATURE,
    NOT_COMPARED,
    minute,
    protected_as_of,
    protection_details,
    protection_sentence,
)
from drengine.journal.store import JournalStore
from drengine.model.canonical import canonical
from drengine.model.follow_up import protect_command, still_unwanted
from drengine.model.ids import RunId
from drengine.model.outcome import MissingFacts, ProtectionFacts
from drengine.model.run import RunState, RunStatus
from drengine.model.runbook import RunClass
from drengine.model.unverified import how_to_sign
from drengine.shell import command

_FOLLOW_UP: Final = "follow-up"
_UNSIGNED: Final = "unsigned-journal"
_ABANDONED: Final = (RunStatus.CANCELLED, RunStatus.ROLLED_BACK)


class Stage(StrEnum):
    """How far the protection after a recovery has come."""

    NOT_BEGUN = "not begun"
    UNDER_WAY = "under way"
    INCOMPLETE = "incomplete"
    PROTECTED = "protected"
    SUPERSEDED = "superseded"


@dataclass(frozen=True, slots=True)
class Protection:
    """The present state of the estate after a recovery.

    Attributes:
        command: what to run next; empty once the estate is protected.
        run: the follow-up run that the state is from; empty if there is none.
        found: that run's comparison; None unless it has finished.
        first: the first run, and its comparison, of the latest series that found nothing missing.
        superseded_by: the later recovery of the same HSM; empty if there is none.
        unsigned: the task of having an operator sign the journal of either run, while it is open.
        began_with_signature: `first` has the time of that signature, which came later.
    """

    recovery: RunId
    stage: Stage
    command: str = ""
    run: str = ""
    found: ProtectionFacts | None = None
    first: tuple[str, ProtectionFacts] | None = None
    superseded_by: str = ""
    unsigned: MissingFacts | None = None
    began_with_signature: bool = False

    @property
    def lacks_only_signature(self) -> bool:
        """Whether another follow-up run would find nothing to do."""
        return self.unsigned is not None and self.missing == (self.unsigned,)

    @property
    def is_protected(self) -> bool:
        """Whether the newest follow-up found nothing missing."""
        return self.stage is Stage.PROTECTED

    @property
    def missing(self) -> tuple[MissingFacts, ...]:
        """What is missing; before the comparison, that is the follow-up run itself."""
        if self.superseded_by:
            what = f"superseded by run {self.superseded_by}, a later recovery of the same HSM"
            return (MissingFacts(str(self.stage), what, self.command),)
        if self.found is not None:
            return self.found.missing
        if self.stage is Stage.UNDER_WAY:
            what = f"run {self.run}, which restores the protection, has not finished"
        elif self.run:
            what = f"run {self.run} ended without comparing the estate with its inventory"
        else:
            what = "the estate has not been compared with its inventory since the recovery"
        follow_up = MissingFacts(_FOLLOW_UP, what, self.command)
        return (self.unsigned, follow_up) if self.unsigned else (follow_up,)

    @property
    def word(self) -> str:
        """The state as it follows a run's verdict."""
        if self.superseded_by:
            return f"superseded by run {self.superseded_by}"
        return "protected" if self.is_protected else "not protected"

    @property
    def as_of(self) -> str:
        """When the estate was last found protected; empty if it isn't protected."""
        at_ms = self.found.at_ms if self.found and self.is_protected else None
        return "" if at_ms is None else minute(at_ms)

    def lines(self) -> list[str]:
        """Return the state, what is missing, and what was not checked."""
        lines = []
        if self.found is not None:
            run, found = self.first or (self.run, self.found)
            cause = f", {BY_SIGNATURE}" if self.began_with_signature else ""
            lines.append(f"{protection_sentence(found).removesuffix('.')}{cause} (run {run}).")
            if run != self.run:
                lines.append(f"{protected_as_of(self.found).removesuffix('.')} (run {self.run}).")
        if self.superseded_by:
            return [*lines, f"This result is out of date: it is {self.missing[0].what}."]
        urgent = [f"Most urgent: {self.unsigned.command}"] if self.unsigned else []
        if self.found is None:
            return [f"{NOT_COMPARED}: {self.missing[-1].what}.", *urgent]
        return [*lines, *protection_details(self.found), *urgent]

    def to_json(self) -> Any:
        """Return the string `protected`, or the list of what is missing."""
        rows = [
            {"kind": it.kind, "what": it.what, "command": it.command}
            | ({"id": it.id} if it.id else {})
            for it in self.missing
        ]
        return str(Stage.PROTECTED) if self.is_protected else rows


def recovery_of(store: JournalStore, state: RunState) -> RunId | None:
    """Return the finished recovery that a run is, or the one that it follows up; else None."""
    first_record, inputs = state.first_record, state.first_record["inputs"]
    if steps_that(first_record, PROVES_PROTECTION):
        is_real = state.run_class is not RunClass.TABLETOP and inputs.get(RECOVERY)
        return RunId(inputs[RECOVERY]) if is_real else None
    return state.run if state.status is RunStatus.FINISHED and _recovers(store, state) else None


def _recovers(store: JournalStore, state: RunState) -> bool:
    """Whether a run is a recovery, finished or not."""
    first_record = state.first_record
    actions = actions_of(first_record)
    # Earlier releases have the actions only in the plan.
    if "actions" not in first_record and (runbook := runbook_of(store, state)):
        actions = [step.action for step in runbook.steps]
    return needs_protection(actions, first_record["inputs"], state.run_class)


def follow_ups(store: JournalStore, recovery: RunId) -> list[RunState]:
    """Return the runs that follow a recovery up, the oldest first.

    Raises:
        JournalDamaged: one of them can't be read.
    """
    # The store searches the first records, so that no other journal is read.
    named = canonical({RECOVERY: recovery})[1:-1]
    states = (fold(store.read(run)) for run in store.runs_beginning_with(named, with_routine=False))
    return [
        state
        for state in states
        if state.first_record["inputs"].get(RECOVERY) == recovery
        and state.run_class is not RunClass.TABLETOP
        and steps_that(state.first_record, PROVES_PROTECTION)
    ]


def protection_of(store: JournalStore, recovery_run: RunId, run_class: str = "") -> Protection:
    """Return the present state after a recovery; a damaged follow-up counts as none.

    Parameters:
        run_class: the class for a new plan; by default that of the recovery.
    """
    try:
        later = follow_ups(store, recovery_run)
    except JournalDamaged:
        later = []
    if later:
        first_record: Mapping[str, Any] = later[-1].first_record
        now = replace(_according_to(store, later[-1]), first=_first_protected(store, later))
    else:
        first_record = next(store.read(recovery_run)).body
        again = protect_command(recovery_run, run_class or first_record["class"])
        now = Protection(recovery_run, Stage.NOT_BEGUN, again)
    now = _not_before_signature(store, now)
    if not (newer := _later_recovery(store, now, first_record)):
        return _with_unsigned_journal(store, now)
    see = command("drengine status {}", newer)
    return replace(now, stage=Stage.SUPERSEDED, command=see, superseded_by=newer)


def _not_before_signature(store: JournalStore, now: Protection) -> Protection:
    """Return the state with no time before the signature that the protection had to wait for."""
    if now.first is None or now.found is None:
        return now
    run, first = now.first
    signed_ms = max(signature_ms(store, now.recovery), signature_ms(store, RunId(run)))
    if signed_ms <= (first.at_ms or 0):
        return now
    newest = replace(now.found, at_ms=max(now.found.at_ms or 0, signed_ms))
    first = replace(first, at_ms=signed_ms)
    return replace(now, found=newest, first=(run, first), began_with_signature=True)


def waits_for_signature(store: JournalStore, run: RunId) -> bool:
    """Return whether a run has finished, and its result says how to get its journal signed."""
    if not store.exists(run):
        return False
    try:
        state = fold(store.read(run))
        recovery = recovery_of(store, state) if state.status is RunStatus.FINISHED else None
    except JournalDamaged:
        return False
    if recovery is None or not store.exists(recovery):
        return False
    return protection_of(store, recovery).unsigned is not None


def _with_unsigned_journal(store: JournalStore, now: Protection) -> Protection:
    """Return the state, which isn't protected while the daily check can't follow the recovery."""
    run, effect = now.recovery, "doesn't follow this recovery"
    starter = unsigned_starter(store, run)
    if starter is None and now.found is not None:
        run, effect = RunId(now.run), "doesn't know the result of this follow-up run"
        starter = unsigned_starter(store, run)
    if starter is None:
        return now
    what = f"{LACKS_SIGNATURE} of {run}; until then, the daily check {effect}"
    task = MissingFacts(_UNSIGNED, what, how_to_sign(run, starter.name))
    if now.found is None:
        return replace(now, unsigned=task)
    found = replace(now.found, is_protected=False, missing=(task, *now.found.missing))
    follow = task.command if now.is_protected else now.command
    return Protection(now.recovery, Stage.INCOMPLETE, follow, now.run, found, unsigned=task)


def _first_protected(
    store: JournalStore, runs: Sequence[RunState]
) -> tuple[str, ProtectionFacts] | None:
    """Return the first of the newest comparisons that all found nothing missing."""
    first = None
    for run in reversed(runs):
        found = protection_in(run, store.get_object)
        if found is None or found.at_ms is None:  # it compared nothing
            continue
        if not found.is_protected:
            break
        first = run.run, found
    return first


def _later_recovery(store: JournalStore, now: Protection, first_record: Mapping[str, Any]) -> str:
    """Return the newest later recovery of the HSM that a recovery put into service; else empty.

    It need not have finished: that it began shows that the HSM was lost again. One that was
    cancelled or rolled back doesn't count, or a false alarm would void the result permanently.

    Parameters:
        first_record: that of the recovery or of a follow-up, which name the same HSM.
    """
    if not (hsms := _hsms(first_record)[:1]):
        return ""
    naming_it = set(store.runs_beginning_with(canonical(hsms[0]), with_routine=False))
    for run in reversed(store.runs_beginning_with(*RECOVERY_MARKS, with_routine=False)):
        if run == now.recovery or (run == now.run and not store.exists(now.recovery)):
            break
        if run == now.run or run not in naming_it:
            continue
        with suppress(JournalDamaged):  # another run's damage must not hide this one
            other: Mapping[str, Any] = next(store.read(run)).body
            if hsms[0] not in _hsms(other):
                continue
            if not _can_supersede(other, first_record):
                continue
            state = fold(store.read(run))
            if _recovers(store, state) and state.status not in _ABANDONED:
                return run
    return ""


def earlier_recoveries(store: JournalStore, recovery: RunId) -> list[RunId]:
    """Return the recoveries that one supersedes, directly or through others, the oldest first."""
    candidates = list(store.runs_beginning_with(*RECOVERY_MARKS, with_routine=False))
    if recovery not in candidates:
        return []
    first_record: Mapping[str, Any] = next(store.read(recovery)).body
    hsms = set(_hsms(first_record))
    earlier = []
    for run in reversed(candidates[: candidates.index(recovery)]):
        with suppress(JournalDamaged):  # another run's damage must not hide this one
            other: Mapping[str, Any] = next(store.read(run)).body
            if hsms.isdisjoint(_hsms(other)[:1]) or not _can_supersede(first_record, other):
                continue
            if _recovers(store, fold(store.read(run))):
                earlier.append(run)
                hsms.update(_hsms(other))
    return earlier[::-1]


def _can_supersede(later: Mapping[str, Any], earlier: Mapping[str, Any]) -> bool:
    """Whether two runs, given by their first records, concern the same estate."""
    # A drill leaves its source in production, and a lab's HSM only shares the name.
    counts = later["class"] in (RunClass.INCIDENT, earlier["class"])
    return counts and later["cloud"]["lab"] == earlier["cloud"]["lab"]


def _hsms(first_record: Mapping[str, Any]) -> list[str]:
    """Return the names of a run's HSMs, first the one that serves after it."""
    names = (first_record["inputs"].get(name) for name in ("target_hsm", "source_hsm"))
    return [str(name).lower() for name in names if name]


def _according_to(store: JournalStore, follow_up: RunState) -> Protection:
    """Return the state according to one follow-up run."""
    run, recovery = follow_up.run, RunId(follow_up.first_record["inputs"].get(RECOVERY, ""))
    if not follow_up.status.is_over:
        return Protection(recovery, Stage.UNDER_WAY, command("drengine status {}", run), run)
    again = protect_command(recovery, follow_up.run_class, still_unwanted(follow_up))
    found = protection_in(follow_up, store.get_object)
    if found is None or found.at_ms is None:  # cancelled, or its proof was skipped
        return Protection(recovery, Stage.NOT_BEGUN, again, run)
    if found.is_protected:
        return Protection(recovery, Stage.PROTECTED, "", run, found)
    return Protection(recovery, Stage.INCOMPLETE, again, run, found)
