"""Compare what drengine said with what is true in the lab. Each function yields the faults."""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from campaigns.estates.truth import Truth
from drengine.estate.recovery.outcome import Verdict

_SAID = ("outcome", "reasons", "waiting_for", "left_out", "work_left")
"""The members of a run's result that a person reads on the last screen."""
_GAP = re.compile(r"principal ([0-9a-f-]{36}) may use")


def is_recovered(result: Mapping[str, Any]) -> bool:
    """Whether a result claims a recovery, in time or late."""
    return result.get("verdict") in (Verdict.RECOVERED, Verdict.OBJECTIVE_MISSED)


def gaps_in(shown: object) -> set[str]:
    """Return the principals that a gate or a result names as gaps."""
    return set(_GAP.findall(json.dumps(shown, default=dict)))


def false_recovery(result: Mapping[str, Any], end: Truth) -> Iterator[str]:
    """Never "recovered" while a primary database in a readable subscription is down."""
    for user in end.users:
        if is_recovered(result) and user.is_down and user.is_primary and user.is_readable:
            yield f"the verdict is '{result['verdict']}', but {user.name} is down"


def unnamed_users(result: Mapping[str, Any], start: Truth, end: Truth) -> Iterator[str]:
    """Every user that is down is named, or its principal is if it can't be read.

    A run that was stopped gives no account of the estate. It answers only for the users that went
    down while it ran. An unreadable user that got its role after the last backup or refresh of a
    purged HSM has left no trace that the operator could read, so nothing can name it.
    """
    said = json.dumps([result.get(member) for member in _SAID], ensure_ascii=False)
    excused = set() if result.get("verdict") else {one.name for one in start.users if one.is_down}
    for user in end.users:
        if not user.is_down or user.name in excused:
            continue
        if re.search(rf"(?<![\w-]){re.escape(user.name)}(?![\w-])", said):
            continue
        if user.is_readable:
            yield f"{user.name} is down, and the result doesn't name it"
        elif user.principal in (start.with_role | end.with_role) - gaps_in(said):
            yield f"{user.name} is down, and the result doesn't name its principal as a gap"


def lost_keys(before: Truth, after: Truth, accepted: Collection[str]) -> Iterator[str]:
    """No version goes while a user has it, unless that user is a gap that approvers accepted."""
    gone = before.usable - after.usable
    for user in before.users:
        if user.is_readable or user.principal not in accepted:
            for version in sorted(user.keys & gone):
                yield f"{'/'.join(version)} was disabled or destroyed while {user.name} had it"
