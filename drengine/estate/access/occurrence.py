"""Decide whether the loss that a run is about to repair is still the approved one. Pure.

Taking access away again is how an attack is contained, so an approval covers one occurrence.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from drengine.estate.access.chain import Link
from drengine.estate.access.revocations import Revocation

_DATE_RESOLUTION_MS: Final = 1000

SEEN: Final = "seen"
"""The member of `gate.voided` with the dates that it was voided for. None counts a second time."""

INTACT_CAUSES: Final = "intact_causes"
"""The key of a note for the ids of the approved causes that the run has just found gone."""


@dataclass(frozen=True, slots=True)
class DueRepair:
    """A broken thing that a step is about to repair.

    Attributes:
        subject: its name in a sentence, which is also that of the run's notes about others' work.
        consumers: the ids of those whose `link` it breaks.
        changed_ms: when it was last changed or deleted, by its own dates; None if it has none.
        first_changed_ms: that date when the run first read it; None if that wasn't stored.
        is_own_change: a request of this run explains `changed_ms`.
        cause: the id of its `AccessCause`; empty if it has none.
    """

    subject: str
    link: Link
    consumers: tuple[str, ...] = ()
    changed_ms: int | None = None
    first_changed_ms: int | None = None
    is_own_change: bool = False
    cause: str = ""


@dataclass(frozen=True, slots=True)
class IntactLinks:
    """When a watcher or a check has last proved links intact.

    Attributes:
        by_link_ms: (consumer's id in lower case, link) -> that time.
        all_ms: when a check last found that every consumer had its key.
    """

    by_link_ms: Mapping[tuple[str, str], int] = field(default_factory=dict)
    all_ms: int = 0


@dataclass(frozen=True, slots=True)
class SinceApproval:
    """What is known about the time since a gate's oldest approval.

    Attributes:
        repaired_ms: a subject, or a cause's id -> when the run itself last saw it repaired.
        seen: the dates for which the gate has already asked again, and the ids of the
            revocations that it has shown.
        revocations: those that operators have accepted since the plan was made.
    """

    approved_ms: int
    repaired_ms: Mapping[str, int] = field(default_factory=dict)
    intact: IntactLinks = field(default_factory=IntactLinks)
    seen: Collection[str] = ()
    revocations: Sequence[Revocation] = ()


class NewOccurrence(NamedTuple):
    """Why a gate asks again. `seen` is the new reading, for `SinceApproval.seen`."""

    why: str
    may_be_new_outage: bool
    seen: list[str]


def find_new_occurrence(repairs: Sequence[DueRepair], since: SinceApproval) -> NewOccurrence | None:
    """Return why an approval no longer covers these repairs; None if it does."""
    seen = [_mark(repair, repair.changed_ms) for repair in repairs if repair.changed_ms]
    seen += [_mark(repair, _find_intact_ms(repair, since)) for repair in repairs]
    doubt = "so this may be an intended revocation"
    for repair in repairs:
        intact_ms = _find_intact_ms(repair, since)
        if intact_ms > since.approved_ms and _mark(repair, intact_ms) not in since.seen:
            why = f"{repair.subject} worked after the approval and was lost again, {doubt}"
            return NewOccurrence(why, True, seen)
        if _has_changed_again(repair, since):
            why = f"{repair.subject} was changed or deleted again, {doubt}"
            return NewOccurrence(why, True, seen)
    return None


def find_later_revocation(grantees: Collection[str], since: SinceApproval) -> NewOccurrence | None:
    """Return why consumers with these ids must not get access on an approval; None if they may."""
    consumers = {consumer.lower() for consumer in grantees}
    for access in (revocation.access for revocation in since.revocations):
        if access.consumer in consumers and access.id not in since.seen:
            why = f"an operator has accepted since that {access.name} lost its access on purpose"
            return NewOccurrence(why, False, [access.id])
    return None


def _mark(repair: DueRepair, at_ms: int | None) -> str:
    return f"{repair.subject} at {at_ms}"


def _find_intact_ms(repair: DueRepair, since: SinceApproval) -> int:
    """Return when the run, a watcher or a check last proved a link intact; 0 if none has."""
    links = ((consumer.lower(), repair.link) for consumer in repair.consumers)
    probed_ms = (since.intact.by_link_ms.get(link, 0) for link in links)
    seen_ms = (since.repaired_ms.get(name, 0) for name in (repair.subject, repair.cause))
    return max(*seen_ms, since.intact.all_ms, *probed_ms)


def _has_changed_again(repair: DueRepair, since: SinceApproval) -> bool:
    if repair.changed_ms is None or repair.is_own_change:
        return False
    if _mark(repair, repair.changed_ms) in since.seen:
        return False
    if repair.first_changed_ms is None:
        return repair.changed_ms > since.approved_ms
    # Two dates of Azure compare correctly even if this machine's clock is wrong.
    return abs(repair.changed_ms - repair.first_changed_ms) >= _DATE_RESOLUTION_MS
