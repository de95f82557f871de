"""Generated incidents that once ended in a dead end. Their stories are written out, so that a
change of the generator doesn't alter them."""

import pytest
from campaigns.estates.incidents.journal import FOLLOW_UP
from campaigns.estates.incidents.play import Played, play
from campaigns.estates.incidents.story import Story
from campaigns.estates.incidents.terminals import Machines
from campaigns.estates.teams import AZ
from support import launcher

pytestmark = [
    pytest.mark.situations,
    pytest.mark.slow,
    pytest.mark.tools(str(AZ)),
    pytest.mark.timeout(1800),
]


@pytest.fixture
def played(tmp_path):
    def without_fault(seed: int, loss: str, ingredients: str) -> Played:
        story = Story(seed, loss, frozenset(ingredients.split()))
        ended = play(story, tmp_path, Machines(launcher.shared()))
        assert ended.faults == [], "\n".join(story.lines())
        return ended

    return without_fault


def test_instances_whose_key_is_in_no_backup_are_left_out_and_the_run_finishes(played):
    ended = played(
        257,
        "region-lost",
        "bystanders check-missed daily-check disks empty-machine failover-group instance"
        " key-rotated locks people-changed policies subscriptions",
    )
    assert ended.ending.startswith("not protected")
    assert ended.runbooks[:2] == ["mhsm-region-failover", FOLLOW_UP]


def test_a_new_outage_after_a_rebuild_without_the_kit_ends_protected(played):
    ended = played(
        731006,
        "purged",
        "connected consumer-added disks empty-machine failover-group instance kit-down locks"
        " new-outage people-changed policies rejected-gate second-region",
    )
    assert ended.ending == "protected"
