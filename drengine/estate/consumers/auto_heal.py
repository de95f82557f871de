"""Define Azure's auto-heal window: when it begins, and its earliest and latest deadline.

Azure SQL brings an inaccessible database online if its key returns within 30 minutes. Microsoft's
documents disagree on when these begin:

- "Azure SQL transparent data encryption with customer-managed key", under "Inaccessible TDE
  protector", counts the time without access to the key. It allows a database up to 10 of these
  minutes to become inaccessible.
- "Common errors for transparent data encryption with customer-managed keys in Azure Key Vault"
  counts the time for which the database has been inaccessible.

So the window begins at the loss of key access at the earliest, and when the database becomes
inaccessible at the latest. Warnings, countdowns and forecasts use the earliest deadline. Reseeding
waits for the latest. Neither shows that anything is lost: only the state in Azure does.
"""

from typing import Final, Literal

from drengine.common.times import MINUTE_MS

IF_LATE: Final = "may lose their failover groups and restore history"
WINDOW_MS: Final = 30 * MINUTE_MS

NOTICE_MS: Final = 10 * MINUTE_MS
"""How long a database can stay online after it has lost access to its key."""


def earliest_start_ms(
    incident_ms: int | None, inaccessible_ms: int | None, began_by_ms: int | None = None
) -> int | None:
    """Return the earliest time at which key access may have been lost; None if all are unknown.

    Parameters:
        incident_ms: when the incident began.
        inaccessible_ms: when the first database became inaccessible, by the activity log.
        began_by_ms: when the loss is known to have existed, if `incident_ms` may be later.
    """
    start_ms = incident_ms
    if inaccessible_ms is not None:
        # Incident times have whole seconds, and may have been taken from this very log entry.
        is_incident_first = (
            incident_ms is not None and incident_ms // 1000 < inaccessible_ms // 1000
        )
        start_ms = incident_ms if is_incident_first else inaccessible_ms - NOTICE_MS
    return min((ms for ms in (start_ms, began_by_ms) if ms is not None), default=None)


def earliest_deadline_ms(lost_ms: int, window_ms: int = WINDOW_MS) -> int:
    """Return the time until which a key that returns is certain to be inside the window.

    Parameters:
        lost_ms: the earliest time at which key access may have been lost.
    """
    return lost_ms + window_ms


def judge_forecast(
    key_back_ms: int, deadline_ms: int, *, is_certain: bool = True
) -> Literal["yes", "perhaps", "no"]:
    """Return whether a forecast meets the earliest deadline. Every screen uses this judgement.

    Parameters:
        is_certain: False if the deadline may be earlier, or the forecast may lack some work.
    """
    if key_back_ms > deadline_ms:
        return "no"
    return "yes" if is_certain else "perhaps"


def latest_deadline_ms(inaccessible_ms: int, window_ms: int = WINDOW_MS) -> int:
    """Return the time after which a database that became inaccessible no longer auto-heals."""
    return inaccessible_ms + window_ms
