"""Say how much of its recovery time objective (RTO) a run has used."""

from __future__ import annotations

from typing import Final

from drengine.app.status.result import Ended
from drengine.cli.output import styled
from drengine.model.run import RunState, RunStatus
from drengine.text import spell_ms

_BAR_WIDTH: Final = 10


def rto_text(state: RunState, elapsed_ms: int, ended: Ended | None) -> str:
    """Return the recovery time objective (RTO) and the share of it that the run has used.

    The text is empty if the run has no RTO. A finished run has also watched the databases after
    they were online again, so only its evidence (`ended`) has the recovery time.
    """
    rto_ms = state.first_record["objectives"].get("rto_ms")
    if not rto_ms:
        return ""
    label = f"RTO {spell_ms(rto_ms)}"
    if ended is None:
        suffix = _missed_label(elapsed_ms, rto_ms)
        if suffix and state.status is RunStatus.FINISHED:
            suffix = " to its end; the report has the verdict and the recovery time"
        return f"{label} {_progress_bar(elapsed_ms, rto_ms)}{suffix}"
    if ended.recovery_ms is None:
        return f"{label}: no recovery time"
    took = spell_ms(ended.recovery_ms)
    if ended.is_rto_open:
        return f"{label}: not met when the run ended, because a consumer lacked its key"
    if any(objective.startswith("RTO") for objective in ended.unknown):
        return f"{label}: not known, it took {took} or more"
    bar = _progress_bar(ended.recovery_ms, rto_ms)
    return f"{label} {bar} ({took}){_missed_label(ended.recovery_ms, rto_ms)}"


def _progress_bar(used_ms: int, rto_ms: int) -> str:
    percent = max(used_ms, 0) * 100 // rto_ms
    filled = min(_BAR_WIDTH, percent * _BAR_WIDTH // 100)
    return f"{'▓' * filled}{'░' * (_BAR_WIDTH - filled)} {percent}%"


def _missed_label(used_ms: int, rto_ms: int) -> str:
    return styled(" MISSED", fg="red", bold=True) if used_ms > rto_ms else ""
