"""Samples of a kit and of its operator's home, while a follow-up run waits at two gates.

Ines has answered one gate through the kit, and no process has read her reply. A notification is
unsent, and the result of the last daily check is queued, because the kit was down.
"""

import json
import shutil
from pathlib import Path
from typing import Final

from replay.promised.kit_story import HAS_FINDINGS, UNLOCK, KitStory
from replay.promised.release import PLACE
from replay.promised.samples import pack
from replay.promised.story import WAITING

ARCHIVE: Final = "kit.tar.xz"
WITH_KIT: Final = sorted(path.parent.name for path in PLACE.glob(f"*/{ARCHIVE}"))
ANSWERED_GATE: Final = "approve-changes"

READINGS: Final = {
    "runs": ("status", "--all"),
    "people": ("people",),
    "requests": ("approve", "--as", "ivan"),
    "notifications": ("notifications",),
}
"""Commands that read the samples in Olga's home. What the release printed is stored with them."""

_PARTS: Final = ("kit", "drengine.yaml", "ours.yaml", "printed.json", "lab/clock.json")


def write(story: KitStory, place: Path) -> None:
    """Write the samples into a release's folder. The story can continue afterwards."""
    folder = story.folder
    # These variables are unset, so the notification stays in the outbox.
    (folder / "oncall.yaml").write_text("- webhook: env:HOOK_URL\n  secret: env:HOOK_SECRET\n")
    story.say("olga", "resume", "--notify", "oncall.yaml", *UNLOCK, code=WAITING)
    story.approve("ines", story.requests("ines")[ANSWERED_GATE])
    story.requests("ines")  # no process takes the answer now, so the list always shows one
    _check_while_the_kit_is_down(story)

    story.set_speed(0)
    printed = {name: story.say("olga", *words) for name, words in READINGS.items()}
    (folder / "printed.json").write_text(json.dumps(printed, indent=1))
    # Private keys stay behind. Sealed bundles have samples of their own.
    left_out = shutil.ignore_patterns("locks", "me", "*.key", "evidence")
    shutil.copytree(folder / "olga", folder / "home", ignore=left_out)
    pack({name: folder / name for name in (*_PARTS, "home")}, place / ARCHIVE)
    story.set_speed()


def _check_while_the_kit_is_down(story: KitStory) -> None:
    away = story.kit.rename(story.folder / "away")
    story.say("olga", "check", code=HAS_FINDINGS)
    away.rename(story.kit)
