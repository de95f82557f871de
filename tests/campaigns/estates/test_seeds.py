"""A few single runs in generated estates; `make estates ESTATES_ARGS=--single-runs` plays many."""

import pytest

from campaigns.estates.generate import LATE_DISKS, LATE_INSTANCE, story_of
from campaigns.estates.play import Played, play

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def played(tmp_path):
    def without_fault(seed: int) -> Played:
        found = play(story_of(seed), tmp_path)
        assert found.faults == [], (
            f"python -m campaigns.estates --single-runs --seed {seed} --keep FOLDER"
        )
        return found

    return without_fault


@pytest.mark.long
def test_a_takeover_recovers_if_the_printed_command_switches_a_late_instance_beside_it(played):
    found = played(25)
    assert (found.ending, found.late_verdict, found.down) == ("recovered", "recovered", [])


@pytest.mark.long
def test_a_rebuild_recovers_what_can_be_read_and_names_the_rest(played):
    found = played(11)
    assert found.ending == "recovered"
    assert {LATE_INSTANCE, "server-0"} <= set(found.down)


def test_a_key_of_unreadable_users_is_deleted_only_after_their_gaps_were_accepted(played):
    found = played(148)
    assert (found.ending, found.lost_versions, len(found.down)) == ("finished", 2, 3)


def test_a_retirement_changes_nothing_if_approvers_reject_a_gap(played):
    found = played(33)
    assert (found.ending, found.lost_versions, found.down) == ("rejected", 0, [])


def test_a_rollback_heals_the_users_of_the_old_keys_and_names_the_gap_that_lost_its_key(played):
    found = played(144)
    assert (found.ending, found.down) == ("recovered", [LATE_DISKS])


def test_a_rollback_is_blocked_by_a_new_user_in_another_subscription(played):
    found = played(44)
    assert (found.ending, found.lost_versions) == ("stopped", 0)
    assert LATE_DISKS in found.result["waiting_for"][0]
