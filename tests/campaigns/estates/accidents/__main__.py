"""Play generated accidents: `python -m campaigns.estates.accidents --seeds N [--seed S]`."""

import argparse
import sys
import tempfile
import time
import traceback
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache, partial
from itertools import count, islice
from pathlib import Path

from support.launcher import PRODUCT, Launcher

from campaigns.estates.accidents.play import PlayedAccident, play
from campaigns.estates.accidents.story import LINKS, Accident, accident_of, read_stored_accidents
from campaigns.estates.accidents.vault_play import play_in_vaults
from campaigns.estates.accidents.vault_story import has_vaults, vault_accident_of
from campaigns.estates.incidents.terminals import Machines
from campaigns.estates.teams import AZ
from campaigns.harm import count_by_harm, list_by_harm
from campaigns.parts import add_part_option
from campaigns.pool import forked_pool
from drengine.drills.processes import raise_on_termination

_PROGRAM = "python -m campaigns.estates.accidents"


def main() -> int:
    """Play the seeds; return 1 if one shows a fault."""
    options = _parse_arguments()
    accidents = options.accidents
    results = {}
    with forked_pool(min(options.jobs, len(accidents))) as workers:
        playing = workers.map(partial(_play, keep=options.keep), accidents)
        for accident, (played, seconds) in zip(accidents, playing, strict=True):
            results[accident] = played
            print(*_report(accident, played, seconds), sep="\n", flush=True)
    failed = [accident.story.seed for accident, played in results.items() if played.faults]
    print("", *_summarize_minutes(results), sep="\n")
    harms = count_by_harm(fault for played in results.values() for fault in played.faults)
    print(f"{len(failed)} of {len(results)} seeds show a fault.", *harms, sep="\n")
    if failed:
        which = "--stored --only" if options.stored else "--only"
        which = f"--tidy {which}" if options.tidy else which
        print(f"Replay: cd tests && $OLDPWD/.venv/bin/{_PROGRAM} --keep FOLDER {which}", *failed)
    return 1 if failed else 0


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=_PROGRAM, description=__doc__)
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to play")
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--only", type=int, nargs="+", metavar="SEED", help="play these seeds")
    parser.add_argument(
        "--stored", action="store_true", help="play the accidents of stored.toml, or --only some"
    )
    parser.add_argument("--vaults", action="store_true", help="play only seeds with vaults")
    add_part_option(parser)
    parser.add_argument("--jobs", type=int, default=1, help="seeds at once")
    parser.add_argument("--tidy", action="store_true", help="give no seed a rough lab")
    parser.add_argument("--keep", type=Path, help="a new folder that keeps labs, homes and screens")
    options = parser.parse_args()
    if min(options.seeds, options.jobs) < 1:
        parser.error("--seeds and --jobs must be 1 or more")
    if options.keep and options.keep.exists():
        parser.error(f"{options.keep} exists already; choose another folder for --keep")
    if not AZ.exists():
        parser.error(f"the teams need {AZ}; 'make accidents' installs it")
    if options.stored:
        stored = read_stored_accidents()
        if not stored.keys() >= set(options.only or ()):
            parser.error(f"only these seeds are stored: {', '.join(map(str, stored))}")
        options.accidents = [stored[seed] for seed in dict.fromkeys(options.only or stored)]
    else:
        wanted = (seed for seed in count(options.seed) if has_vaults(seed) or not options.vaults)
        options.accidents = [
            vault_accident_of(seed) if has_vaults(seed) else accident_of(seed)
            for seed in dict.fromkeys(options.only or islice(wanted, options.seeds))
        ]
        if not options.tidy:
            options.accidents = [
                replace(accident, story=accident.story.maybe_rough())
                for accident in options.accidents
            ]
    if options.vaults:
        options.accidents = [accident for accident in options.accidents if accident.vaults]
    if not options.accidents:
        parser.error("none of these seeds has vaults")
    options.accidents = options.part.select(options.accidents, parser)
    return options


@cache
def _machines() -> Machines:
    return Machines(Launcher(PRODUCT))


def _play(accident: Accident, keep: Path | None) -> tuple[PlayedAccident, float]:
    began = time.monotonic()
    with raise_on_termination(), tempfile.TemporaryDirectory(prefix="drengine-") as temporary:
        folder = keep.resolve() / str(accident.story.seed) if keep else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        try:
            played = (play_in_vaults if accident.vaults else play)(accident, folder, _machines())
        except Exception:  # the other seeds are still worth playing
            played = PlayedAccident(faults=[f"the campaign failed: {traceback.format_exc(-2)}"])
    return played, time.monotonic() - began


def _report(accident: Accident, played: PlayedAccident, seconds: float) -> Iterator[str]:
    yield f"seed {accident.story.seed}: {accident.describe()}"
    yield from accident.story.describe_lab()
    parts = [", ".join(played.runbooks) or "no run", played.ending]
    parts += [f"{event} after {minutes:.1f} min" for event, minutes in _list_minutes(played)]
    yield f"  {'; '.join(parts)} ({seconds:.0f} s)"
    yield from list_by_harm(played.faults)


def _list_minutes(played: PlayedAccident) -> list[tuple[str, float]]:
    events = {"alarm": played.alarm_minutes, "repair sent": played.repair_minutes}
    return [(event, minutes) for event, minutes in events.items() if minutes is not None]


def _summarize_minutes(results: Mapping[Accident, PlayedAccident]) -> Iterator[str]:
    measured = defaultdict(list)
    for accident, played in results.items():
        if played.alarm_minutes is not None and not (accident.story.is_rough or accident.vaults):
            for event, minutes in _list_minutes(played):
                measured[_name_case(accident), event].append(minutes)
    if measured:
        yield "Minutes from the accident, with the probe and a two-minute approval:"
    for (case, event), values in sorted(measured.items()):
        yield f"  {case}: {event} {min(values):.1f} to {max(values):.1f} (seeds: {len(values)})"


def _name_case(accident: Accident) -> str:
    other_links = {LINKS[kind] for kind in accident.disasters} - {"key", "role"}
    if other_links:
        return " and ".join(sorted(other_links))
    if accident.is_outside:
        return "key or role, outside the firewall"
    return "key or role, only Administrator" if accident.is_only_administrator else "key or role"


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("Interrupted.")
