"""Decide whether an HSM or a vault is silent, by the definition in `estate/silence`."""

from drengine.estate.access.chain import Link
from drengine.estate.access.reading import AccessReading, Barrier
from drengine.estate.access.reasons import has_passed
from drengine.estate.consumers.key_validation import NETWORK_CODES
from drengine.estate.silence import Responsiveness


def judge_store_silence(reading: AccessReading) -> Responsiveness:
    """Return whether a key store responds, by this machine's reads and SQL's key validations."""
    if reading.is_key_store_lost:
        return Responsiveness.UNREAD  # a deleted store is an outage of another kind
    if has_responded_to_sql(reading):
        return Responsiveness.RESPONDS
    responsiveness = judge_key_reads(reading)
    if responsiveness is not Responsiveness.SILENT:
        return responsiveness
    # A private store looks silent from outside, but it sends no 5xx there.
    failures = (key.unread for key in reading.keys if key.unread)
    barriers = {row.barrier for row in failures if row.responsiveness is Responsiveness.SILENT}
    may_be_shown = reading.store or (reading.vault or reading).was_turned_away
    may_be_private = may_be_shown and barriers == {Barrier.NETWORK}
    if may_be_private and not is_unreachable_for_sql(reading):
        return Responsiveness.UNREAD
    return Responsiveness.SILENT


def judge_key_reads(reading: AccessReading) -> Responsiveness:
    """Return whether a store responds to this machine. Its consumers may still reach it."""
    outcomes = {
        key.unread.responsiveness if key.unread else Responsiveness.RESPONDS for key in reading.keys
    }
    if Responsiveness.RESPONDS in outcomes:
        return Responsiveness.RESPONDS
    return Responsiveness.SILENT if Responsiveness.SILENT in outcomes else Responsiveness.UNREAD


def has_responded_to_sql(reading: AccessReading) -> bool:
    """Whether the key validation of an instance has reached the store."""
    return any(
        access.has_validated() or has_passed(access, Link.NETWORK) for access in reading.consumers
    )


def is_unreachable_for_sql(reading: AccessReading) -> bool:
    """Whether no instance gets a response, and no private endpoint explains that."""
    failures = {access.validation.failure for access in reading.consumers if access.validation}
    is_explained = reading.endpoint_faults or has_responded_to_sql(reading)
    return not (is_explained or failures.isdisjoint(NETWORK_CODES))
