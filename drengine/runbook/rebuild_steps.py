"""Name the five steps of a rebuild, for every screen, report and page of the manual.

Four are phases of `mhsm-full-recovery`. The pre-restore backup is a part of the phase `restore`,
because a company's added steps rely on that phase's extent.
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

_PRE_RESTORE_BACKUP: Final = "backup-target"


class RebuildStep(StrEnum):
    """A step of a rebuild, with its number. The first four are Microsoft's procedure."""

    CREATE = "1. Create the new HSM"
    SECURITY_DOMAIN = "2. Restore the security domain"
    BACKUP = "3. Take the pre-restore backup"
    RESTORE = "4. Restore the source's backup"
    SWITCH = "5. Switch the consumers"

    @property
    def label(self) -> str:
        """Its name without the number."""
        return self.value.partition(" ")[2]


class ShownPhase(NamedTuple):
    """A phase as people see it, with the ids of its steps."""

    id: str
    title: str
    steps: Sequence[str]


def split_phase(phase_id: str, title: str, steps: Sequence[str]) -> list[ShownPhase]:
    """Return a rebuild's phase `restore` as its steps 3 and 4, and any other phase unchanged."""
    if title != RebuildStep.RESTORE or _PRE_RESTORE_BACKUP not in steps:
        return [ShownPhase(phase_id, title, steps)]
    end = steps.index(_PRE_RESTORE_BACKUP) + 1
    return [
        ShownPhase(_PRE_RESTORE_BACKUP, RebuildStep.BACKUP.value, steps[:end]),
        ShownPhase(phase_id, title, steps[end:]),
    ]
