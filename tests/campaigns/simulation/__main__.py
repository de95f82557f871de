"""Run many seeds: `python -m campaigns.simulation --seeds 100000 --jobs 2`, or one: `python -m campaigns.simulation --seed 7`.

With `--seed`, `--told` prints the whole story line by line. One seed in ten also plays the other
stories; `adoption` is a recovery into the HSM of an earlier run. `--runbook` plays only one.
"""

import argparse
import collections
import functools
import gc
import sys
import time
from collections.abc import Callable, Iterator

from campaigns.pool import forked_pool
from campaigns.simulation import (
    adopt,
    consumers,
    earlier,
    extend,
    failback,
    region,
    rehearsal,
    retire,
    rotate,
    standby,
    triage,
    undelete,
)
from campaigns.simulation.telling import told
from campaigns.simulation.verdict import judge
from campaigns.simulation.world import Story, simulate

CHUNK = 25
RECOVERY = "mhsm-full-recovery"
STORIES: dict[str, tuple[Callable[[int], Story], Callable[[Story], list[str]]]] = {
    RECOVERY: (simulate, judge),
    "mhsm-rehearsal": (rehearsal.rehearse, rehearsal.wrong_in),
    "mhsm-recover-deleted": (undelete.undelete, undelete.wrong_in),
    "mhsm-rollback-restore": (earlier.go_back, earlier.wrong_in),
    "mhsm-failback": (failback.fail_back, failback.wrong_in),
    "mhsm-region-failover": (region.leave, region.wrong_in),
    "mhsm-standby-takeover": (standby.take_over, standby.wrong_in),
    "mhsm-standby-build": (standby.build, standby.wrong_build),
    "mhsm-standby-refresh": (standby.refresh, standby.wrong_refresh),
    "mhsm-standby-catch-up": (standby.catch_up, standby.wrong_catch_up),
    "mhsm-region-extend": (extend.extend, extend.wrong_in),
    "tde-inaccessible-triage": (triage.give_back, triage.wrong_in),
    "adoption": (adopt.adopt, adopt.wrong_in),
    "consumers-repoint": (consumers.repoint, consumers.wrong_in),
    "key-retirement": (retire.retire, retire.wrong_in),
    "keyvault-pair-rotate": (rotate.rotate, rotate.wrong_in),
}
"""Runbook -> how a seed of it is played, and judged."""


def played(first: int, runbook: str) -> Iterator[tuple[str, Story, list[str]]]:
    """Play a chunk of seeds."""
    for seed in range(first, first + CHUNK):
        for name, (play, judged) in STORIES.items():
            if name == runbook or (not runbook and (name == RECOVERY or seed % 10 == 0)):
                story = play(seed)
                yield name, story, judged(story)


def chunk(first: int, runbook: str = "") -> tuple[collections.Counter[str], list[str]]:
    counts: collections.Counter[str] = collections.Counter()
    problems: list[str] = []
    for name, story, found in played(first, runbook):
        replay = f"python -m campaigns.simulation --runbook {name} --seed {story.seed}"
        problems += [f"{text}   replay: {replay}" for text in found]
        counts[f"of {name}"] += 1
        counts["processes"] += story.processes
        counts["crashes"] += len(story.fate.names)
        counts["unknown outcomes"] += story.resolved
        counts["doubled"] += is_doubled(story)
        counts["with operators"] += bool(story.fate.temper.verbs)
        counts["with instances"] += story.fate.sql
        counts["of two hosts"] += story.fate.homes > 1
    return counts, problems


def is_doubled(story: Story) -> bool:
    """Whether what must not happen twice did; a new HSM, after a rollback deleted the first, may."""
    restores = story.trace.requests("restore")
    # A standby that returns to its restore point is restored once more, from another backup.
    goes_back = any(sent.step == "go-back" and sent.took_effect for sent in restores)
    allowed = {"create": 1, "upload": 1, "restore": 2 if goes_back else 1}
    done: collections.Counter[str] = collections.Counter()
    for effect in story.cloud.ledger:
        if effect == "delete":
            done.clear()
        done[effect] += 1
        if effect in allowed and done[effect] > allowed[effect]:
            return True
    return False


def rarely_collect() -> None:
    """Walk the heap less often: what is imported stays, and a seed's waste is soon gone."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 20, 100)


def one(seed: int, runbook: str, *, tell: bool) -> int:
    play, judged = STORIES[runbook]
    story = play(seed)
    if tell:
        print("\n".join(told(story.trace)))
    print(f"crashes at {story.fate.names}\nrests {story.stop_reasons}\nledger {story.cloud.ledger}")
    problems = judged(story)
    print("\n".join(problems) or "nothing is wrong")
    return 1 if problems else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m campaigns.simulation")
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--seed", type=int)
    parser.add_argument("--runbook", choices=STORIES, default="")
    parser.add_argument("--told", action="store_true", help="with --seed: line by line")
    asked = parser.parse_args()
    if asked.seed is not None:
        return one(asked.seed, asked.runbook or RECOVERY, tell=asked.told)
    started = time.monotonic()
    total: collections.Counter[str] = collections.Counter()
    problems: list[str] = []
    firsts = range(asked.first, asked.first + asked.seeds, CHUNK)
    with forked_pool(asked.jobs, initializer=rarely_collect) as pool:
        for counts, found in pool.map(functools.partial(chunk, runbook=asked.runbook), firsts):
            total += counts
            problems += found
            print(
                f"\r{total['processes']} processes, {len(problems)} problems",
                end="",
                file=sys.stderr,
            )
    seconds = time.monotonic() - started
    print(file=sys.stderr)
    print(", ".join(f"{total[name]} {name}" for name in sorted(total)) + f", {seconds:.0f} s")
    print("\n".join(problems[:20]))
    return 1 if problems else 0


if __name__ == "__main__":
    raise SystemExit(main())
