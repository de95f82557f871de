"""Derive from past runs when a stored backup was last restored, and which ones have failed."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from drengine.common.text import one_line
from drengine.common.times import utc_seconds
from drengine.estate.check_findings import Acceptable
from drengine.estate.recovery.backup_restore import BackupRestore, RestoreOutcome
from drengine.runbook.types.findings import Findings, warn

FAILED_RESTORE: Final = "failed-restore"
"""The rule of the check's finding, and of the warning at a gate."""

REHEARSE: Final = "drengine run mhsm-rehearsal"
_AT_GATE: Final = (
    "To restore another backup, cancel this run, and start again with --input backup=FOLDER"
)


@dataclass(frozen=True, slots=True)
class RunRestore:
    """What one run shows about the stored backups.

    Attributes:
        hsms: the run's HSMs, in lower case.
        backup: None if the run has restored a backup that it took itself.
        is_recovery: the run is an incident, and no rehearsal.
        is_insufficient: the run doesn't count as the rehearsal that is due, whatever its verdict.
    """

    run: str
    hsms: tuple[str, ...]
    backup: BackupRestore | None
    is_recovery: bool = False
    is_insufficient: bool = False

    @property
    def kind(self) -> str:
        """The word for the run, on screens and in JSON."""
        return "recovery" if self.is_recovery else "rehearsal"


@dataclass(frozen=True, slots=True)
class RestoreHistory:
    """The latest record of each run that has restored a backup, or has tried."""

    runs: Sequence[RunRestore] = ()

    def of_hsm(self, hsm: str) -> RestoreHistory:
        """Return only the runs that concern an HSM, whose name is in lower case."""
        return RestoreHistory([restore for restore in self.runs if hsm in restore.hsms])

    def with_others(self, others: RestoreHistory) -> RestoreHistory:
        """Return the history with those of the other runs that it lacks."""
        known = {restore.run for restore in self.runs}
        added = (restore for restore in others.runs if restore.run not in known)
        return RestoreHistory([*self.runs, *added])

    def counts_as_rehearsal(self, run: str) -> bool:
        """Whether a successful run postpones the next rehearsal. One without a record does."""
        return not any(restore.is_insufficient for restore in self.runs if restore.run == run)

    def _attempts(self) -> list[tuple[RunRestore, BackupRestore]]:
        """Return each run that has tried a stored backup, with that backup; the newest first."""
        attempts = [(restore, restore.backup) for restore in self.runs if restore.backup]
        return sorted(attempts, key=lambda attempt: attempt[1].at_ms, reverse=True)

    def _list_proofs(self) -> Iterator[tuple[RunRestore, BackupRestore]]:
        for restore, backup in self._attempts():
            if backup.outcome is RestoreOutcome.PROVED:
                yield restore, backup

    def _list_proofs_after(self, failure: BackupRestore) -> Iterator[BackupRestore]:
        return (backup for _, backup in self._list_proofs() if backup.at_ms > failure.at_ms)

    def _failures(self) -> list[tuple[RunRestore, BackupRestore]]:
        """Return the last failure of each folder."""
        failures = {
            backup.folder.lower(): (restore, backup)
            for restore, backup in reversed(self._attempts())
            if backup.cause
        }
        return list(failures.values())

    @property
    def last_day(self) -> str:
        """The day on which a stored backup was last restored and proved, or that none is known."""
        days = (utc_seconds(backup.at_ms)[:10] for _, backup in self._list_proofs())
        return next(days, "none recorded")

    def describe_last(self) -> str:
        """Return a sentence about the last stored backup that was restored and proved."""
        for restore, backup in self._list_proofs():
            return (
                f"A stored backup was last restored on {self.last_day}: {backup.folder}, by the"
                f" {restore.kind} {restore.run}."
            )
        return "No restore of a stored backup is recorded."

    def last_json(self) -> dict[str, Any] | None:
        """Return the last stored backup that was restored and proved; None if none is recorded."""
        for restore, backup in self._list_proofs():
            return {
                "folder": backup.folder,
                "taken_ms": backup.taken_ms,
                "restored_ms": backup.at_ms,
                "run": restore.run,
                "kind": restore.kind,
            }
        return None

    def list_findings(self) -> Iterator[Acceptable]:
        """Yield a finding for each failed folder, until one that is at least as new has worked.

        An older backup that works doesn't show that the later ones do.
        """
        for restore, failure in self._failures():
            taken_ms = failure.taken_ms or 0
            if any((later.taken_ms or 0) >= taken_ms for later in self._list_proofs_after(failure)):
                continue
            yield Acceptable(
                FAILED_RESTORE,
                _describe_failure(restore, failure),
                f"Later backups may have the same fault. Test the newest one: {REHEARSE}",
                since_ms=failure.at_ms,
                id=failure.folder.lower(),
                key=f"{FAILED_RESTORE} {restore.run}",
                until="another restore of it fails",
            )

    def warn_of(self, folder: str, advice: str = _AT_GATE) -> Findings:
        """Return a warning if a folder's restore has failed, and hasn't worked since.

        It never blocks: the cause may be gone, and there may be no other backup.
        """
        for restore, failure in self._failures():
            worked = {later.folder.lower() for later in self._list_proofs_after(failure)}
            if failure.folder.lower() == folder.lower() and folder.lower() not in worked:
                text = _describe_failure(restore, failure)
                return (warn(FAILED_RESTORE, text, f"It may fail again. {advice}"),)
        return ()


def _describe_failure(restore: RunRestore, failure: BackupRestore) -> str:
    when = f"on {utc_seconds(failure.at_ms)[:10]}, in the {restore.kind} {restore.run}"
    cause = one_line(failure.cause)
    if failure.outcome is RestoreOutcome.REJECTED:
        return f"Azure rejected the backup {failure.folder} {when}: {cause}"
    return f"the keys of the backup {failure.folder} failed their proof {when}: {cause}"
