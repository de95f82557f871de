"""What comparing two inventories costs: `python tests/benchmarks/comparison_bench.py [KEYS]`.

`drengine inventory` reads an HSM with 5,000 keys in a lab; the lab's own processor time doesn't
count. That inventory is then compared with a second copy of itself.
"""

import json
import os
import resource
import subprocess
import sys
import time
from pathlib import Path

from lab_bench import running
from reporting import Figure, show
from support import launcher

from drengine.common.times import instant_ms
from drengine.estate.differences.estate import compare_estate
from drengine.lab import commands, spec


def children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def take_inventory(lab: Path) -> tuple[bytes, float]:
    """Return the inventory of a lab's HSM, and the processor time that taking it cost."""
    out, hsm = lab / "inventory.json", commands.status(lab)["source_hsm"]["name"]
    command = launcher.real_command("inventory", "--hsm", hsm, "--out", str(out))
    environment = os.environ | commands.env(lab) | {"DRENGINE_HOME": str(lab / "operator")}
    began = children_seconds()
    done = subprocess.run(command, env=environment, capture_output=True, check=False)
    if done.returncode:
        raise SystemExit(done.stderr.decode())
    return out.read_bytes(), children_seconds() - began


def measure(keys: int = 5000) -> list[Figure]:
    estate = spec.scaled_estate(keys=keys, instances=2, databases=2)
    with running(fast=True, estate=estate) as (lab, _):
        content, taking = take_inventory(lab)
    recorded, present = json.loads(content), json.loads(content)
    began = time.process_time()
    comparison = compare_estate(recorded, present, instant_ms(present["taken_at"]) or 0)
    comparing = time.process_time() - began
    assert not comparison.differences
    return [
        Figure(f"inventory of {keys:,} keys, processor time", taking, "s"),
        Figure("comparison, processor time", 1000 * comparing, "ms"),
        Figure("comparison, share of the inventory", 100 * comparing / taking, "%", at_most=10),
    ]


if __name__ == "__main__":
    show("Comparison", measure(*map(int, sys.argv[1:])))
