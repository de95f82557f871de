"""Find and load the state of one job, in the folder `alarm` of the state directory.

Each list of addresses has a file of its own, because a run with other addresses, or none, must not
mark an alarm as sent. A new file starts from the newest one of the same scope.
"""

import json
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from drengine.common.canonical_json import digest
from drengine.common.errors import DrError
from drengine.protect.alarm.state import AlarmState, JobIdentity, parse_state
from drengine.protect.probe.files import is_stale


def choose_file(usual: Path, job: JobIdentity) -> Path:
    """Return a job's usual file, unless the job of another tenant has the same options."""
    own = usual.with_stem(f"{usual.stem}-{digest(job.configured_tenant)[:8]}")
    with suppress(OSError):
        if own.exists():
            return own
    state = _read(usual)
    return (
        own if state and state.job.configured_tenant not in ("", job.configured_tenant) else usual
    )


def load_state(path: Path, job: JobIdentity) -> AlarmState:
    """Return what counts of a job's state. A damaged file counts as missing."""
    return replace(_read(path) or _inherit(path.parent, job), job=job)


def _inherit(folder: Path, job: JobIdentity) -> AlarmState:
    states: list[AlarmState] = []
    with suppress(OSError):
        states += filter(None, map(_read, folder.glob("*.json")))
    same_scope = [row for row in states if replace(row.job, notifies=job.notifies) == job]
    # Someone's scan by hand may be newer, but only the job's file has its incidents.
    newest = max(same_scope, key=lambda row: (row.job.notifies, row.stamp.seconds), default=None)
    return newest.hand_over(job) if newest else AlarmState()


def _read(path: Path) -> AlarmState | None:
    with suppress(OSError, ValueError, TypeError, DrError):
        state = parse_state(json.loads(path.read_bytes()))
        return state.distrust() if is_stale(path, state.stamp) else state
    return None
