"""Word the auto-heal deadline for the first screen of `recover`."""

from drengine.common.times import whole_minutes
from drengine.estate.consumers.auto_heal import IF_LATE
from drengine.runs.status.auto_heal import AutoHealEstimate, format_deadline_time


def describe_deadline(
    estimate: AutoHealEstimate | None, now_ms: int, *, may_be_cached: bool = False
) -> str:
    """Return when auto-heal ends, and what may then be lost."""
    if estimate is None:
        return f"30 min after the loss of the key. Databases that get it back later {IF_LATE}."
    time = format_deadline_time(estimate, now_ms)
    if now_ms >= estimate.ends_ms:
        text = f"Passed at {time}. Without auto-heal, inaccessible databases {IF_LATE}."
    else:
        left = f"{whole_minutes(estimate.ends_ms - now_ms)} left"
        end = f"ends at {time} ({left})"
        if estimate.is_upper_bound:
            end = f"ends by {time} (at most {left}), and may have ended"
        text = f"Auto-heal {end}. Databases that get their key back later {IF_LATE}."
    return f"{text} A cached key may allow more time." if may_be_cached else text
