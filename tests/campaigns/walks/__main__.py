"""Play generated walks: `python -m campaigns.walks --seeds N [--seed S]`."""

import argparse
import sys
import tempfile
import time
import traceback
from functools import cache, partial
from pathlib import Path

from support.launcher import PRODUCT, Launcher

from campaigns.estates.incidents.terminals import Machines
from campaigns.harm import count_by_harm, list_by_harm
from campaigns.parts import add_part_option
from campaigns.pool import forked_pool
from campaigns.walks.play import Seen, compare_with_known, play
from campaigns.walks.route import Route, read_stored_routes, route_of
from drengine.drills.processes import raise_on_termination

_PROGRAM = "python -m campaigns.walks"


def main() -> int:
    """Play the seeds; return 1 if one shows a fault."""
    options = _parse_arguments()
    routes, failed, all_faults = options.routes, [], []
    with forked_pool(min(options.jobs, len(routes))) as workers:
        playing = workers.map(partial(_play, keep=options.keep), routes)
        for route, (faults, seconds) in zip(routes, playing, strict=True):
            print(f"seed {route.seed}: {route.describe()}")
            print(f"  {', '.join(event.kind for event in route.events)} ({seconds:.0f} s)")
            for number, rule in sorted(route.known_faults):
                print(f"  known fault: rule {rule} after event {number}")
            print("".join(f"{line}\n" for line in list_by_harm(faults)), end="", flush=True)
            all_faults += faults
            if faults:
                failed.append(route)
    print(
        f"\n{len(failed)} of {len(routes)} walks show a fault.",
        *count_by_harm(all_faults),
        sep="\n",
    )
    if failed:
        which = "--stored --only" if options.stored else "--only"
        seeds = (route.seed for route in failed)
        print(f"Replay: cd tests && $OLDPWD/.venv/bin/{_PROGRAM} --keep FOLDER {which}", *seeds)
    if failed and not options.stored:
        print("For tests/campaigns/walks/stored.toml:", *map(Route.to_toml, failed), sep="\n")
    return 1 if failed else 0


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=_PROGRAM, description=__doc__)
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to play")
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--only", type=int, nargs="+", metavar="SEED", help="play these seeds")
    parser.add_argument(
        "--stored", action="store_true", help="play the walks of stored.toml, or --only some"
    )
    add_part_option(parser)
    parser.add_argument("--jobs", type=int, default=1, help="walks at once")
    parser.add_argument("--keep", type=Path, help="a new folder that keeps labs, homes and screens")
    options = parser.parse_args()
    if min(options.seeds, options.jobs) < 1:
        parser.error("--seeds and --jobs must be 1 or more")
    if options.keep and options.keep.exists():
        parser.error(f"{options.keep} exists already; choose another folder for --keep")
    if options.stored:
        stored = read_stored_routes()
        if not stored or not stored.keys() >= set(options.only or ()):
            parser.error(f"the stored seeds are: {', '.join(map(str, stored)) or 'none'}")
        options.routes = [stored[seed] for seed in dict.fromkeys(options.only or stored)]
    else:
        seeds = options.only or range(options.seed, options.seed + options.seeds)
        options.routes = list(map(route_of, dict.fromkeys(seeds)))
    options.routes = options.part.select(options.routes, parser)
    return options


@cache
def _machines() -> Machines:
    return Machines(Launcher(PRODUCT))


def _play(route: Route, keep: Path | None) -> tuple[list[str], float]:
    began = time.monotonic()
    seen: list[Seen] = []
    with raise_on_termination(), tempfile.TemporaryDirectory(prefix="drengine-") as temporary:
        folder = keep.resolve() / str(route.seed) if keep else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        try:
            for fault in play(route, folder, _machines()):
                seen.append(fault)  # noqa: PERF402 - an exception must not lose the earlier ones
            faults = compare_with_known(seen, route)
        except Exception:  # the other seeds are still worth playing
            faults = [*map(Seen.with_harm, seen), f"the walk broke off: {traceback.format_exc(-2)}"]
    return faults, time.monotonic() - began


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("Interrupted.")
