"""Samples of what the scheduled jobs of a release have, and of a rebuild that was cancelled.

The first archive has a kit with a standby, its jobs' files and roles, and the commands that assign
those roles. The second has the home of a rebuild that was cancelled between its upload and its
restore.

Run as `python -m replay.promised.job_samples COMMIT` in `tests/`, on a machine that is named as
`replay.promised` describes.
"""

import json
import shutil
import socket
import sys
import tempfile
from pathlib import Path
from typing import Final

from replay.promised import release
from replay.promised.__main__ import HOST
from replay.promised.kit_story import KitStory, told_with_a_kit
from replay.promised.samples import pack
from replay.promised.story import GATE, SOURCE, Story, open_story, to_the_gate

JOBS: Final = "jobs.tar.xz"
CANCELLED: Final = "cancelled.tar.xz"
WITH_JOBS: Final = sorted(path.parent.name for path in release.PLACE.glob(f"*/{JOBS}"))
STANDBY: Final = f"{SOURCE}-standby"

_WITHOUT_KEYS: Final = shutil.ignore_patterns("locks", "me", "*.key")


def _write_jobs(story: KitStory, place: Path) -> None:
    folder = story.folder
    story.program.json("lab", "disaster", "standby-built")
    story.create_kit()
    story.check()
    before = set(folder.iterdir())
    printed = {
        scheduler: story.say("olga", "check", "--schedule", scheduler)
        for scheduler in ("systemd", "cron", "github")
    }
    (folder / "printed.json").write_text(json.dumps(printed, indent=1))
    written = {path.name for path in set(folder.iterdir()) - before}
    shutil.copytree(folder / "olga", folder / "home", ignore=_WITHOUT_KEYS)
    names = {*written, "home", "kit", "drengine.yaml", "drengine.lock", "drengine-roles"}
    pack({name: folder / name for name in sorted({*names, "lab/clock.json"})}, place / JOBS)


def _write_cancelled(story: Story, place: Path) -> None:
    say, folder = story.operator, story.folder
    to_the_gate(story)
    assert GATE in [step for _, step, _, _ in story.waiting()]
    story.go_on("approve-restore")
    assert story.count_effects(["hsm.domain.upload", "hsm.restore"]) == {
        "hsm.domain.upload": 1,
        "hsm.restore": 0,
    }
    say.result("cancel", story.run, "--reason", "wrong backup", "--yes")
    say.json("lab", "clock", "--speed", 0)
    (folder / "printed.json").write_text(json.dumps(say.json("status", story.run), indent=1))
    shutil.copytree(story.home, folder / "home", ignore=_WITHOUT_KEYS)
    names = ("home", "trust", "printed.json", "lab/clock.json")
    pack({name: folder / name for name in names}, place / CANCELLED)


def main(commit: str) -> None:
    """Have the code of `commit` write the samples."""
    if socket.gethostname() != HOST:
        sys.exit(f"This machine must be called {HOST}. {__doc__}")
    with tempfile.TemporaryDirectory(prefix="release-") as made:
        root, rebuild = Path(made) / "code", Path(made) / "rebuild"
        release.extract(commit, root, "requirements.lock", ".ci")
        with told_with_a_kit(root, Path(made) / "estate") as estate:
            _write_jobs(estate, release.PLACE / commit)
        rebuild.mkdir()
        with open_story(root, rebuild) as story:
            _write_cancelled(story, release.PLACE / commit)


if __name__ == "__main__":
    main(*sys.argv[1:])
