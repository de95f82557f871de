"""A sample of the state of the scan's alarm, with a silent vault and a disabled key reported.

Run as `python -m replay.promised.alarm_samples COMMIT` in `tests/`.
"""

import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from replay.promised import release
from replay.promised.story import Story, open_story
from support.webhook import SECRET, Hook

FILE: Final = "alarm-state.json"
WITH_ALARM: Final = sorted(path.parent.name for path in release.PLACE.glob(f"*/{FILE}"))
SILENT, DISABLED = "kv-silent", "kv-disabled"

_ESTATE: Final = f"""\
keys: [{{name: unused}}]
groups: []
vaults:
  - {{name: {SILENT}, location: westeurope, keys: [{{name: tde}}]}}
  - {{name: {DISABLED}, location: westeurope, keys: [{{name: tde}}]}}
standalone:
  - {{name: mi-a, location: westeurope, databases: [sales], key: tde, vault: {SILENT}}}
  - {{name: mi-b, location: westeurope, databases: [orders], key: tde, vault: {DISABLED}}}
"""


@dataclass(frozen=True)
class AlarmJob:
    """The scheduled scan of one lab, and its webhook."""

    story: Story
    hook: Hook

    def run(self) -> list[str]:
        """Run the job once, and return the type of each event that it has sent."""
        self.hook.taken.clear()
        words = ("scan", "--notify", "addresses.yaml", "--fail-on", "outage")
        self.story.operator.call(*words, env={"HOOK_SECRET": SECRET})
        return [event["type"].removeprefix("drengine.") for event in self.hook.events]

    def cause_outages(self) -> None:
        """Make one vault silent, and disable the other one's key."""
        say = self.story.operator
        say.json("lab", "disaster", "vault-outage", "--target", SILENT)
        say.json("lab", "disaster", "key-disabled", "--target", f"{DISABLED}:tde")

    @property
    def state_file(self) -> Path:
        """The file that the job's first run has written."""
        (file,) = (self.story.home / "alarm").glob("*.json")
        return file


@contextmanager
def open_job(root: Path, folder: Path) -> Iterator[AlarmJob]:
    """Start a lab in real time, with the drengine in `root`."""
    hook = Hook()
    (folder / "estate.yaml").write_text(_ESTATE)
    (folder / "addresses.yaml").write_text(hook.entry)
    options = ("--speed", 1, "--estate", folder / "estate.yaml", "--set", "graph_lag=0")
    with closing(hook), open_story(root, folder, *options) as story:
        yield AlarmJob(story, hook)


def main(commit: str) -> None:
    """Have the code of `commit` write the sample."""
    with tempfile.TemporaryDirectory(prefix="release-") as made:
        root = Path(made) / "code"
        release.extract(commit, root)
        with open_job(root, Path(made)) as job:
            assert job.run() == []
            job.cause_outages()
            assert job.run() == ["probe.unusable"] * 2
            shutil.copyfile(job.state_file, release.PLACE / commit / FILE)


if __name__ == "__main__":
    main(*sys.argv[1:])
