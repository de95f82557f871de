"""Word the top of an approval: which one it is, why it is asked, the deadline and the backup."""

from collections.abc import Collection, Iterator
from typing import Final

from drengine.actions.gate_wording.phrases import format_time
from drengine.actions.gate_wording.screen import LabelledText
from drengine.common.text import format_count
from drengine.common.times import instant_ms, minutes
from drengine.estate.consumers.auto_heal import WINDOW_MS
from drengine.runbook.types.gate_context import GateContext, GateDeadline, GateOverview

_BEFORE_FAILOVER: Final = (
    "both instances could use their TDE protector, they had linked the same keys, and the"
    " replication was in sync. The run checks this again before it fails over."
)
_AFTER_FAILOVER: Final = (
    "the new primary's databases were online, and the replication was in sync. The run checks the"
    " keys again before it fails back."
)


def format_heading(context: GateContext) -> str:
    """Return which of the run's approvals this is, and for which HSMs."""
    hsms = dict.fromkeys(map(str, filter(None, (context.get("source"), context.get("target")))))
    subject = f" for {' → '.join(hsms)}" if hsms else ""
    overview = context.get("overview")
    if not overview:
        return f"Approval{subject}"
    if not overview["number"]:
        return f"Additional approval{subject}"
    return f"Approval {overview['number']} of {overview['count']}{subject}"


def describe_overview(context: GateContext, facts: Collection[str]) -> Iterator[LabelledText]:
    """Yield the rows of a request's overview. `facts` has the names of its facts."""
    overview = context.get("overview")
    if not overview:
        return
    # The loss is as the plan found it. Once the run has acted, the HSM may be in another state.
    is_first = overview["number"] == 1 and "asked_again" not in context
    if is_first and overview["loss"] and "deleted-hsm" not in facts:
        yield LabelledText("Why", _format_loss(overview))
    if deadline := overview.get("deadline"):
        risk = " Later, databases may lose failover groups and restore history." if is_first else ""
        unless = ", unless the key stays cached" if deadline.get("may_be_cached") else ""
        yield LabelledText("Deadline", f"{_format_deadline(deadline)} (auto-heal){unless}.{risk}")
    if checked := overview.get("checked"):
        passed = _AFTER_FAILOVER if checked["is_after_failover"] else _BEFORE_FAILOVER
        yield LabelledText("Checked", f"At {format_time(checked['at'])}, {passed}")
    if backup := overview.get("backup"):
        yield LabelledText("Backup", _format_age(backup["taken_at"], overview))
        if backup["newer"]:
            newer = format_count(backup["newer"], "newer backup is", "newer backups are")
            yield LabelledText("Backup", f"{newer} NOT used.")


def _format_deadline(deadline: GateDeadline) -> str:
    if not deadline["at"]:
        return f"{minutes(WINDOW_MS)} after an instance loses its key"
    bound = " at the latest" if deadline["is_upper_bound"] else ""
    return f"{format_time(deadline['at'])}{bound}"


def _format_loss(overview: GateOverview) -> str:
    if not overview["deleted_at"]:
        return f"{overview['loss']}."
    by = f" by {overview['deleted_by']}" if overview["deleted_by"] else ""
    return f"{overview['loss']}. Deleted {format_time(overview['deleted_at'])}{by}."


def _format_age(taken_at: str, overview: GateOverview) -> str:
    """Say when the backup was taken, and how long before the loss that was."""
    taken_ms, incident_ms = instant_ms(taken_at), instant_ms(overview["incident_at"])
    if taken_ms is None or incident_ms is None:
        return f"Taken at {format_time(taken_at)}."
    distance = minutes(abs(incident_ms - taken_ms))
    order = "before" if taken_ms <= incident_ms else "AFTER"
    loss = "the assumed time of the loss" if overview["is_incident_assumed"] else "the loss"
    return f"{format_time(taken_at)}, {distance} {order} {loss}."
