"""Compare the drill's simulated times on this machine with those when every core is busy."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from support import launcher

from drengine.drills.processes import raise_on_termination

MOST_DIFFERENCE = 0.05


def drill_seconds() -> dict[str, float]:
    """Hold the default drill, and return its simulated times since the loss."""
    with tempfile.TemporaryDirectory(prefix="drengine-load-") as folder:
        command = launcher.real_command("drill", "--out", f"{folder}/evidence")
        done = subprocess.run([*command, "-o", "json"], stdout=subprocess.PIPE, check=True)
        result = json.loads(done.stdout)
        recovery, follow_up = (
            json.loads(Path(run["evidence"], "facts.json").read_bytes())
            for run in (result, result["follow_up"])
        )
    print(f"{result['seconds']:.0f} s of real time; load {os.getloadavg()[0]:.1f}", flush=True)
    lost_ms = recovery["rto"]["from_ms"]
    return {
        "databases online": recovery["rto"]["actual_ms"] / 1000,
        "recovery ended": (recovery["finished"]["at_ms"] - lost_ms) / 1000,
        "protected again": (follow_up["finished"]["at_ms"] - lost_ms) / 1000,
    }


@contextmanager
def busy_cores() -> Iterator[None]:
    """Keep every core busy with an endless loop."""
    with ExitStack() as stack:
        for _ in range(os.cpu_count() or 1):
            loop = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(loop.kill)
        yield


def main() -> int:
    """Return 1 if a time differs too much."""
    with raise_on_termination():
        idle = drill_seconds()
        with busy_cores():
            busy = drill_seconds()
    differences = {event: busy[event] / idle[event] - 1 for event in idle}
    for event, difference in differences.items():
        print(f"{event}: {idle[event]:.1f} s, busy {busy[event]:.1f} s ({difference:+.2%})")
    return 0 if max(map(abs, differences.values())) < MOST_DIFFERENCE else 1


if __name__ == "__main__":
    sys.exit(main())
