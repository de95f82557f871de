"""Fail each kind of read in turn: `python -m campaigns.failed_reads [--only PATTERN]`."""

import argparse
import json
import re
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from campaigns.failed_reads.judge import Play, judge
from campaigns.failed_reads.running import RunningPlay, judge_run, open_running_campaign
from campaigns.failed_reads.scenes import Campaign, name_play
from campaigns.failed_reads.stage import open_stage
from campaigns.pool import forked_pool

_LONGEST_REASON = 300


def main() -> int:
    """Play the campaign; return 1 if a play is wrong, or if none was played."""
    parser = argparse.ArgumentParser(prog="python -m campaigns.failed_reads", description=__doc__)
    parser.add_argument(
        "--only",
        default="",
        type=re.compile,
        metavar="PATTERN",
        help="a regular expression for names of plays, such as 'check bystander 403'",
    )
    parser.add_argument(
        "--part",
        choices=("commands", "running"),
        help="only the commands that read, or only the recoveries that run",
    )
    parser.add_argument("--jobs", type=int, default=1, help="how many labs to use")
    parser.add_argument("--keep", type=Path, help="a folder for the output of the wrong plays")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be 1 or more")
    started = time.monotonic()
    with forked_pool(options.jobs) as pool:
        shares = [pool.submit(_play_share, options, number) for number in range(options.jobs)]
        counts = sum((share.result() for share in shares), Counter[str]())
    wrong = counts.pop("wrong", 0)
    print(", ".join(f"{scene}: {count}" for scene, count in counts.items()))
    print(f"{wrong} of {counts.total()} plays are wrong ({time.monotonic() - started:.0f} s).")
    if wrong:
        print("Repeat one: make failed-reads READS_ARGS=\"--only 'NAME' --keep FOLDER\"")
    return 1 if wrong or not counts else 0


def _play_share(options: argparse.Namespace, number: int) -> Counter[str]:
    counts = Counter[str]()
    with tempfile.TemporaryDirectory(prefix="drengine-failed-reads-") as folder:
        if options.part != "running":
            with open_stage(Path(folder, "commands")) as stage:
                counts += _play_chosen(Campaign(stage), judge, options, number)
        if options.part != "commands":
            with open_running_campaign(Path(folder, "running")) as campaign:
                counts += _play_chosen(campaign, judge_run, options, number)
    return counts


def _play_chosen(
    campaign: Any, find_wrong: Callable[[Any], list[str]], options: argparse.Namespace, number: int
) -> Counter[str]:
    counts = Counter[str]()
    chosen = [play for play in campaign.list_plays() if _is_chosen(name_play(*play), options)]
    for scene, failure in chosen[number :: options.jobs]:
        if number == 0 and not counts[scene]:
            print(f"Playing {scene} …", flush=True)
        play = campaign.play(scene, failure)
        counts[scene] += 1
        if reasons := find_wrong(play):
            counts["wrong"] += 1
            lines = (f"  {reason[:_LONGEST_REASON]}" for reason in reasons)
            print("\n".join([f"WRONG {name_play(scene, failure)}", *lines]), flush=True)
            if options.keep:
                _keep(play, options.keep)
    return counts


def _is_chosen(name: str, options: argparse.Namespace) -> bool:
    # A name has `*`, and can still be pasted as it is.
    return name == options.only.pattern or bool(options.only.search(name))


def _keep(play: Play | RunningPlay, folder: Path) -> None:
    name = re.sub(r"\W+", "-", name_play(play.scene, play.failure))
    parts = ("outcome", "usual") if isinstance(play, Play) else ("failing", "resumed")
    document = {part: asdict(getattr(play, part)) for part in parts}
    folder.mkdir(parents=True, exist_ok=True)
    (folder / f"{name}.json").write_text(json.dumps(document, indent=2))


if __name__ == "__main__":
    sys.exit(main())
