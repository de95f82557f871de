"""Say where an incident stands, from its runs and the present. Pure.

An incident outlives its runs: a cancel ends a run, and only a later run's proof ends the incident.
`recover`, the daily check, `status`, the record and `verify` all ask `find_status`. Each gives it
what it knows, so `verify` leaves out what only the kit or Azure can show.
"""

from dataclasses import dataclass
from enum import Enum, StrEnum, auto


class IncidentState(StrEnum):
    """How far the recovery from an incident has come."""

    RECOVERING = "recovering"
    CANCELLED = "cancelled"
    NOT_RECOVERED = "not recovered"
    RECOVERED = "recovered"
    PROTECTED = "protected"
    SUPERSEDED = "superseded"
    UNKNOWN = "unknown"


class RecoveryEnd(Enum):
    """What became of an incident's newest recovery."""

    OPEN = auto()
    CANCELLED = auto()
    FAILED = auto()  # it has finished with the verdict "not recovered"
    SUCCEEDED = auto()


class Need(Enum):
    """What an incident needs next."""

    NOTHING = auto()
    RESUME = auto()
    RECOVERY = auto()  # a recovery option, because something is down or may be
    PROOF = auto()  # a run that only reads, because the outage has ended without a run
    FOLLOW_UP = auto()


@dataclass(frozen=True, slots=True)
class IncidentRuns:
    """What the runs of an incident show.

    Attributes:
        has_switched: the cancelled recovery has left consumers on an HSM beside the production HSM.
        is_service_unconfirmed: a company's own check of the service has failed, or was skipped.
        has_keys_and_data: the newest follow-up run has found every consumer's key and database.
        is_protected: that run has found nothing missing.
        is_superseded: a later recovery or a change of the production HSM has replaced the result.
        has_unread_run: a newer run can't be read.
    """

    end: RecoveryEnd
    has_switched: bool = False
    is_service_unconfirmed: bool = False
    has_keys_and_data: bool = False
    is_protected: bool = False
    is_superseded: bool = False
    has_unread_run: bool = False


@dataclass(frozen=True, slots=True)
class IncidentStatus:
    """Where an incident stands.

    Attributes:
        is_repaired: the recovery didn't succeed, but a follow-up run has found keys and data.
    """

    state: IncidentState
    need: Need
    is_repaired: bool = False

    @property
    def is_open(self) -> bool:
        """Whether the incident needs another run, or the end of one."""
        return self.need is not Need.NOTHING


def find_status(runs: IncidentRuns, *, has_outage: bool | None = None) -> IncidentStatus:
    """Return where an incident stands.

    The present changes only what is needed next. The state rests on what runs have proved.

    Parameters:
        has_outage: whether a consumer lacks its key now; None if Azure wasn't read.
    """
    has_failed = runs.end in (RecoveryEnd.CANCELLED, RecoveryEnd.FAILED)
    is_confirmed = runs.is_protected or runs.has_keys_and_data
    is_repaired = has_failed and is_confirmed and not runs.is_service_unconfirmed
    state = _find_state(runs, is_repaired=is_repaired)
    return IncidentStatus(state, _find_need(runs, state, has_outage=has_outage), is_repaired)


def _find_state(runs: IncidentRuns, *, is_repaired: bool) -> IncidentState:
    if runs.end is RecoveryEnd.CANCELLED and runs.has_switched:
        return IncidentState.NOT_RECOVERED  # no other result is true while consumers are split
    if runs.is_superseded:
        return IncidentState.SUPERSEDED
    if runs.end is RecoveryEnd.OPEN:
        return IncidentState.RECOVERING
    if runs.end is RecoveryEnd.CANCELLED and not is_repaired:
        return IncidentState.CANCELLED
    if runs.has_unread_run:
        return IncidentState.UNKNOWN
    if runs.is_protected:
        return IncidentState.PROTECTED
    if runs.end is RecoveryEnd.FAILED and not is_repaired:
        return IncidentState.NOT_RECOVERED
    return IncidentState.RECOVERED


def _find_need(runs: IncidentRuns, state: IncidentState, *, has_outage: bool | None) -> Need:
    if state is IncidentState.SUPERSEDED:
        return Need.NOTHING
    if state is IncidentState.RECOVERING:
        return Need.RESUME
    if has_outage:
        return Need.RECOVERY
    if state is IncidentState.PROTECTED:
        return Need.NOTHING
    if runs.end is RecoveryEnd.CANCELLED:
        return Need.RECOVERY if has_outage is None else Need.PROOF
    return Need.FOLLOW_UP
