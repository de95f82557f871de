"""Scan 300 instances in 200 subscriptions, whose keys are in an HSM and 20 vaults.

Resource Manager and Resource Graph throttle as documented. The lab responds without the latency of
a network, so the requests say more than the seconds.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

from support import launcher

from campaigns.large_estate.tenant import tenant
from drengine.lab import commands
from drengine.lab.spec import EstateSpec, KeySpec, VaultSpec

SUBSCRIPTIONS, INSTANCES, ON_HSM, VAULTS = 200, 300, 100, 20
MOST_SECONDS, MOST_MEGABYTES = 120, 250


def build_estate() -> EstateSpec:
    estate = tenant(SUBSCRIPTIONS, INSTANCES, ON_HSM)
    vaults = [VaultSpec(f"kv--{n:02}", "westeurope", (KeySpec("tde"),)) for n in range(VAULTS)]
    on_vaults = (
        replace(instance, key="tde", databases=("app",), vault=vaults[number % VAULTS].name)
        for number, instance in enumerate(estate.standalone)
    )
    return replace(estate, vaults=tuple(vaults), standalone=tuple(on_vaults))


def main() -> int:
    """Print the figures of one scan; return 1 if it missed a goal or an instance."""
    with tempfile.TemporaryDirectory() as folder:
        home, output = Path(folder) / "lab", Path(folder) / "scan.json"
        settings = {"arm_budgets": True, "check_cycle": 86_400}
        try:
            lab = commands.up(home, speed=1.0, estate=build_estate(), settings=settings)
            before, began = commands.log(home)[-1]["seq"], time.monotonic()
            with output.open("w") as stream:
                words = [*launcher.real_command(), "scan", "-o", "json"]
                process = subprocess.Popen(words, env=commands.env(home), stdout=stream)
                usage = os.wait4(process.pid, 0)[2]
            seconds, megabytes = time.monotonic() - began, usage.ru_maxrss / 1024
            rows = commands.log(home, before)
        finally:
            commands.down(home)
        scan = json.loads(output.read_text())
    statuses = [row["status"] for row in rows if row["principal"] == lab["object_id"]]
    found = sum(len(store["consumers"]) for store in scan["stores"])
    unchecked = [row["id"] for row in scan["findings"] if row["level"] == "unchecked"]
    print(
        f"scan: {found} instances in {seconds:.0f} s and {megabytes:.0f} MB; {len(statuses):,}"
        f" requests, {statuses.count(429)} refused with 429; unchecked: {unchecked}"
    )
    is_complete = found == INSTANCES and not unchecked
    return int(not is_complete or seconds > MOST_SECONDS or megabytes > MOST_MEGABYTES)


if __name__ == "__main__":
    sys.exit(main())
