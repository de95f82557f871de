"""Measure what planning ahead adds to a check of 2,000 keys and 50 instances: `make what-if`."""

import subprocess
import tempfile
import time
from pathlib import Path

from support import launcher
from support.checked_estate import checked_estate

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec

ESTATE = EstateSpec(
    purge_protection=True,
    distinct_materials=4,
    keys=tuple(KeySpec(f"key-{n}") for n in range(2000)),
    groups=(),
    standalone=tuple(
        InstanceSpec(f"mi-{n}", ("westeurope", "northeurope")[n % 2], ("db",), f"key-{n}")
        for n in range(50)
    ),
)


def measure(lab: Path) -> None:
    """Run a check, with the lab's clock in real time from when it starts to plan ahead."""
    status = commands.up(lab, fast=True, estate=ESTATE, speed=30)
    with checked_estate(lab, status, lab.parent / "site") as estate:
        line, started = launcher.real_command("check"), None
        with subprocess.Popen(
            line, env=estate.environment, stderr=subprocess.PIPE, text=True
        ) as check:
            for said in check.stderr:
                if said.startswith("Planning the recovery from each"):
                    commands.set_clock(lab, speed=1)
                    started = time.monotonic()
                elif " if " in said[:8]:
                    print(said, end="")
    assert started, "the check planned no loss"
    print(f"Planning ahead and writing the recovery plan took {time.monotonic() - started:.0f} s.")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        try:
            measure(Path(folder, "lab"))
        finally:
            commands.down(Path(folder, "lab"))
