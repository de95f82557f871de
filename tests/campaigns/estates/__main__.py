"""Play generated incidents: `python -m campaigns.estates --seeds N [--seed S]`."""

import argparse
import os
import sys
import tempfile
import time
import traceback
from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path

from support.launcher import PRODUCT, Launcher

from campaigns.estates import single_runs
from campaigns.estates.incidents.play import Played, play
from campaigns.estates.incidents.story import (
    CONSUMERS,
    INGREDIENTS,
    LOSSES,
    MISHAPS,
    WORLD,
    Story,
    list_ingredients,
    list_trips,
    read_stored_stories,
    story_of,
)
from campaigns.estates.incidents.terminals import Machines
from campaigns.estates.teams import AZ
from campaigns.harm import count_by_harm, list_by_harm
from campaigns.parts import add_part_option
from campaigns.pool import forked_pool
from drengine.drills.processes import raise_on_termination

_BATCH = 50
_LONGEST_FAULT = 600


def main() -> int:
    """Play the seeds; return 1 if one shows a fault."""
    options = _parse_arguments()
    if options.single_runs:
        return single_runs.play_seeds(options.only, options.keep)
    stories = options.stories
    if len(stories) == 1:
        print(*stories[0].lines(), sep="\n")
    jobs = min(options.jobs, len(stories))
    print(f"Playing {len(stories)}, {jobs} at a time. Each takes one to three minutes.", flush=True)
    results: list[Played] = []
    with forked_pool(jobs) as workers:
        playing = workers.map(partial(_play, keep=options.keep, product=options.product), stories)
        for story, (played, seconds) in zip(stories, playing, strict=True):
            results.append(played)
            print(*_report(story, played, seconds, options), sep="\n", flush=True)
    print("", *_summarize(stories, results), sep="\n")
    return 1 if any(played.faults for played in results) else 0


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m campaigns.estates", description=__doc__)
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to play")
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--only", type=int, nargs="+", metavar="SEED", help="play these seeds")
    parser.add_argument(
        "--stored", action="store_true", help="play the incidents of stored.toml, or --only some"
    )
    parser.add_argument(
        "--trips", action="store_true", help="play a lost region there and back, or --only some"
    )
    add_part_option(parser)
    parser.add_argument("--jobs", type=int, default=(os.cpu_count() or 1) + 1, help="seeds at once")
    parser.add_argument(
        "--without",
        action="extend",
        nargs="+",
        default=[],
        choices=INGREDIENTS,
        metavar="INGREDIENT",
        help=f"switch these off: {', '.join(INGREDIENTS)}",
    )
    parser.add_argument("--tidy", action="store_true", help="give no seed a rough lab")
    parser.add_argument("--keep", type=Path, help="a new folder that keeps labs, homes and screens")
    parser.add_argument(
        "--product", type=Path, default=PRODUCT, help="a checkout of another version of drengine"
    )
    parser.add_argument(
        "--single-runs",
        action="store_true",
        help="play single runbooks without a kit, among unreadable subscriptions",
    )
    options = parser.parse_args()
    if min(options.seeds, options.jobs) < 1:
        parser.error("--seeds and --jobs must be 1 or more")
    if options.keep and options.keep.exists():
        parser.error(f"{options.keep} exists already; choose another folder for --keep")
    if not (options.product / "drengine" / "host" / "__init__.py").exists():
        parser.error(
            f"{options.product} is not a checkout of drengine with the packages of this one; run its own campaign instead"
        )
    if options.single_runs and (options.without or options.stored or options.product != PRODUCT):
        parser.error("--single-runs can't be combined with --without, --stored or --product")
    if not (options.single_runs or AZ.exists()):
        parser.error(f"the teams need {AZ}; 'make estates' installs it")
    if options.stored or options.trips:
        stored = list_trips() if options.trips else read_stored_stories(options.without)
        options.only = list(dict.fromkeys(options.only or stored))
        if not stored.keys() >= set(options.only):
            parser.error(f"only these seeds are stored: {', '.join(map(str, stored))}")
        options.stories = [stored[seed] for seed in options.only]
    else:
        seeds = options.only or range(options.seed, options.seed + options.seeds)
        options.only = list(dict.fromkeys(seeds))
        options.stories = [story_of(seed, options.without) for seed in options.only]
        if not options.tidy:
            options.stories = [story.maybe_rough() for story in options.stories]
    options.stories = options.part.select(options.stories, parser)
    options.only = options.part.select(options.only, parser)
    for story in options.stories:
        if story.ingredients.isdisjoint(list_ingredients(CONSUMERS)):
            parser.error(f"seed {story.seed} would have no consumer; switch less off")
    return options


@cache
def _machines(product: Path) -> Machines:
    return Machines(Launcher(product.resolve()))


def _play(story: Story, keep: Path | None, product: Path) -> tuple[Played, float]:
    began = time.monotonic()
    with raise_on_termination(), tempfile.TemporaryDirectory(prefix="drengine-") as temporary:
        folder = keep.resolve() / str(story.seed) if keep else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        try:
            played = play(story, folder, _machines(product))
        except Exception:  # the other seeds are still worth playing
            played = Played(
                faults=[f"the campaign failed: {traceback.format_exc()[-_LONGEST_FAULT:]}"]
            )
    return played, time.monotonic() - began


def _report(story: Story, played: Played, seconds: float, options: argparse.Namespace) -> list[str]:
    runs = ", ".join(played.runbooks) or "no run"
    lines = [f"seed {story.seed}: {story.loss}; {runs}; {played.ending} ({seconds:.0f} s)"]
    lines += story.describe_lab()
    world = [name for name in WORLD if name in story]
    if world:
        marked = (name if name in played.happened else f"{name} (not reached)" for name in world)
        lines.append(f"  with: {', '.join(marked)}")
    if not played.faults:
        return lines
    which = f"--stored --only {story.seed}" if options.stored else f"--seed {story.seed}"
    if options.trips:
        which = f"--trips --only {story.seed}"
    replay = f"cd tests && $OLDPWD/.venv/bin/python -m campaigns.estates {which} --keep FOLDER"
    if options.product != PRODUCT:
        replay += f" --product {options.product.resolve()}"
    if options.tidy:
        replay += " --tidy"
    if options.without:
        replay += f" --without {' '.join(options.without)}"
    lines += [f"  {line}" for line in (*story.lines(), f"{'replay:':13}{replay}")]
    return lines + list_by_harm(played.faults, _LONGEST_FAULT)


def _summarize(stories: Sequence[Story], results: Sequence[Played]) -> list[str]:
    lines = []
    for first in range(0, len(stories), _BATCH):
        batch = list(zip(stories, results, strict=True))[first : first + _BATCH]
        failed = [str(story.seed) for story, played in batch if played.faults]
        which = f": {', '.join(failed)}" if failed else ""
        lines.append(
            f"{len(failed)} of {len(batch)} seeds from {batch[0][0].seed} show a fault{which}"
        )
    lines += count_by_harm(fault for played in results for fault in played.faults)
    if len(stories) < _BATCH:
        return lines
    happened = {name for played in results for name in played.happened}
    pairs = {
        (story.loss, name)
        for story, played in zip(stories, results, strict=True)
        for name in played.happened
    }
    missing = [name for name in INGREDIENTS if name not in happened]
    missing += [
        f"{loss} with {name}" for loss in LOSSES for name in MISHAPS if (loss, name) not in pairs
    ]
    if missing:
        return [*lines, f"These didn't occur: {', '.join(missing)}"]
    return [*lines, "Every ingredient has occurred, and every loss with every mishap."]


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("Interrupted.")
