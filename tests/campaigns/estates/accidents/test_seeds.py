"""Whole accidents in the lab; `make accidents` plays many."""

import pytest
from support import launcher

from campaigns.estates.accidents.play import PlayedAccident, play
from campaigns.estates.accidents.story import Accident
from campaigns.estates.accidents.vault_play import play_in_vaults
from campaigns.estates.incidents.journal import FOLLOW_UP
from campaigns.estates.incidents.story import Story
from campaigns.estates.incidents.terminals import Machines
from campaigns.estates.teams import AZ

pytestmark = [pytest.mark.slow, pytest.mark.tools(str(AZ)), pytest.mark.timeout(600)]

UNDELETE, TRIAGE = "mhsm-recover-deleted", "tde-inaccessible-triage"


@pytest.fixture
def played(tmp_path):
    def without_fault(disasters: str, ingredients: str, **circumstances: int) -> PlayedAccident:
        story = Story(0, disasters, frozenset(ingredients.split()))
        accident = Accident(story, tuple(disasters.split()), **circumstances)
        stage = play_in_vaults if accident.vaults else play
        ended = stage(accident, tmp_path, Machines(launcher.shared()))
        assert ended.faults == []
        return ended

    return without_fault


def test_a_removed_role_and_an_expired_key_are_repaired_within_five_minutes(played):
    ended = played("access-revoked key-expired", "instance")
    assert (ended.ending, ended.runbooks) == ("protected", [TRIAGE, FOLLOW_UP])
    assert ended.alarm_minutes <= 2
    assert ended.repair_minutes <= 5


def test_the_printed_command_replaces_the_deleted_identity_of_a_storage_account(played):
    ended = played("user-identity-deleted", "storage-account no-kit policies")
    assert (ended.runbooks, ended.repair_minutes) == ([TRIAGE, FOLLOW_UP], None)


@pytest.mark.long
def test_a_colleague_undeletes_and_an_administrator_is_told_the_role_to_verify_that(played):
    ended = played(
        "hsm-deleted", "instance no-kit policies", has_colleague=True, is_only_administrator=True
    )
    assert (ended.runbooks[0], ended.repair_minutes) == (UNDELETE, None)


@pytest.mark.long
def test_an_administrator_with_a_kit_gets_the_role_for_the_keys_and_then_a_repair(played):
    ended = played(
        "key-not-yet-valid destroyed",
        "sql-server private",
        is_only_administrator=True,
        is_outside=True,
    )
    assert ended.runbooks[:2] == [UNDELETE, TRIAGE]


def test_the_new_identity_of_a_server_gets_its_role_after_a_second_approval(played):
    ended = played("identity-deleted", "sql-server no-kit")
    assert ended.runbooks == [TRIAGE, TRIAGE, FOLLOW_UP]


def test_a_disk_whose_key_is_unread_after_a_vaults_undelete_gets_it_back_by_the_screens(played):
    ended = played(
        "key-expired vault-deleted", "disks no-kit", vaults=1, uses_roles=True, has_alarm=True
    )
    assert (ended.runbooks, ended.alarm_minutes <= 3) == (["keyvault-repair"], True)
