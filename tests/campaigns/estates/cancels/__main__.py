"""Cancel each way to recover at each of its moments; `play` has the rules."""

import argparse
import os
import shlex
import sys
import tempfile
import traceback
from functools import cache, partial
from pathlib import Path
from random import Random

from support.launcher import PRODUCT, Launcher

from campaigns.estates.cancels.play import NAMES, Cancelled, play
from campaigns.estates.incidents.terminals import Machines
from campaigns.harm import list_by_harm
from campaigns.parts import add_part_option
from campaigns.pool import forked_pool
from drengine.drills.processes import raise_on_termination

_LONGEST_FAULT = 600


def main() -> int:
    """Play the stories; return 1 if one shows a fault."""
    parser = argparse.ArgumentParser("python -m campaigns.estates.cancels", description=__doc__)
    parser.add_argument("--ways", nargs="+", choices=NAMES, default=NAMES)
    parser.add_argument("--at", nargs="+", metavar="MOMENT", help="cancel only at these")
    parser.add_argument("--sample", type=int, help="cancel each way at so many moments")
    parser.add_argument("--seed", type=int, default=0, help="chooses the sample")
    parser.add_argument("--jobs", type=int, default=(os.cpu_count() or 1) + 1, help="at once")
    parser.add_argument("--keep", type=Path, help="a new folder that keeps labs, homes and screens")
    add_part_option(parser)
    options = parser.parse_args()
    play_story = partial(_play, keep=options.keep)
    stories = [(way, moment) for way in options.ways for moment in options.at or ()]
    failed = 0
    with forked_pool(options.jobs) as workers:
        plain = [] if options.at else [(way, "") for way in options.ways]
        for (way, _), played in zip(plain, workers.map(play_story, plain), strict=True):
            failed += _report(way, "", played)
            moments = sorted(played.moments)  # parallel steps pass them in any order
            if options.sample is not None:
                count = min(options.sample, len(moments))
                moments = Random(f"{options.seed}/{way}").sample(moments, count)
            stories += [(way, moment) for moment in moments]
        stories = options.part.select(stories, parser) if stories else []
        for story, played in zip(stories, workers.map(play_story, stories), strict=True):
            failed += _report(*story, played)
    print(f"{failed} of {len(plain) + len(stories)} stories show a fault.")
    return 1 if failed else 0


@cache
def _machines() -> Machines:
    return Machines(Launcher(PRODUCT))


def _play(story: tuple[str, str], keep: Path | None) -> Cancelled:
    name = "-".join(filter(None, story)).replace("/", "-").replace(":", "-")
    with raise_on_termination(), tempfile.TemporaryDirectory(prefix="drengine-") as temporary:
        folder = keep.resolve() / name if keep else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        try:
            return play(*story, folder, _machines())
        except Exception:  # the other stories are still worth playing
            failure = traceback.format_exc()[-_LONGEST_FAULT:]
            return Cancelled(faults=[f"the campaign failed: {failure}"])


def _report(way: str, moment: str, played: Cancelled) -> bool:
    """Print how a story went; return whether it shows a fault."""
    if not moment:
        print(f"{way} without a cancel: {len(played.moments)} moments")
    else:
        print(f"{way} at {moment}{'' if played.was_killed else ' (not reached)'}")
    if played.faults and moment:
        which = f"--ways {way} --at {shlex.quote(moment)} --keep FOLDER"
        print(f"  replay: cd tests && $OLDPWD/.venv/bin/python -m {__package__} {which}")
    for line in list_by_harm(played.faults, _LONGEST_FAULT):
        print(line)
    sys.stdout.flush()
    return bool(played.faults)


if __name__ == "__main__":
    sys.exit(main())
