"""Define the four stages of a lost region, what waits for it, and the way back. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

from drengine.common.json_values import mapping, text, texts
from drengine.common.text import format_names
from drengine.engine.state.run import RunState, StepStatus
from drengine.estate.azure_resources import FailoverGroup, HsmResource
from drengine.estate.recovery.purpose import PROVES_PROTECTION, steps_that

AWAITED_REGION: Final = "awaited_region"
"""The comparison's output that `AwaitedRegion` reads. Earlier releases lack it."""


class Stage(Enum):
    """The stages of a lost region, in their order."""

    FAIL_OVER = "fail over"
    PROTECT = "protect again"
    REGION_BACK = "the region is back"
    FAIL_BACK = "fail back"

    @property
    def position(self) -> str:
        """Its number and its name."""
        return f"{list(Stage).index(self) + 1} of {len(Stage)}, {self.value}"

    @property
    def heading(self) -> str:
        """The same, for a line without a label."""
        return f"Stage {self.position}"


@dataclass(frozen=True, slots=True)
class AwaitedRegion:
    """A region that was still down during a follow-up run, and the missing items that wait for it.

    These items have no manual task, because nobody can work on them.

    Attributes:
        region: empty if no region was found down.
        missing: the items as the comparison lists them under `missing`.
    """

    region: str = ""
    titles: Sequence[str] = ()
    kinds: Sequence[str] = ()
    missing: Sequence[str] = ()

    @classmethod
    def of_run(cls, follow_up: RunState) -> AwaitedRegion | None:
        """Return what a follow-up run's comparison has recorded; None if it has no such record."""
        for step_id in steps_that(follow_up.first_record, PROVES_PROTECTION):
            step = follow_up.steps[step_id]
            if step.status is StepStatus.SUCCEEDED and AWAITED_REGION in step.outputs:
                stored = mapping(step.outputs[AWAITED_REGION])
                lists = (texts(stored.get(name)) for name in ("titles", "kinds", "missing"))
                return cls(text(stored.get("region")), *lists)
        return None


@dataclass(frozen=True, slots=True)
class WayHome:
    """What can fail back to a region that has returned.

    Attributes:
        production: the name of the production HSM; empty if only a primary was lost.
        groups: the failover groups whose primary was there, as that region reports them.
        hsm: the original HSM, if another one has replaced it.
    """

    region: str
    production: str = ""
    groups: Sequence[FailoverGroup] = ()
    hsm: HsmResource | None = None

    def describe(self) -> Iterator[str]:
        """Yield the stage, and each change that failing back makes."""
        stage = Stage.FAIL_BACK.heading if self.production else "The old primary is back"
        yield f"{stage}. Wait until {self.region} has been stable for a day."
        if self.hsm:
            home = self.hsm.name
            yield (
                f"~ {home} gets the keys and roles of {self.production}, which replace its own."
                " This can't be undone. Nobody may create or rotate a key meanwhile."
            )
            yield f"~ All consumers switch to {home}. {self.production} is kept, and still billed."
        names = format_names([group.name for group in self.groups])
        if self.hsm:  # that runbook also moves the groups whose primary never was there
            names = f"each failover group of {self.production} that has its secondary there"
        if names:
            yield (
                f"~ Planned failover to {self.region}: {names}. Connections drop briefly, and no"
                " data is lost. It is never forced."
            )
        yield "Each change needs an approval. If you stay, this command offers it again."


NO_AWAITED_REGION: Final = AwaitedRegion()
