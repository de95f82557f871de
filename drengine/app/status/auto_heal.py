"""Estimate whether databases regain access to their key within Azure's auto-heal window.

Azure heals them automatically if access returns within 30 minutes. After that, the failover group,
the point-in-time history and the retention policies are lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.app.status.view import RunView
from drengine.model.canonical import JsonObject
from drengine.model.plan_summary import OutageSummary, PlannedLeg, PlannedOutage, PlanSummary
from drengine.model.run import RunStatus
from drengine.model.times import instant_ms, utc_seconds, utc_text
from drengine.rules.sql import KEY_LOST, KEY_LOST_BY, window_start_ms
from drengine.text import spell_ms

KEEP_STILL: Final = (
    "Until the key is back, do not fail over, restart or scale an instance that uses it: that loses"
    " the cached key"
)
LOST_IF_LATE: Final = "lose their failover groups, point-in-time history and retention policies"

_OUTAGE: Final = "outage"
"""The member of a plan's summary with what the planner knew of the outage."""
_NO_DATABASE: Final = "has_no_database"


@dataclass(frozen=True, slots=True)
class KeyBack:
    """When databases regain access to their key, and when the auto-heal window ends.

    Attributes:
        legs: the remaining steps until then: step, milliseconds, and who performs it.
        is_stopped: a part of the run has stopped; the times hold only if it continues now.
        is_upper_bound: the outage may have begun earlier than `ends_ms` assumes.
    """

    at_ms: int
    ends_ms: int
    legs: tuple[tuple[str, int, str], ...]
    is_stopped: bool = False
    is_upper_bound: bool = False

    @property
    def late_ms(self) -> int:
        """By how much the window is missed; negative if it is met."""
        return self.at_ms - self.ends_ms

    def to_json(self) -> dict[str, Any]:
        """Return it as a JSON object."""
        legs = [{"step": step, "expected_ms": ms, "who": who} for step, ms, who in self.legs]
        return {
            "key_back_ms": self.at_ms,
            "autoheal_ends_ms": self.ends_ms,
            "late_ms": max(self.late_ms, 0),
            "path": legs,
        }


def planned(
    summary: PlanSummary, inputs: JsonObject, found: Any, now_ms: int, *, is_assumed: bool = False
) -> KeyBack | None:
    """Return the estimate for a plan that is run now; None if no database waits for its key.

    Parameters:
        found: findings as JSON, one of which may show when SQL lost the key.
        is_assumed: nobody gave the time of the incident, so the plan has its own.
    """
    outage = summary.get(_OUTAGE, {})
    if outage.get(_NO_DATABASE):
        return None
    legs = tuple(_planned_legs(summary.get("key_path")))
    return _key_back(legs, inputs, found, now_ms, is_assumed=is_assumed)


def outage_summary(
    findings: Sequence[Mapping[str, Any]], discovery: Mapping[str, Any], *, is_assumed: bool
) -> OutageSummary:
    """Return what a plan's summary needs, so that its run shows the same deadline as the plan."""
    outage: PlannedOutage = {"is_assumed": True} if is_assumed else {}
    if _has_no_database(discovery):
        outage[_NO_DATABASE] = True
    for fact in (KEY_LOST, KEY_LOST_BY):
        if logged_ms := _logged_ms(findings, fact):
            outage[fact] = utc_text(logged_ms)
    return {_OUTAGE: outage} if outage else {}


def _has_no_database(discovery: Mapping[str, Any]) -> bool:
    """Return whether the plan has searched for SQL instances and servers, and found none."""
    groups, consumers = discovery.get("groups"), discovery.get("consumers")
    if groups is None or consumers is None or consumers.get("unread"):
        return False
    return not groups and consumers.get("has_sql_servers") is False


def _has_found_instances(view: RunView) -> bool:
    """Return whether a child run works on instances that were found after planning."""
    children = (state for state in view.states.values() if state is not view.root)
    return any("autoheal_window" in child.first_record["inputs"] for child in children)


def expected(view: RunView, now_ms: int) -> KeyBack | None:
    """Return the estimate for a run; None once the databases have their key."""
    if view.root.status.is_over or view.rolls_back:
        return None
    found = [one for asked in view.requests.values() for one in asked.get("findings", ())]
    inputs = {**view.root.first_record["inputs"]}
    outage: PlannedOutage = view.plan.summary.get(_OUTAGE, {}) if view.plan else {}
    if outage.get(_NO_DATABASE) and not _has_found_instances(view):
        return None
    found.append({"facts": outage})  # last, because a gate has read the log since
    is_assumed = bool(outage.get("is_assumed")) and view.incident_ms is None
    if view.incident_ms is not None:
        inputs["incident_at"] = utc_seconds(view.incident_ms)
    legs = tuple(_remaining_legs(view, now_ms))
    back = _key_back(legs, inputs, found, now_ms, is_assumed=is_assumed)
    is_stopped = any(state.status is RunStatus.STOPPED for state in view.states.values())
    return back and replace(back, is_stopped=is_stopped)


