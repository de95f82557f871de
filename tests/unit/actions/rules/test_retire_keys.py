"""What people read before a key is disabled or deleted."""

from types import SimpleNamespace
from typing import Any

from drengine.actions.rules.retire_keys import backups_expired

RULED: Any = SimpleNamespace(inputs={"target_hsm": "contoso-hsm"})
KEPT = {
    "instance": "mi-1",
    "changed_at": "2026-11-22T03:00:00Z",
    "databases": ["hr"],
    "until": "2026-12-27T03:00:00Z",
}


def backups(*instances: dict[str, Any]) -> dict[str, Any]:
    return {
        "key-backups": {
            "instances": list(instances),
            "unknown": [],
            "unread": [],
            "checked": ["mi-1"],
            "last_switches": {},
        }
    }


def test_a_key_is_not_deleted_while_a_backup_from_its_time_is_kept():
    (found,) = backups_expired(backups(KEPT), RULED)
    assert (found.severity.value, "mi-1/hr" in found.message) == ("block", True)


def test_a_deletion_warns_that_backups_from_soon_after_the_change_can_need_the_key():
    (found,) = backups_expired(backups(), RULED)
    assert (found.severity.value, "parts of the log" in found.message) == ("warn", True)
