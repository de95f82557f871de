"""How long people are assumed to take: the same in estimates, drills and measurements."""

from __future__ import annotations

from typing import Final

ANSWER_MS: Final = 120_000
"""The time for an approval, or for a ceremony once its custodians and certificate are ready."""

GATHER_MS: Final = 600_000
"""The time from the start of a run, when custodians are called, until they are ready."""

ASSUMPTION: Final = (
    f"Times assume that custodians gather in {GATHER_MS // 60_000} min,"
    f" and each approval or ceremony takes {ANSWER_MS // 60_000} min."
)


def ceremony_ms(since_start_ms: int) -> int:
    """Return how long a run is expected to wait for the custodians' ceremony and its restore blob.

    That is the rest of the time that they need to gather, plus the ceremony itself.

    Parameters:
        since_start_ms: how long after its start the run requests the blob.
    """
    return max(GATHER_MS - since_start_ms, 0) + ANSWER_MS
