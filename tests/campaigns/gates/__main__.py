"""`python -m campaigns.gates --seeds N`: play many seeds, or print the story of one."""

import argparse
from collections import Counter

from campaigns.gates.play import play, play_all
from campaigns.pool import forked_pool

_CHUNK = 100


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m campaigns.gates")
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--seed", type=int, help="print this seed's graph, moves and records")
    options = parser.parse_args()
    if options.seed is not None:
        result = play(options.seed)
        print("\n".join(result.story + result.problems))
        return 1 if result.problems else 0

    seeds = range(options.first, options.first + options.seeds)
    chunks = [seeds[start : start + _CHUNK] for start in range(0, len(seeds), _CHUNK)]
    problem_count = 0
    total: Counter[str] = Counter()
    with forked_pool(options.jobs) as pool:
        for problems, events in pool.map(play_all, chunks):
            for problem in problems:
                print(problem, flush=True)
            problem_count += len(problems)
            total += events
    print(", ".join(f"{total[name]} {name}" for name in sorted(total)))
    print(f"{len(seeds)} seeds, {problem_count} problems")
    return 1 if problem_count else 0


if __name__ == "__main__":
    raise SystemExit(main())
