"""Write entries to the subscription's activity log; `sql.activity` serves them."""

import uuid
import zlib
from typing import Any, Final

from drengine.lab.service import type_of
from drengine.lab.store import Tx

EVENTS: Final = "sql.activity"
LOGGED_EFFECTS: Final = (
    *("hsm.update", "hsm.recover", "hsm.connection.", "network.", "arm.identity."),
    *("vault.put", "vault.update", "vault.policies", "vault.delete", "vault.recover"),
    *("sql.mi.update", "sql.server.write", "disk-set.write", "storage.account.write"),
)
"""The beginnings of the effects whose requests are logged with their caller."""
_MIN_DELAY_MINUTES: Final = 3
_MAX_DELAY_MINUTES: Final = 20


def submitted_ms(event: dict[str, Any], lag_seconds: float) -> int:
    """Return the virtual time at which an entry becomes visible in the activity log.

    The delay is 15% to 100% of `lag_seconds`, so a later entry can appear before an earlier one. It
    depends only on the entry's content, so it is the same in every lab.
    """
    name = event["resource"].rpartition("/")[2]
    content = f"{name} {event.get('operation')} {event.get('event')} {event['status']}".lower()
    possible_delays = _MAX_DELAY_MINUTES - _MIN_DELAY_MINUTES + 1
    minutes = _MIN_DELAY_MINUTES + zlib.crc32(content.encode()) % possible_delays
    return int(event["at_ms"] + lag_seconds * 1000 * minutes / _MAX_DELAY_MINUTES)


def record(tx: Tx, resource: str, operation: str, status: str, **details: str) -> None:
    """Write one entry; `details` are its optional `caller`, `event` and `text`."""
    event_id = str(uuid.uuid4())
    doc = {
        "at_ms": tx.now_ms,
        "id": event_id,
        "resource": resource,
        "operation": operation,
        "status": status,
        **details,
    }
    tx.put(EVENTS, f"{tx.now_ms:015d}/{event_id}", doc)


def record_change(tx: Tx, resource: str, verb: str, caller: str, *, is_done: bool = True) -> None:
    """Record who sent a `write` or `delete`. The end of a long operation gets no entry."""
    for status in ("Started", "Succeeded" if is_done else "Accepted"):
        record(tx, resource, f"{type_of(resource)}/{verb}", status, caller=caller)
