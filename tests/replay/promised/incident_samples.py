"""Samples of what is left after an incident: its folder, a signed closure and `drengine.lock`."""

import json
from pathlib import Path
from typing import Final

from replay.promised.kit_story import UNLOCK, KitStory
from replay.promised.release import PLACE
from replay.promised.samples import pack

ARCHIVE: Final = "incident.tar.xz"
WITH_INCIDENT: Final = sorted(path.parent.name for path in PLACE.glob(f"*/{ARCHIVE}"))
CLOSING_NOTE: Final = "done in the portal"


def write(story: KitStory, place: Path) -> None:
    """Close a manual task of a story that has ended, and write the samples into `place`."""
    folder = story.folder
    task = story.say("olga", "actions", "list")["actions"][0]["id"]
    story.say("olga", "actions", "close", task, "--note", CLOSING_NOTE, *UNLOCK)
    incident = folder / story.say("olga", "report")["folder"]
    people = story.say("olga", "people", "--export", "exported")
    trust = folder / "exported" / "trust"
    printed = {
        "people": people,
        "task": story.say("olga", "actions", "show", task)["actions"][0],
        "verification": story.say("olga", "verify", incident, "--trust", trust),
    }
    (folder / "printed.json").write_text(json.dumps(printed, indent=1))
    parts = {name: folder / name for name in ("drengine.lock", "printed.json")}
    parts["closures"] = story.kit / "closures"
    pack(parts | {"incident": incident, "trust": trust}, place / ARCHIVE)
