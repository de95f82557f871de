"""List the runs of incidents in a store, and decide which recovery superseded which.

This is the part of the index that needs no kit. `app.incident.index` adds the kit's runs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final

from drengine.app.status.planned import runbook_of
from drengine.engine.core.fold import fold
from drengine.errors import DrError
from drengine.evidence.facts import purpose
from drengine.evidence.facts.purpose import Purpose
from drengine.journal.chain import RunRow
from drengine.journal.store import JournalStore
from drengine.model.canonical import canonical
from drengine.model.findings import Findings, warn
from drengine.model.first_record import FirstRecord, as_first_record
from drengine.model.follow_up import follow_recoveries
from drengine.model.ids import RunId
from drengine.model.plan import Plan
from drengine.model.records import RecordType
from drengine.model.run import NEW_INVENTORY, RunState, RunStatus
from drengine.model.runbook import Runbook, RunClass

_GIVEN_UP: Final = "given-up"
_RECENT_MS: Final = 24 * 3_600_000
_WAYS: Final = (Purpose.UNDELETE, Purpose.TAKE_OVER, Purpose.CATCH_UP, Purpose.REBUILD)


class Kind(Enum):
    """What a run contributes to an incident."""

    CATCH_UP = auto()
    RECOVERY = auto()
    FAILBACK = auto()  # a planned recovery, without a loss
    LATE_SWITCH = auto()
    PROTECTION = auto()
    UNPROVED = auto()  # recovers an HSM without proving its keys, so nothing can follow it


@dataclass(frozen=True, slots=True)
class KnownRun:
    """A run of an incident. The names of HSMs are in lower case.

    Attributes:
        source: the HSM that served before; the same as `target` after an undelete.
        follows: the recovery that it protects.
        is_abandoned: it was cancelled or rolled back.
        is_given_up: it is open, but an operator has accepted it as abandoned.
        way: what it is for, such as a rebuild or a takeover.
        origin: the shipped runbook that its runbook replaces.
        is_here: this home has it. Only the index sets this.
        has_moved: another machine has continued it, so the journal here is out of date. Only
            `known_runs` sets this and the attributes that follow, for `recover`.
        late: for each lost HSM, the inputs that switch the instances found during the run.
        accepted: the ids of the items that a follow-up leaves out, unless that was rejected.
        unreadable_run: a newer run that can't be read, so that `is_protected` may be outdated.
    """

    run: RunId
    kind: Kind
    runbook: str
    source: str
    target: str
    created_ms: int
    follows: str = ""
    is_over: bool = False
    is_abandoned: bool = False
    is_cancelled: bool = False
    is_given_up: bool = False
    way: Purpose = Purpose.OTHER
    origin: str = ""
    run_class: str = RunClass.INCIDENT
    is_lab: bool = False
    inputs: Mapping[str, Any] = field(default_factory=dict)
    is_here: bool = True
    has_moved: bool = False
    is_protected: bool = False
    unreadable_run: str = ""
    is_unsigned: bool = False
    late: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    accepted: frozenset[str] = frozenset()

    @property
    def is_finished(self) -> bool:
        """Whether it has ended, and was neither cancelled nor rolled back."""
        return self.is_over and not self.is_abandoned

    @property
    def is_recovery(self) -> bool:
        """Whether it puts an HSM into service, after which the estate must be protected again."""
        return self.kind in (Kind.RECOVERY, Kind.FAILBACK) and self.run_class != RunClass.TABLETOP

    @property
    def can_supersede(self) -> bool:
        """Whether it is a recovery that has finished, or still may."""
        return self.is_recovery and not (self.is_abandoned or self.is_given_up)

    @property
    def replaces(self) -> str:
        """The HSM that no longer serves after it; empty if the name stays the same."""
        return self.source if self.source != self.target else ""

    @property
    def recovered_as(self) -> str:
        """The HSM that it has put into service, with or without a proof; else empty."""
        if not self.is_finished or self.way is Purpose.CATCH_UP:
            return ""
        return str(self.inputs.get("target_hsm") or self.inputs.get("standby_hsm") or "")

    def is_old(self, now_ms: int) -> bool:
        """Return whether it began so long ago that it may be about an earlier loss."""
        return now_ms - self.created_ms > _RECENT_MS


def list_runs(store: JournalStore, naming: str = "") -> list[KnownRun]:
    """Return the recoveries and the runs around them, of all classes, the oldest first.

    Parameters:
        naming: only the runs whose first record has this HSM or run are read.
    """
    return [known for known in _read_runs(store, naming) if known.kind is not Kind.UNPROVED]


def attempts_to_recover(store: JournalStore, hsm: str) -> list[KnownRun]:
    """Return the runs that recover a lost HSM, the newest first.

    A rebuild without a proof of keys counts, too: it has created an HSM all the same.
    """
    return [
        known
        for known in reversed(_read_runs(store, hsm))
        if known.way in _WAYS
        if str(known.inputs.get("source_hsm") or known.inputs.get("hsm")).lower() == hsm.lower()
    ]


def _read_runs(store: JournalStore, naming: str) -> list[KnownRun]:
    marks = (canonical(naming),) if naming else purpose.RECOVERY_MARKS
    marked = store.runs_beginning_with(*marks, with_routine=False)
    rows = {row.run: row for row in store.roots(routine=False)}
    runs = []
    for run in marked:
        # A damaged run must not hide the others. `drengine journal verify` names it.
        with suppress(DrError, LookupError):
            if known := _read_run(store, rows[run]):
                runs.append(known)
    return runs


def _read_run(store: JournalStore, row: RunRow) -> KnownRun | None:
    first = as_first_record(next(store.read(row.run)))
    if (kind := _kind_of(store, row.run, first)) is None:
        return None
    # A listing's status may be out of date, unless it says that the run has ended.
    status = RunStatus(row.status) if row.is_over else fold(store.read(row.run)).status
    inputs = first["inputs"]
    source, target = hsms_in(inputs)
    return KnownRun(
        run=row.run,
        kind=kind,
        runbook=first["runbook"]["name"],
        source=source,
        target=target,
        created_ms=row.created_at_ms,
        follows=inputs.get("recovery", "") if kind is Kind.PROTECTION else "",
        is_over=status.is_over,
        is_abandoned=status.is_over and status is not RunStatus.FINISHED,
        is_cancelled=status is RunStatus.CANCELLED,
        is_given_up=not status.is_over and _GIVEN_UP in store.documents(row.run),
        way=purpose.purpose_of(first),
        origin=purpose.origin_of(first),
        run_class=first["class"],
        is_lab=bool(first["cloud"]["lab"]),
        inputs=inputs,
    )


def note_given_up(store: JournalStore, accepted: Collection[str]) -> None:
    """Store which open runs are among the accepted findings, for commands that read no kit."""
    for row in store.roots(routine=False, only_open=True):
        if row.run in accepted and _GIVEN_UP not in store.documents(row.run):
            store.put_document(row.run, _GIVEN_UP, {})


def hsms_in(inputs: Mapping[str, Any]) -> tuple[str, str]:
    """Return the lost and the recovered HSM in the inputs of a run, in lower case."""
    target = str(inputs.get("target_hsm") or "").lower()
    return str(inputs.get("source_hsm") or target).lower(), target


def _kind_of(store: JournalStore, run: RunId, first: FirstRecord) -> Kind | None:
    inputs, actions = first["inputs"], purpose.actions_of(first)
    # Earlier releases have the actions only in the plan.
    if "actions" not in first and (runbook := runbook_of(store, fold(store.read(run)))):
        actions = [step.action for step in runbook.steps]
    if purpose.steps_that(first, purpose.PROVES_PROTECTION):
        return Kind.PROTECTION
    # A tabletop is continued like any other run, although nothing follows it.
    if purpose.needs_protection(actions, inputs, run_class=""):
        return Kind.RECOVERY if "incident_at" in inputs else Kind.FAILBACK
    if purpose.purpose_by(actions, inputs) is Purpose.CATCH_UP:
        return Kind.CATCH_UP
    if "incident_at" in inputs and inputs.get("only_instances"):
        return Kind.LATE_SWITCH
    return Kind.UNPROVED if purpose.purpose_of(first) in _WAYS else None


def recovery_of(store: JournalStore, state: RunState) -> RunId | None:
    """Return the finished recovery that a run is, or the one that it follows up; else None."""
    if state.run_class is RunClass.TABLETOP:
        return None
    kind = _kind_of(store, state.run, state.first_record)
    if kind is Kind.PROTECTION:
        return state.first_record["inputs"].get("recovery") or None
    is_recovery = kind in (Kind.RECOVERY, Kind.FAILBACK)
    return state.run if is_recovery and state.status is RunStatus.FINISHED else None


def follow_ups(store: JournalStore, recovery: RunId) -> list[RunState]:
    """Return the runs that follow a recovery up, the oldest first.

    Raises:
        JournalDamaged: one of them can't be read.
    """
    runs = (known for known in list_runs(store, recovery) if known.run_class != RunClass.TABLETOP)
    return [fold(store.read(known.run)) for known in runs if known.follows == recovery]


def incident_runs(store: JournalStore, recovery: RunId) -> list[RunId]:
    """Return a recovery and the runs that follow it; only its follow-ups if the store lacks it."""
    runs = [known for known in list_runs(store) if known.run_class != RunClass.TABLETOP]
    for known in runs:
        if known.run == recovery:
            return [member.run for member in runs_of_incident(runs, known)]
    return [known.run for known in runs if known.follows == recovery]


def runs_of_incident(runs: Sequence[KnownRun], recovery: KnownRun) -> list[KnownRun]:
    """Return a recovery, and then the runs that follow it."""
    members, is_newest = [recovery], True
    for later in runs[runs.index(recovery) + 1 :]:
        if later.can_supersede and supersedes(later, recovery):
            is_newest = False
        # A run for late instances doesn't name its recovery.
        is_late_switch = later.kind is Kind.LATE_SWITCH and later.target == recovery.target
        if is_late_switch and is_newest and _is_same_estate(later, recovery):
            members.append(later)
    members += [known for known in runs if known.follows == recovery.run]
    return [recovery, *sorted(members[1:], key=lambda known: known.created_ms)]


def supersedes(later: KnownRun, earlier: KnownRun) -> bool:
    """Return whether a later recovery is about the HSM that an earlier one put into service."""
    is_same_hsm = bool(earlier.target) and earlier.target in (later.source, later.target)
    return is_same_hsm and _is_same_estate(later, earlier)


def overtakes(recovered_hsm: str, open_hsms: Sequence[str]) -> bool:
    """Return whether a later, finished recovery of an HSM makes an open recovery needless.

    The index asks this about journals, and the daily check about the kit's signed outcomes.

    Parameters:
        open_hsms: the lost and the new HSM of the open recovery.
    """
    return recovered_hsm in open_hsms


def _is_same_estate(later: KnownRun, earlier: KnownRun) -> bool:
    # A drill leaves its source in production, and a lab's HSM only shares the name.
    counts = later.run_class in (RunClass.INCIDENT, earlier.run_class)
    return counts and later.is_lab == earlier.is_lab


def superseded_by(runs: Sequence[KnownRun], recovery: KnownRun) -> str:
    """Return the newest later recovery of the HSM that a recovery put into service; else empty.

    It need not have finished: that it began shows that the HSM was lost again. One that was
    cancelled, rolled back or given up doesn't count, or a false alarm would void the result.
    A recovery that is still open is also superseded once another has replaced its lost HSM.
    """
    for later in reversed(runs):
        if later.run == recovery.run:
            break
        if not later.can_supersede:
            continue
        can_overtake = later.is_over and not recovery.is_over and _is_same_estate(later, recovery)
        is_overtaken = can_overtake and overtakes(later.source, (recovery.source, recovery.target))
        if is_overtaken or supersedes(later, recovery):
            return later.run
    return ""


def earlier_recoveries(store: JournalStore, recovery: RunId) -> list[RunId]:
    """Return the recoveries that one supersedes, directly or through others, the oldest first."""
    chain: list[KnownRun] = []
    for known in reversed(list_runs(store)):
        is_superseded = known.is_recovery and any(supersedes(later, known) for later in chain)
        if known.run == recovery or is_superseded:
            chain.append(known)
    return [known.run for known in reversed(chain[1:])]


def finished_recoveries(store: JournalStore) -> list[KnownRun]:
    """Return the finished recoveries of the class incident, the oldest first.

    A drill doesn't count: its source may still be in production.
    """
    incidents = (known for known in list_runs(store) if known.run_class == RunClass.INCIDENT)
    return [
        known for known in incidents if known.is_recovery and known.is_finished and known.target
    ]


def finished_ms(store: JournalStore, run: RunId) -> int:
    """Return when a finished run ended."""
    return max(record.at_ms for record in store.read(run) if record.type is RecordType.RUN_FINISHED)


def closing_inventory(store: JournalStore, run: RunId) -> str:
    """Return the SHA-256 of the last inventory that a recovery took; empty if it took none."""
    state = fold(store.read(run))
    runs = store.runs(run) if "child_actions" in state.first_record else ()
    states = (*(fold(store.read(row.run)) for row in runs), state)
    outputs = [step.outputs for part in states for step in part.steps.values()]
    taken = [output for output in outputs if output.get(NEW_INVENTORY)]
    return str(taken[-1].get("sha256") or "") if taken else ""


def successor_of(recoveries: Iterable[KnownRun], hsm: str, *, is_lab: bool) -> str:
    """Return the HSM that serves instead of this one; empty if it serves itself, or does again."""
    since_it_served: list[KnownRun] = []
    for recovery in recoveries:
        if recovery.is_lab == is_lab:
            since_it_served = [] if recovery.target == hsm.lower() else [*since_it_served, recovery]
    followed = follow_recoveries(hsm, since_it_served)
    return str(followed[-1].inputs["target_hsm"]) if followed else ""


def replaced_warning(store: JournalStore, runbook: Runbook, plan: Plan) -> Findings:
    """Return the warning for a daily check that is planned for an HSM which no longer serves."""
    inputs, actions = plan.root.inputs, [step.action for step in runbook.steps]
    if purpose.purpose_by(actions, inputs) is not Purpose.CHECK:
        return ()
    name = str(inputs.get("source_hsm"))
    if not (successor := successor_of(finished_recoveries(store), name, is_lab=plan.cloud.lab)):
        return ()
    text = f"{successor} has replaced {name} in a recovery"
    return (warn("replaced", text, f"Plan the daily check with source_hsm={successor}."),)
