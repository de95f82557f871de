"""Start a lab at a fixed time of day, for tests that compare or measure whole screens."""

from pathlib import Path

from drengine.common.times import DAY_MS, HOUR_MS
from drengine.lab.clock import LabHomeClock


def start_yesterday_at_three(lab: Path) -> LabHomeClock:
    """Create the clock of a new lab. Screens add dates if a day ends during the incident."""
    lab.mkdir(parents=True)
    clock = LabHomeClock(lab / "clock.json")
    since_midnight_ms = clock.now_ms() % DAY_MS
    clock.set(advance_ms=3 * HOUR_MS - since_midnight_ms - DAY_MS)
    return clock
