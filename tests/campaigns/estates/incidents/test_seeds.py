"""Four generated incidents in the lab; `make estates` plays many."""

import pytest
from support import launcher

from campaigns.estates.incidents.journal import FOLLOW_UP
from campaigns.estates.incidents.play import Played, play
from campaigns.estates.incidents.story import story_of
from campaigns.estates.incidents.terminals import Machines
from campaigns.estates.teams import AZ

pytestmark = [pytest.mark.slow, pytest.mark.tools(str(AZ)), pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def machines():
    return Machines(launcher.shared())


@pytest.fixture
def played(tmp_path, machines):
    def without_fault(seed: int) -> Played:
        story = story_of(seed)
        ended = play(story, tmp_path, machines)
        assert ended.faults == [], "\n".join(story.lines())
        return ended

    return without_fault


@pytest.mark.long
def test_a_deputy_undeletes_a_private_hsm_and_a_new_outage_comes_before_the_follow_up(played):
    ended = played(0)
    assert {"deputy", "private", "new-outage"} <= ended.happened
    runbooks = ["mhsm-recover-deleted", FOLLOW_UP, "tde-inaccessible-triage", FOLLOW_UP]
    assert (ended.ending, ended.runbooks) == ("protected", runbooks)


@pytest.mark.long
def test_a_purged_hsm_is_rebuilt_with_carried_files_while_the_kit_is_down(played):
    ended = played(16)
    assert {"kit-down", "second-region"} <= ended.happened
    assert (ended.ending, ended.runbooks) == ("protected", ["mhsm-full-recovery", FOLLOW_UP])


@pytest.mark.long
def test_after_a_lost_region_and_an_old_card_drengine_names_what_is_lost_for_good(played):
    ended = played(62)
    assert "old-card" in ended.happened
    assert ended.ending == "not protected; lost for good: mi-alone, shop"


def test_a_triage_restores_the_role_of_every_kind_of_consumer(played):
    ended = played(9)
    assert {"empty-machine", "people-changed", "noticed-late"} <= ended.happened
    runbooks = ["tde-inaccessible-triage", FOLLOW_UP]
    assert (ended.ending, ended.runbooks) == ("protected", runbooks)
