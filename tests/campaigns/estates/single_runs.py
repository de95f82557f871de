"""Play single runbooks without a kit, in estates whose subscriptions may be unreadable."""

import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from campaigns.estates.generate import story_of
from campaigns.estates.play import Played, play
from drengine.drills.processes import raise_on_termination

_LONGEST_REASON = 200


def play_seeds(seeds: Sequence[int], keep: Path | None) -> int:
    """Play the seeds; return 1 if one shows a fault."""
    endings, failed = Counter[tuple[str, str]](), []
    for seed in seeds:
        story = story_of(seed)
        print(f"seed {seed}, {story}", flush=True)
        with (
            raise_on_termination(),
            tempfile.TemporaryDirectory(prefix="drengine-estates-") as folder,
        ):
            place = keep.resolve() / str(seed) if keep else Path(folder)
            place.mkdir(parents=True, exist_ok=True)
            played = play(story, place)
        print(f"  {_summary(played)}", *(f"  FAULT: {one}" for one in played.faults), sep="\n")
        endings[story.runbook, played.ending] += 1
        failed += [seed] if played.faults else []
    print()
    for (runbook, ending), count in sorted(endings.items()):
        print(f"{count:5}  {runbook}: {ending}")
    print(f"{len(failed)} of {len(seeds)} seeds show a fault.")
    for seed in failed:
        print(f"Replay: python -m campaigns.estates --single-runs --seed {seed} --keep FOLDER")
    return 1 if failed else 0


def _summary(played: Played) -> str:
    parts = [played.ending, f"down: {', '.join(played.down) or 'nothing'}"]
    if played.lost_versions:
        parts.append(f"key versions disabled or destroyed: {played.lost_versions}")
    if why := played.result.get("waiting_for"):
        parts.append(why[0][:_LONGEST_REASON])
    if played.late_verdict:
        parts.append(f"run for the late instance: {played.late_verdict}")
    return "; ".join(parts)
