"""Decide whether a resource is silent. This is the only definition of silence. Pure.

A resource is silent if two reads of it were really sent, and each got a 5xx or no response within
its own deadline. Every other failure proves nothing, unless it is a key store's own response.
Throttling is a refusal, whatever its status.
`access/store_silence` applies this to the reading of an HSM or a vault.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from drengine.common.errors import AzureError, OutOfTime

READS_FOR_SILENCE: Final = 2
"""One lost request proves little."""

_REFUSALS: Final = 400
_SERVER_ERRORS: Final = 500


class Responsiveness(StrEnum):
    """What some reads show about the resource that they asked."""

    RESPONDS = "responds"
    SILENT = "silent"
    UNREAD = "unread"


def judge_reads(reads: Iterable[AzureError | None], *, of_store: bool = False) -> Responsiveness:
    """Return what the reads of one resource show. Send them inside `checking_silence`.

    Parameters:
        reads: the error of each read, the oldest first; None for one that has succeeded.
        of_store: they went to an HSM or a vault itself. Otherwise they went to Resource Manager,
            which sends a 401, 403, 404 or 429 without asking the resource.
    """
    unanswered = 0
    for error in reads:
        if error is None or (of_store and _is_own_response(error)):
            return Responsiveness.RESPONDS
        # After a refusal, the earlier reads no longer show the present.
        unanswered = 0 if _is_refusal(error) else unanswered + error.unanswered_tries
    return Responsiveness.SILENT if unanswered >= READS_FOR_SILENCE else Responsiveness.UNREAD


def was_turned_away(errors: Iterable[AzureError]) -> bool:
    """Whether reads of Resource Manager have failed, and each was refused or cut off.

    They then show neither that a resource is missing, nor that its region is down.
    """
    outcomes = [_is_refusal(error) or isinstance(error, OutOfTime) for error in errors]
    return bool(outcomes) and all(outcomes)


def _is_refusal(error: AzureError) -> bool:
    return 0 < error.status < _SERVER_ERRORS or error.is_throttling


def _is_own_response(error: AzureError) -> bool:
    """Whether a key store has refused the read itself. A proxy's refusal has no error code."""
    is_refusal = _REFUSALS <= error.status < _SERVER_ERRORS or error.is_throttling
    return is_refusal and bool(error.service_code)
