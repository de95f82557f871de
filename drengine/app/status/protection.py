"""Find out whether the estate is protected again after a recovery.

A recovery's evidence never changes. The present state is in the newest run of the home that
follows it up, until a later recovery of the same HSM supersedes them both.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final

from drengine.app.status.recoveries import follow_ups, list_runs, recovery_of, superseded_by
from drengine.app.status.unsigned_journal import is_not_followed, signature_ms, unsigned_starter
from drengine.engine.core.fold import fold
from drengine.errors import JournalDamaged
from drengine.evidence.facts.protection import RECOVERY, protection_in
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
from drengine.model.first_record import as_first_record
from drengine.model.follow_up import protect_command, still_unwanted
from drengine.model.ids import RunId
from drengine.model.outcome import MissingFacts, ProtectionFacts
from drengine.model.run import RunState, RunStatus
from drengine.model.unverified import how_to_sign
from drengine.shell import command

_FOLLOW_UP: Final = "follow-up"
_UNSIGNED: Final = "unsigned-journal"
_NOT_FOLLOWED: Final = "not-followed"


class Stage(StrEnum):
    """How far the protection after a recovery has come."""

    NOT_BEGUN = "not begun"
    UNDER_WAY = "under way"
    INCOMPLETE = "incomplete"
    PROTECTED = "protected"
    SUPERSEDED = "superseded"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Protection:
    """The present state of the estate after a recovery.

    Attributes:
        command: what to run next; empty once the estate is protected.
        run: the follow-up run that the state is from; empty if there is none.
        found: that run's comparison; None unless it has finished.
        first: the first run, and its comparison, of the latest series that found nothing missing.
        superseded_by: the later recovery of the same HSM; empty if there is none.
        unsigned: the task of having an operator sign the journal of either run, or of having an
            owner name the new HSM in the kit, while it is open.
        began_with_signature: `first` has the time of that signature, which came later.
        unreadable_run: a newer run that can't be read, and may have changed the state.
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
    unreadable_run: str = ""

    def outdated_by(self, unreadable_run: str, run_class: str) -> Protection:
        """Return the state as unknown because of a newer run. Another follow-up finds it out."""
        if not unreadable_run or self.superseded_by:
            return self
        again = self.command or protect_command(self.recovery, run_class)
        return replace(self, stage=Stage.UNKNOWN, command=again, unreadable_run=unreadable_run)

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
        if self.unreadable_run:
            what = f"the result of the newer run {self.unreadable_run}, which can't be read"
            last_known = self.found.missing if self.found else ()
            return (MissingFacts(str(self.stage), what, self.command), *last_known)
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
        if self.unreadable_run:
            return "protection unknown"
        return "protected" if self.is_protected else "not protected"

    @property
    def as_of(self) -> str:
        """When the estate was last found protected; empty if it isn't protected."""
        at_ms = self.found.at_ms if self.found and self.is_protected else None
        return "" if at_ms is None else minute(at_ms)

    def lines(self) -> list[str]:
        """Return the state, what is missing, and what was not checked."""
        if self.unreadable_run:
            return [f"The protection is unknown without {self.missing[0].what}."]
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


def protection_of(
    store: JournalStore, recovery_run: RunId, run_class: str = "", *, with_daily_check: bool = True
) -> Protection:
    """Return the present state after a recovery; a damaged follow-up counts as none.

    Parameters:
        run_class: the class for a new plan; by default that of the recovery.
        with_daily_check: it counts whether the kit has refused the recovery's new HSM.
    """
    try:
        later = follow_ups(store, recovery_run)
    except JournalDamaged:
        later = []
    if later:
        now = replace(_according_to(store, later[-1]), first=_first_protected(store, later))
    else:
        first_record = as_first_record(next(store.read(recovery_run)))
        again = protect_command(recovery_run, run_class or first_record["class"])
        now = Protection(recovery_run, Stage.NOT_BEGUN, again)
    now = _not_before_signature(store, now)
    if not (newer := _later_recovery(store, now)):
        now = _with_unsigned_journal(store, now)
        return _with_daily_check(store, now) if with_daily_check else now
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
    task = protection_of(store, recovery).unsigned
    return task is not None and task.kind == _UNSIGNED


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
    return _waiting_for_kit(now, MissingFacts(_UNSIGNED, what, how_to_sign(run, starter.name)))


def not_followed(hsm: str) -> MissingFacts:
    """Return what is missing while the daily check watches another HSM than the recovered one."""
    what = f"the daily check doesn't follow this recovery to {hsm}"
    remedy = f"An owner sets 'hsm' in drengine.yaml to the resource id of {hsm}, and runs:"
    return MissingFacts(_NOT_FOLLOWED, what, f"{remedy} drengine init")


def _with_daily_check(store: JournalStore, now: Protection) -> Protection:
    """Return the state, which isn't protected while the kit refuses the recovery's new HSM."""
    if now.unsigned or not is_not_followed(store, now.recovery):
        return now
    inputs = as_first_record(next(store.read(now.recovery)))["inputs"]
    return _waiting_for_kit(now, not_followed(inputs["target_hsm"]))


def _waiting_for_kit(now: Protection, task: MissingFacts) -> Protection:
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


def _later_recovery(store: JournalStore, now: Protection) -> str:
    """Return the run that supersedes the recovery or, if the store lacks that, its follow-up."""
    for own in list_runs(store, now.recovery):
        if own.target and own.run in (now.recovery, now.run):
            return superseded_by(list_runs(store, own.target), own)
    return ""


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
