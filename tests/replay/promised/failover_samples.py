"""Samples of forced failovers: a run that waits at each gate, and a region failover's package.

Run as `python -m replay.promised.failover_samples COMMIT` in `tests/`, on a machine that is named
as `replay.promised` describes.
"""

import json
import shutil
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from replay.promised import release
from replay.promised.__main__ import HOST
from replay.promised.samples import pack
from replay.promised.story import PASSPHRASE, SOURCE, WAITING, Story, open_story

ARCHIVE: Final = "failovers.tar.xz"
WITH_FAILOVERS: Final = sorted(path.parent.name for path in release.PLACE.glob(f"*/{ARCHIVE}"))
LOST_PRIMARY, LOST_REGION = "sqlmi-lost-primary", "mhsm-region-failover"
DECLARE, DATA_LOSS = "declare", "approve-data-loss"

_APPROVERS: Final = {
    DECLARE: {"ines": "incident-commander"},
    DATA_LOSS: {"ivan": "database-owner", "ida": "database-owner"},
}
_ESTATES: Final = {
    LOST_PRIMARY: """\
keys: [{name: unused}]
vaults:
  - {name: kv--we, location: westeurope, uses_roles: true, keys: [{name: tde}]}
  - {name: kv--ne, location: northeurope, uses_roles: true, copy_of: kv--we}
standalone: []
groups:
  - name: fog
    primary: {name: mi-a, location: westeurope, databases: [sales], key: tde, vault: kv--we}
    secondary_name: mi-b
    secondary_location: northeurope
""",
    LOST_REGION: """\
purge_protection: true
second_region: northeurope
keys: [{name: tde, kty: RSA-HSM, size: 2048, versions: 1}]
standalone: []
groups:
  - name: fog
    primary: {name: mi-a, location: westeurope, databases: [sales], key: tde}
    secondary_name: mi-b
    secondary_location: northeurope
""",
}


@contextmanager
def told_with_a_group(root: Path, folder: Path, runbook: str, speed: int = 30) -> Iterator[Story]:
    """Begin the story with the drengine in `root`, or continue the one in `folder`."""
    (folder / "estate.yaml").write_text(_ESTATES[runbook])
    with open_story(root, folder, "--speed", speed, "--estate", folder / "estate.yaml") as story:
        yield story


def begin_failover(story: Story, runbook: str) -> None:
    """Lose the primary's region, and start the runbook. It then waits at both gates."""
    say, folder = story.operator, story.folder
    inputs = {"region": "westeurope", "soak": "0s"}
    if runbook == LOST_REGION:
        inventory, domain = folder / "inventory.json", story.lab["security_domain"]["file"]
        say.json("inventory", "--hsm", SOURCE, "--sd-file", domain, "--out", inventory)
        inputs |= {"source_hsm": SOURCE, "target_hsm": SOURCE, "inventory": str(inventory)}
        inputs["resource_group"] = story.lab["resource_group"]
    say.json("lab", "disaster", "region-lost", "--target", "westeurope")
    say.json("lab", "clock", "--advance", 120)
    (folder / "inputs.json").write_text(json.dumps(inputs))
    say.json("plan", runbook, "--class", "incident", "--inputs", folder / "inputs.json")
    story.run = say.json("run", "plan.json", "--no-copy", code=WAITING)["run"]


def approve(story: Story, gate: str) -> None:
    """Give a gate all its approvals, without resuming the run."""
    for person, role in _APPROVERS[gate].items():
        words = ("--as", person, "--role", role, "--yes", "--valid", "7d")
        story.operator.json("approve", story.run, gate, *words)


def _keep_waiting_run(story: Story, to: Path) -> None:
    left_out = shutil.ignore_patterns("locks", "*.key")
    status = story.operator.json("status", story.run)
    shutil.copytree(story.home, to / "home", ignore=left_out)
    (to / "status.json").write_text(json.dumps(status, indent=1))
    (to / "lab").mkdir()
    story.operator.json("lab", "clock", "--speed", 0)
    shutil.copy(story.folder / "lab" / "clock.json", to / "lab")
    story.operator.json("lab", "clock", "--speed", 30)


def _keep_package(story: Story, to: Path) -> None:
    story.enter("engine", "--sealer")
    key = ("--key", story.folder / "engine.key", "--passphrase", "env:PASSPHRASE")
    to.mkdir(parents=True, exist_ok=True)
    story.operator.json("report", story.run, "--package", to / "package.zip", *key, env=PASSPHRASE)
    shutil.copytree(story.trust, to / "trust")


def main(commit: str) -> None:
    """Have the code of `commit` write the samples."""
    if socket.gethostname() != HOST:
        sys.exit(f"This machine must be called {HOST}. {__doc__}")
    with tempfile.TemporaryDirectory(prefix="release-") as made:
        root, kept = Path(made) / "code", Path(made) / "kept"
        release.extract(commit, root)
        for runbook in (LOST_PRIMARY, LOST_REGION):
            (Path(made) / runbook).mkdir()
            with told_with_a_group(root, Path(made) / runbook, runbook) as story:
                begin_failover(story, runbook)
                _keep_waiting_run(story, kept / runbook / DECLARE)
                approve(story, DECLARE)
                story.operator.json("resume", story.run, code=WAITING)
                _keep_waiting_run(story, kept / runbook / DATA_LOSS)
                approve(story, DATA_LOSS)
                story.operator.result("resume", story.run)
                _keep_package(story, kept / runbook / "finished")
        pack({folder.name: folder for folder in kept.iterdir()}, release.PLACE / commit / ARCHIVE)


if __name__ == "__main__":
    main(*sys.argv[1:])
