"""Describe what a recovery sees without having caused it: others' work, and the present.

The journal has the changes as notes, which every release can read.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from drengine.common.json_values import count, mapping, objects, text
from drengine.engine.state.records import ENGINE, Record, RecordType

OUTSIDE_WORK: Final = "outside_work"
"""The key of a note for a list of `OutsideWork`."""

CHANGED_STATUSES: Final = "changed_statuses"
"""The key of a note for database -> new status, on the note's `instance`."""

IS_SERVING: Final = "is_serving"
"""The key of a note for whether others have done all the work, and every database is online."""

FOUND_CAUSES: Final = "found_causes"
"""The output of a triage's first reading for its causes; absent if no consumer lacked its key."""


@dataclass(frozen=True, slots=True)
class OutsideWork:
    """Work of a step that took effect without a request of the run.

    Attributes:
        subject: the name of the HSM, consumer or group; for a repair, the cause.
        after_ms: when it was last seen undone; None if `by_ms` is only an upper bound.
        by_ms: when it was first seen done.
        caller: who did it by the activity log; empty if that doesn't show it.
        before_approval: whether the run's first approval came later; None if that is unknown.
        may_be_own: the run came from another machine, whose last requests may be unrecorded.
        requested_by: the earlier run that had left a request for it in flight; empty if none had.
    """

    action: str
    subject: str
    after_ms: int | None
    by_ms: int
    caller: str = ""
    before_approval: bool | None = None
    may_be_own: bool = False
    requested_by: str = ""


def observation_in(record: Record) -> Mapping[str, object]:
    """Return the body of a note about what the run has seen; empty for any other record."""
    if record.type is not RecordType.NOTE or record.actor != ENGINE:
        return {}
    return record.body if record.body.keys() & {OUTSIDE_WORK, CHANGED_STATUSES, IS_SERVING} else {}


def outside_work_in(record: Record) -> list[OutsideWork]:
    """Return the work of others that a record notes."""
    return [
        OutsideWork(
            text(work.get("action")),
            text(work.get("subject")),
            count(work.get("after_ms")) or None,
            count(work.get("by_ms")),
            text(work.get("caller")),
            may_be_own=bool(work.get("may_be_own")),
            requested_by=text(work.get("requested_by")),
        )
        for work in objects(observation_in(record).get(OUTSIDE_WORK))
    ]


def changed_statuses_in(record: Record) -> dict[tuple[str, str], str]:
    """Return (instance, database) -> status, for the changes that a record notes."""
    statuses = mapping(observation_in(record).get(CHANGED_STATUSES))
    return {(text(record.body.get("instance")), name): text(statuses[name]) for name in statuses}


class DatabasesRead(NamedTuple):
    """The status of each database of one instance or server, and when the read began."""

    statuses: Mapping[str, str]
    at_ms: int


@dataclass(slots=True)
class PresentState:
    """What a waiting run has last read. Other threads show it, so values are replaced whole.

    Attributes:
        hsm_state: completes a sentence that begins with the HSM's name; empty until it was read.
        consumer_count: how many instances and servers there are to read.
        databases: by the id of the instance or server.
        custodians: whose shares for the current ceremony have reached the kit.
        other_outages: a line for each outage that the run doesn't end. `recover` sets this.
    """

    is_waiting: bool = False
    hsm_state: str = ""
    hsm_read_ms: int = 0
    consumer_count: int = 0
    databases: Mapping[str, DatabasesRead] = field(default_factory=dict)
    custodians: tuple[str, ...] = ()
    shares_required: int = 0
    other_outages: tuple[str, ...] = ()
