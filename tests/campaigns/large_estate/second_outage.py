"""Repair one vault among 200 subscriptions, while the key of another is disabled, too.

`recover` must name the second outage soon, and its reading of the tenant must get no request
throttled. The lab can't tell the run's requests from the reading's, so every 429 counts.
"""

import sys
import tempfile
import time
from dataclasses import replace
from pathlib import Path

from support import launcher
from support.ceremony_people import AtTerminal
from support.without_kit import usual_answers

from campaigns.large_estate.scan import build_estate
from drengine.lab import commands
from drengine.lab.spec import EstateSpec, KeySpec

FIRST, SECOND = "kv--00", "kv--19"
MOST_SECONDS = 30
_FINDINGS = 10


class _Recover(AtTerminal):
    program = tuple(launcher.real_command())  # its start counts, too


def _with_own_keys(estate: EstateSpec) -> EstateSpec:
    """Name each key after its vault, because the lab links all keys of one name."""
    vaults = (replace(vault, keys=(KeySpec(vault.name),)) for vault in estate.vaults)
    instances = (replace(instance, key=instance.vault) for instance in estate.standalone)
    return replace(estate, vaults=tuple(vaults), standalone=tuple(instances))


def main() -> int:
    """Print the figures of one repair; return 1 if it missed a goal."""
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder) / "lab"
        settings = {"arm_budgets": True, "check_cycle": 86_400}
        try:
            estate = _with_own_keys(build_estate())
            lab = commands.up(home, speed=1.0, estate=estate, settings=settings)
            for vault in (FIRST, SECOND):
                commands.disaster(home, "key-disabled", f"{vault}:{vault}")
            before, began = commands.log(home)[-1]["seq"], time.monotonic()
            words = ("recover", "--vault", FIRST, "--input", "soak=0s")
            env = commands.env(home) | {"TERM": "dumb"}
            with _Recover(env, *words, answers=usual_answers(()), cwd=folder) as recover:
                recover.expect(SECOND)
                seconds = time.monotonic() - began
                code = recover.finish()
            rows = commands.log(home, before)
        finally:
            commands.down(home)
    statuses = [row["status"] for row in rows if row["principal"] == lab["object_id"]]
    print(
        f"recover: the second outage was named after {seconds:.0f} s; {len(statuses):,} requests,"
        f" {statuses.count(429)} refused with 429; exit code {code}"
    )
    if code not in (0, _FINDINGS):
        print(recover.said)
    return int(seconds > MOST_SECONDS or 429 in statuses or code not in (0, _FINDINGS))


if __name__ == "__main__":
    sys.exit(main())
