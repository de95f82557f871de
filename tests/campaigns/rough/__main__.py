"""Play seeds of each recovery in a rough lab, and print how they differ from the ordinary one."""

import argparse
import json
import sys
import tempfile
from dataclasses import asdict
from pathlib import Path

from campaigns.rough.play import RECOVERIES, Ending, hold, is_safe_stop, list_differences
from drengine.lab.rough_kinds import choose_kinds


def ordinary_ending(recovery: str, estate: str, folder: Path) -> Ending:
    """Return the ending in the ordinary lab. A kept folder has it from an earlier time."""
    file = folder / "ending.json"
    if not file.exists():
        file.write_text(json.dumps(asdict(hold(recovery, {}, folder, estate)), indent=1))
    return Ending(**json.loads(file.read_text()))


def play_seed(recovery: str, seed: int, options: argparse.Namespace, folder: Path) -> bool:
    """Play and print one seed; return whether it passed."""
    ordinary = ordinary_ending(recovery, options.estate, folder / recovery)
    settings = {"rough": seed, "rough_kinds": options.kinds}
    rough = hold(recovery, settings, folder / f"{recovery}-{seed}", options.estate)
    differences = list_differences(ordinary, rough)
    if not differences:
        outcome = "same"
    elif is_safe_stop(ordinary, rough):
        outcome = "limited by a refused read"
    else:
        outcome = f"FAILED; repeat it with --only {recovery} --first {seed} --seeds 1 --keep FOLDER"
    kinds = ", ".join(choose_kinds(seed, options.kinds))
    print(f"{recovery} {seed} ({kinds}): {outcome}", *differences, sep="\n    ", flush=True)
    return not outcome.startswith("FAILED")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m campaigns.rough", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=RECOVERIES, default=list(RECOVERIES))
    parser.add_argument("--seeds", type=int, default=5, help="how many for each recovery")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--kinds", default="", help="the lab's setting rough_kinds")
    parser.add_argument("--estate", default="", help="such as landing-zone")
    parser.add_argument("--keep", type=Path, help="the folder for output and evidence")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        passed = [
            play_seed(recovery, seed, options, options.keep or Path(temporary))
            for recovery in options.only
            for seed in range(options.first, options.first + options.seeds)
        ]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
