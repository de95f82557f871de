"""Play crashes against the action."""

from itertools import count
from pathlib import Path

from drengine_example import PUBLISH

from drengine.testing import play_crashes


def test_a_crash_at_any_moment_leaves_one_notice(tmp_path: Path) -> None:
    pages = (str(tmp_path / f"{number}.txt") for number in count())
    played = play_crashes(PUBLISH, lambda: {"page": next(pages), "notice": "The HSM is back."})
    assert played.decided_by_people == 0
