"""Every status has a class, and a recovery waits unless a database was out of service before."""

import pytest

from drengine.estate.consumers.database_status import (
    Availability,
    StatusHistory,
    classify_status,
    is_online,
    why_not_awaited,
)

# ManagedDatabaseStatus and DatabaseStatus of Microsoft.Sql, 2024-05-01-preview
SPECIFIED = (
    *("Online", "Offline", "Shutdown", "Creating", "Inaccessible", "Restoring", "Updating"),
    *("Stopping", "Stopped", "Starting", "DbMoving", "DbCopying", "RecoveryPending", "Recovering"),
    *("Suspect", "Standby", "EmergencyMode", "AutoClosed", "Copying", "OfflineSecondary"),
    *("Pausing", "Paused", "Resuming", "Scaling", "Disabled"),
    *("OfflineChangingDwPerformanceTiers", "OnlineChangingDwPerformanceTiers"),
)
BEFORE = "it was Offline before the loss"
UNRECORDED = "no inventory shows its status before the loss"


def test_every_specified_status_is_known_and_only_one_is_online():
    assert Availability.UNKNOWN not in set(map(classify_status, SPECIFIED))
    assert [status for status in SPECIFIED if is_online(status.upper())] == ["Online"]


@pytest.mark.parametrize("status", ["Hibernating", "", None])
def test_any_other_status_is_unknown(status):
    assert classify_status(status) is Availability.UNKNOWN


@pytest.mark.parametrize(
    ("history", "why"),
    [
        (StatusHistory("Offline", "Offline", is_before_loss=True), BEFORE),
        (StatusHistory("Hibernating", "Offline", is_before_loss=True), BEFORE),
        (StatusHistory("Inaccessible", "Offline", is_before_loss=True), ""),
        (StatusHistory("not listed", "Offline", is_before_loss=True), ""),
        (StatusHistory("Offline", "Offline", is_before_loss=True, planned="Online"), ""),
        (StatusHistory("Offline", "Online", is_before_loss=True), ""),
        (StatusHistory("Offline", "Updating", is_before_loss=True), ""),
        (StatusHistory("Offline", "Hibernating", is_before_loss=True), ""),
        (StatusHistory("Restoring", "Online"), ""),
        (StatusHistory("Offline", "Offline"), ""),
        (StatusHistory("Offline"), ""),
        (StatusHistory("Offline", "Offline", is_before_loss=True, planned="Inaccessible"), BEFORE),
        (StatusHistory("Restoring", "Offline", is_before_loss=True, planned="Restoring"), BEFORE),
        (StatusHistory("Suspect", "Creating", is_before_loss=True, planned="Inaccessible"), ""),
        (StatusHistory("Updating", "Restoring", is_before_loss=True), ""),
        (StatusHistory("Restoring", planned="Inaccessible"), ""),
        (StatusHistory("Restoring"), UNRECORDED),
        (StatusHistory("Restoring", is_created_since=True), ""),
    ],
)
def test_only_a_database_that_was_not_in_service_is_left_out(history, why):
    assert why_not_awaited(history) == why
