"""Samples of what a release leaves in PostgreSQL, and of files that no recovery writes.

Run as `python -m replay.promised.fleet_samples COMMIT` in `tests/`, on a machine that is named as
`replay.promised` describes. It needs PostgreSQL and Redis.

A worker of that commit runs a campaign of two drills. One ends, and one waits at its gate. After
the worker has gone, that gate is approved and a third run is submitted: no process has read either.
Where the release has holds, everything is then held, and the third run is released.
"""

import json
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

from replay.promised import release
from replay.promised.__main__ import HOST
from replay.promised.program import Program
from replay.promised.samples import pack
from replay.promised.story import PASSPHRASE, SOURCE, Story, client_environment, open_story
from support.brokers import Redis
from support.postgres_server import running

ARCHIVE: Final = "fleet.tar.xz"
READINGS: Final = {
    "runs": ("status", "--all"),
    "fleet": ("fleet", "status", "--all"),
    "campaign": ("fleet", "campaign", "report", "yearly"),
    "standing": ("approval", "show", "standing.json", "--trust", "trust"),
    "answers": ("lab", "compare", "answers", "--with", "answers"),
}
"""Commands that read the samples. What the release printed for each is stored with them."""

APPROVE: Final = ("agree", "--as", "bruno", "--role", "security-officer", "--yes")
_PARTS: Final = ("database.sql", "printed.json", "yearly.yaml", "standing.json", "trust", "answers")
_RUNBOOK: Final = """\
apiVersion: drengine/v1
kind: Runbook
name: talk
title: Agree on an HSM
inputs:
  target_hsm: {type: hsm_name}
steps:
  - id: agree
    title: Agree
    gate: {roles: [security-officer], ask: "Is it fine?"}
"""
_CAMPAIGN: Final = """\
apiVersion: drengine/v1
kind: Campaign
name: yearly
runbook: {runbook}
class: drill
from: 2026-01-01T00:00:00Z
until: 2099-01-01T00:00:00Z
at_once: 2
hsms:
  - {{name: one, inputs: {{target_hsm: new-hsm-1}}}}
  - {{name: two, inputs: {{target_hsm: new-hsm-2}}}}
"""


def _until(comes: Callable[[], Any]) -> Any:
    ends = time.monotonic() + 200
    while not (found := comes()):
        assert time.monotonic() < ends, "the worker does not get on"
        time.sleep(0.5)
    return found


@contextmanager
def _worker(root: Path, folder: Path, env: dict[str, str]) -> Iterator[None]:
    words = [sys.executable, "-P", "-m", "drengine", "fleet", "worker", "--name", "worker"]
    with subprocess.Popen(words, env={**env, "PYTHONPATH": str(root)}, cwd=folder) as process:
        try:
            yield
        finally:
            process.terminate()


def _use_the_fleet(say: Program, folder: Path, env: dict[str, str]) -> None:
    def runs(status: str) -> list[str]:
        found = say.json("status", "--all")["runs"]
        return [row["run"] for row in found if row["status"] == status]

    runbook, campaign, plan = (folder / name for name in ("talk.yaml", "yearly.yaml", "plan.json"))
    runbook.write_text(_RUNBOOK)
    campaign.write_text(_CAMPAIGN.format(runbook=runbook))
    with _worker(say.root, folder, env):
        say.run("fleet", "campaign", campaign)
        say.run("approve", _until(lambda: runs("waiting"))[0], *APPROVE)
        _until(lambda: any(one["tested"] for one in say.json(*READINGS["campaign"])["drills"]))
        (waiting,) = _until(lambda: runs("waiting"))
    say.run("plan", runbook, "--class", "drill", "--input", "target_hsm=new-hsm-3", "--out", plan)
    (submitted,) = say.json("fleet", "submit", plan)["runs"]
    say.run("approve", waiting, *APPROVE)
    if "fleet hold" in say.ask("commands"):
        say.run("fleet", "hold", "--reason", "a snapshot was restored")
        say.run("fleet", "release", submitted, "--as", "Ada", "--reason", "it has sent nothing")


def _write_files(story: Story) -> None:
    say = story.operator
    story.enter("ada", "--role", "security-officer")
    say.json("key", "trust-address", story.trust, "https://recovery.contoso.com")
    until = time.strftime("%Y-%m-%d", time.gmtime(time.time() + 300 * 86_400))
    words = story.signs("--role", "security-officer", "--until", until, "--out", "standing.json")
    say.json("approval", "standing", SOURCE, f"{SOURCE}-standby", *words, env=PASSPHRASE)
    say.json("inventory", "--hsm", SOURCE, "--out", "inventory.json", "--record-answers", "answers")


def _pack(story: Story, place: Path) -> None:
    folder = story.folder
    # Of the lab, only its clock and the subscription that names its schema: the rest has keys.
    (folder / "lab.json").write_text(json.dumps({"subscription": story.lab["subscription"]}))
    parts = {name: folder / name for name in (*_PARTS, "lab/clock.json")}
    pack(parts | {"lab/identity.json": folder / "lab.json"}, place / ARCHIVE)


def main(commit: str) -> None:
    """Have the code of `commit` write the samples."""
    if socket.gethostname() != HOST:
        sys.exit(f"This machine must be called {HOST}. {__doc__}")
    with tempfile.TemporaryDirectory(prefix="release-") as made, running() as server:
        root, folder = Path(made) / "code", Path(made) / "fleet"
        folder.mkdir()
        release.extract(commit, root)
        with open_story(root, folder) as story, Redis(folder / "redis") as broker:
            story.operator.run("lab", "clock", "--speed", "1")
            _write_files(story)
            env = client_environment(story.operator, folder) | {
                "DRENGINE_AUTH": "environment",
                "DRENGINE_DATABASE": server.url,
                "DRENGINE_BROKER": broker.url,
            }
            with closing(Program(root, folder, env)) as say:
                _use_the_fleet(say, folder, env)
                say.run("lab", "clock", "--speed", "0")
                printed = {name: say.json(*words) for name, words in READINGS.items()}
            (folder / "printed.json").write_text(json.dumps(printed, indent=1))
            dump = ["pg_dump", "--no-owner", "--inserts", "--file", folder / "database.sql"]
            subprocess.run([*dump, server.url], check=True)
            _pack(story, release.PLACE / commit)


if __name__ == "__main__":
    main(*sys.argv[1:])
