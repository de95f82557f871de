"""Recover estates of growing sizes: `python -m campaigns.large_estate --scale 0.01 0.1 1`."""

import argparse
import sys
import tempfile
import time
from pathlib import Path

from campaigns.large_estate.recovery import Outcome, Recovery, Size
from drengine.drills.processes import raise_on_termination

FULL = Size(keys=5_000, instances=300, databases=3_000)
"""An estate at scale 1: as many keys as an HSM holds."""

MOST_MB = 400
HEAD = """\
| keys | instances | databases | run | in all | engine's CPU | its memory | requests | journal | verdict |
|---|---|---|---|---|---|---|---|---|---|"""


def sized(scale: float) -> Size:
    """Return the full estate made smaller; the smallest has one failover group and one instance."""
    return Size(
        keys=round(FULL.keys * scale),
        instances=round(FULL.instances * scale),
        databases=round(FULL.databases * scale),
    )


def row(outcome: Outcome) -> str:
    """Return a recovery as a row of the table."""
    size, usage = outcome.size, outcome.usage
    cells = (
        f"{size.keys:,}",
        f"{size.instances:,}",
        f"{size.databases:,}",
        f"{outcome.seconds['run'] / 60:.0f} min",
        f"{sum(outcome.seconds.values()) / 60:.0f} min",
        f"{usage.cpu_seconds:,.0f} s",
        f"{usage.peak_mb:.0f} MB",
        f"{outcome.requests:,}",
        f"{outcome.journal_mb:.0f} MB",
        outcome.verdict,
    )
    return f"| {' | '.join(cells)} |"


def main() -> int:
    """Hold the recoveries and print the table; return 1 where one missed a goal."""
    parser = argparse.ArgumentParser(prog="python -m campaigns.large_estate", description=__doc__)
    parser.add_argument("--scale", type=float, nargs="+", default=[1.0])
    parser.add_argument("--keep", type=Path, help="a new folder that stays, for a look afterwards")
    options = parser.parse_args()
    found = []
    for scale in options.scale:
        say(f"{sized(scale)}")
        with tempfile.TemporaryDirectory(prefix="drengine-large-") as folder:
            place = options.keep / str(scale) if options.keep else Path(folder)
            place.mkdir(parents=True, exist_ok=True)
            with raise_on_termination():
                found.append(Recovery(sized(scale), place, say).hold())
        print("\n".join((HEAD, *map(row, found))), flush=True)
    missed = [each for each in found if not is_good(each)]
    return 1 if missed else 0


def is_good(outcome: Outcome) -> bool:
    """Tell whether a recovery did what it must, with the memory that it may have."""
    peak_mb = max(outcome.usage.peaks_mb.values())
    return outcome.verdict.startswith("recovered") and peak_mb < MOST_MB


def say(text: str) -> None:
    """Print a line with the time."""
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