def _key_back(
    legs: tuple[tuple[str, int, str], ...],
    inputs: JsonObject,
    findings: Sequence[Mapping[str, Any]],
    now_ms: int,
    *,
    is_assumed: bool = False,
) -> KeyBack | None:
    window = inputs.get("autoheal_window")
    lost_ms, lost_by_ms = _logged_ms(findings, KEY_LOST), _logged_ms(findings, KEY_LOST_BY)
    incident_ms = instant_ms(inputs.get("incident_at"))
    began_ms = window_start_ms(lost_ms or lost_by_ms, incident_ms, is_partly_logged=not lost_ms)
    if began_ms is None or not legs or not isinstance(window, int):
        return None
    is_upper_bound = not lost_ms and (is_assumed or began_ms == lost_by_ms)
    at_ms = now_ms + sum(ms for _, ms, _ in legs)
    return KeyBack(at_ms, began_ms + window, legs, is_upper_bound=is_upper_bound)


def _logged_ms(findings: Iterable[Mapping[str, Any]], fact: str) -> int | None:
    times = (instant_ms((finding.get("facts") or {}).get(fact)) for finding in findings)
    return next(filter(None, times), None)


def _planned_legs(legs: Sequence[PlannedLeg] | None) -> Iterator[tuple[str, int, str]]:
    for leg in legs or ():
        yield str(leg["step"]), int(leg["expected_ms"]) * int(leg["times"]), leg.get("who", "")


def _remaining_legs(view: RunView, now_ms: int) -> Iterator[tuple[str, int, str]]:
    """Yield the steps that are not done, each with its remaining planned time."""
    for path, whole_ms, who in _planned_legs(view.key_path):
        *above, name = path.split("/")
        runs = [s for s in view.states.values() if list(s.first_record["path"]) == above]
        steps = [state.steps[name] for state in runs if name in state.steps]
        if steps and all(step.status.is_done for step in steps):
            continue
        since = min((step.began_ms for step in steps if step.began_ms is not None), default=now_ms)
        yield path, max(whole_ms - max(now_ms - since, 0), 0), who


def heal_lines(back: KeyBack | None, *, with_people: bool = True) -> list[str]:
    """Return the estimate as text: the time, whether the deadline is met, and who is needed."""
    if back is None:
        return []
    left = sum(ms for _, ms, _ in back.legs)
    people = sum(ms for _, ms, who in back.legs if who)
    summary = f"Keys back in about {_minutes(left)}"
    summary += f" ({_minutes(people)} of that waiting for people)" if people else ""
    summary += ", once the run continues" if back.is_stopped else ""
    if not left:
        summary = "Restoring access to the keys is taking longer than planned"
    verdict = deadline_line(back, back.at_ms - left)
    return [summary, f"{verdict} {KEEP_STILL}.", *_people_line(back.legs if with_people else ())]


def deadline_line(back: KeyBack, now_ms: int) -> str:
    """Return the deadline, and whether the estimate meets it."""
    verdict = _deadline(back, now_ms)
    if back.late_ms <= 0 and back.is_upper_bound:
        verdict = f"⚠ {verdict}. Whether that is enough depends on when the outage began."
    elif back.late_ms <= 0:
        verdict = f"✓ {verdict}, about {-back.late_ms // 60_000} min more than needed."
    elif now_ms < back.ends_ms:
        late = _minutes(back.late_ms)
        verdict = f"⚠ {verdict}. Expected to be about {late} late: databases then {LOST_IF_LATE}."
    else:
        verdict = f"⚠ {verdict}: databases {LOST_IF_LATE}."
    return verdict


def stopped_lines(view: RunView, now_ms: int) -> list[str]:
    """Return the reminder that the deadline doesn't stop with the run."""
    if (back := expected(view, now_ms)) is None:
        return []
    running = ", and the clock keeps running" if now_ms < back.ends_ms else ""
    return [f"⚠ {_deadline(back, now_ms)}{running}. {KEEP_STILL}."]


def _deadline(back: KeyBack, now_ms: int) -> str:
    day, _, time = utc_seconds(back.ends_ms).partition("T")
    at = f"{time[:5]} UTC" + ("" if utc_seconds(now_ms).startswith(day) else f" on {day}")
    if now_ms >= back.ends_ms:
        return f"The auto-heal deadline passed at {at}"
    left = spell_ms(back.ends_ms - now_ms)
    if back.is_upper_bound:
        return f"The auto-heal deadline is {at} at the latest: at most {left} left"
    return f"The auto-heal deadline is {at}: {left} left"


def _minutes(ms: int) -> str:
    return f"{-(-ms // 60_000)} min"


def _people_line(legs: Sequence[tuple[str, int, str]]) -> list[str]:
    """Return the line that lists the people who are needed, in order."""
    needed = [f"{who} ({path.rpartition('/')[2]})" for path, _, who in legs if who]
    return [f"People needed until then, in this order: {', '.join(needed)}"] if needed else []
