"""A scan of ten instances, beside the same reads by `az`: `python tests/benchmarks/scan_bench.py`.

Both are timed from their start to their end, one after the other. `az` gets one command for each
read that it has a command for, and runs them one at a time, as a person's script does.
"""

import os
import statistics
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from lab_bench import running
from reporting import Figure, show
from support import launcher

from drengine.lab import commands
from drengine.lab.spec import EstateSpec, InstanceSpec, KeySpec, VaultSpec

AZ = Path(__file__).resolve().parents[2] / "build" / "azure-cli" / "bin" / "az"
_REGION, _VAULT, _KEY = "westeurope", "kv--we", "tde"
_ESTATE = EstateSpec(
    groups=(),
    vaults=(VaultSpec(_VAULT, _REGION, (KeySpec(_KEY),)),),
    standalone=tuple(
        InstanceSpec(f"mi-{number}", _REGION, ("app",), _KEY, vault=_VAULT) for number in range(10)
    ),
)
_SCANS = 3
_FINDINGS = 10


def list_az_reads() -> Iterator[str]:
    group = f"-g {_ESTATE.resource_group}"
    yield from ("account list", "sql mi list", "sql server list", "disk-encryption-set list")
    yield from ("storage account list", "keyvault list", "lock list")
    yield f"keyvault show -n {_VAULT}"
    yield f"keyvault key list-versions --vault-name {_VAULT} -n {_KEY}"
    yield f"keyvault key show --vault-name {_VAULT} -n {_KEY}"
    for instance in _ESTATE.standalone:
        for read in ("mi tde-key show", "mi key list", "midb list"):
            yield f"sql {read} {group} --mi {instance.name}"


def time_command(line: Sequence[str], environment: Mapping[str, str]) -> float:
    began = time.perf_counter()
    done = subprocess.run(line, env=environment, capture_output=True, text=True, check=False)
    if done.returncode not in (0, _FINDINGS):
        raise SystemExit(f"{line}: {done.stderr}")
    return time.perf_counter() - began


def measure() -> list[Figure]:
    if not AZ.exists():
        return []
    with running(fast=True, estate=_ESTATE) as (lab, _):
        environment = os.environ | commands.env(lab) | {"DRENGINE_HOME": str(lab / "operator")}
        scan = launcher.real_command("scan", "-o", "json")
        time_command([str(AZ), "account", "show"], environment)  # az builds its index of commands
        own = statistics.median(time_command(scan, environment) for _ in range(_SCANS))
        reads = [[str(AZ), *read.split()] for read in list_az_reads()]
        by_az = sum(time_command(read, environment) for read in reads)
    return [
        Figure("drengine scan", own, "s"),
        Figure(f"{len(reads)} commands of az", by_az, "s"),
        Figure("the scan, as a share of that", 100 * own / by_az, "%", at_most=3),
    ]


if __name__ == "__main__":
    show("Scan", measure())
