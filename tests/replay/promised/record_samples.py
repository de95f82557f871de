"""Samples of a signed-off test record, and of the probe's state before and after a key is lost.

Run as `python -m replay.promised.record_samples COMMIT` in `tests/`, on a machine that is named as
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
from replay.promised.kit_story import HAS_FINDINGS, UNLOCK, KitStory, told_with_a_kit
from replay.promised.samples import pack

ARCHIVE: Final = "record.tar.xz"
WITH_RECORD: Final = sorted(path.parent.name for path in release.PLACE.glob(f"*/{ARCHIVE}"))
PURPOSE: Final = "Yearly recovery test"
SIGN_OFF: Final = "Result accepted"

_RUNBOOK: Final = """\
apiVersion: drengine/v1
kind: Runbook
name: exercise
title: Test our application
inputs:
  source_hsm: {type: hsm_name, default: contoso--hsm}
steps:
  - id: our-check
    title: Test our application
    action: command
    with: {run: ["true"], read_only: true}
"""


def _write_record(story: KitStory, place: Path) -> None:
    folder = story.folder
    (folder / "exercise.yaml").write_text(_RUNBOOK)
    story.say("olga", "plan", "exercise.yaml", "--class", "drill")
    run = story.say("olga", "run", "plan.json", *UNLOCK)["run"]
    written = story.say("olga", "report", run, "--purpose", PURPOSE, "--test-every", "365d")
    bundle = Path(written["folder"], run)
    story.say("olga", "evidence", "seal", run, "--out", bundle, *UNLOCK)
    review = ("--as", "ines", "--role", "management", "--finding", SIGN_OFF)
    story.say("ines", "evidence", "review", bundle, *review, *UNLOCK)
    story.say("olga", "people", "--export", "exported")
    story.set_speed(0)
    (folder / "printed.json").write_text(json.dumps(story.say("olga", "report", run), indent=1))
    left_out = shutil.ignore_patterns("locks", "me", "*.key", "kits")
    shutil.copytree(folder / "olga", folder / "home", ignore=left_out)
    parts = {name: folder / name for name in ("home", "printed.json", "lab/clock.json")}
    pack(parts | {"trust": folder / "exported" / "trust"}, place / ARCHIVE)
    story.set_speed()


def _add_address(story: KitStory) -> None:
    """A loss is stored only once it is queued. These variables are unset, so nothing is sent."""
    with (story.folder / "drengine.yaml").open("a") as config:
        config.write("notify:\n  - {webhook: 'env:HOOK_URL', secret: 'env:HOOK_SECRET'}\n")
    story.say("olga", "init", "--yes", *UNLOCK)


def _write_probe(story: KitStory, file: Path, code: int) -> None:
    story.say("olga", "check", "--probe", code=code)
    (state,) = (story.folder / "olga" / "probe").glob("[!t]*.json")
    shutil.copyfile(state, file)


def main(commit: str) -> None:
    """Have the code of `commit` write the samples."""
    if socket.gethostname() != HOST:
        sys.exit(f"This machine must be called {HOST}. {__doc__}")
    with tempfile.TemporaryDirectory(prefix="release-") as made:
        root = Path(made) / "code"
        release.extract(commit, root)
        with told_with_a_kit(root, Path(made) / "estate") as story:
            story.create_kit()
            _write_record(story, release.PLACE / commit)
            _add_address(story)
            story.check()
            _write_probe(story, release.PLACE / "probe" / f"{commit}-usable.json", 0)
            story.program.json("lab", "disaster", "key-disabled", "--target", "tde")
            _write_probe(story, release.PLACE / "probe" / f"{commit}-unusable.json", HAS_FINDINGS)


if __name__ == "__main__":
    main(*sys.argv[1:])
