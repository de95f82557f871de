"""Hold the report of a period. The screen, the page, JSON, CSV and the package only show it."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

import msgspec

from drengine.common.ids import RunId
from drengine.evidence.controls.coverage import Covered
from drengine.evidence.period.checks import CheckSummary
from drengine.evidence.period.events import EventRow
from drengine.evidence.period.period import Period

_EVENT_LISTS: Final = ("events", "continued", "drills")


@dataclass(frozen=True, slots=True)
class LastRestore:
    """The last proved restore of a stored backup, up to the end of the period."""

    event: RunId
    at_ms: int
    folder: str
    is_recovery: bool
    is_lab: bool


@dataclass(frozen=True, slots=True)
class ActionRow:
    """A corrective action that was open during the period, or that one of its events has led to.

    Attributes:
        opened_by, closed_by: empty if no person was recorded.
        closed_ms: None if it is open now. It can be after the period.
        was_open, was_overdue: at the end of the period, or now if that hasn't ended.
        flaw: why a change of this open action doesn't count, such as a leaver's closure; or empty.
    """

    id: str
    title: str
    owner: str
    due: str
    run: str
    opened_ms: int
    opened_by: str
    closed_ms: int | None
    closed_by: str
    closing_note: str
    was_open: bool
    was_overdue: bool
    flaw: str = ""


@dataclass(frozen=True, slots=True)
class UnreadRecord:
    """A record that is damaged, unsigned or missing, so that the report may lack what it says."""

    name: str
    why: str


@dataclass(frozen=True, slots=True)
class Sources:
    """What the report was computed from.

    Attributes:
        kit_version: the number of the kit's version; None if only a state directory was read.
        kit_problem: why this machine's copy was read in place of the kit; else empty.
    """

    kit_version: int | None
    kit_problem: str
    runs: int
    checks: int
    unread: Sequence[UnreadRecord]


@dataclass(frozen=True, slots=True)
class PeriodReport:
    """What was tested and what happened in a period.

    Attributes:
        estate: the production HSM's name; empty if none is known.
        events: those that began in the period, the oldest first, in Azure and in labs.
        continued: earlier events that went on in the period. Their own period counts them.
        drills: this machine's drills, which are neither in the kit nor in a package's evidence.
        open_tasks: how many manual tasks of the period's events are open now.
        controls: of the chosen frameworks, by the period's events.
        outside_kit: the period's runs on this machine that were planned with another kit or none.
            They aren't counted, and like `drills` they differ between machines.
    """

    period: Period
    written_ms: int
    estate: str
    events: Sequence[EventRow]
    continued: Sequence[EventRow]
    drills: Sequence[EventRow]
    last_restore: LastRestore | None
    checks: CheckSummary
    actions: Sequence[ActionRow]
    open_tasks: int
    controls: Sequence[Covered]
    sources: Sources
    outside_kit: Sequence[RunId] = ()

    @property
    def is_so_far(self) -> bool:
        """Whether the period hadn't ended when the report was written."""
        return self.written_ms < self.period.end_ms

    def to_json(self) -> dict[str, Any]:
        """Return every field under its own name, and `is_so_far`."""
        rows = {name: [row.to_json() for row in getattr(self, name)] for name in _EVENT_LISTS}
        document: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(asdict(self) | rows))
        return {**document, "is_so_far": self.is_so_far}

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> PeriodReport:
        """Read the result of `to_json`; raise `LookupError`, `TypeError` or `ValueError`."""
        rows = {name: [*map(EventRow.from_json, document[name])] for name in _EVENT_LISTS}
        return msgspec.convert({**document, **rows}, cls)
