"""Which backups count for an HSM that was rebuilt or took over."""

import pytest

from drengine.common.times import utc_seconds
from drengine.estate.backup_folders import folder_time_ms
from drengine.estate.hsm.lineage import (
    Lineage,
    backups_for,
    lineage_of,
    lineage_of_tags,
    predecessor_tag,
    succession,
)
from drengine.estate.hsm.standby import Standby


def folder(hsm: str, day: int, minute: int = 0) -> str:
    return f"mhsm-{hsm}-202611{day:02}00{minute:02}0000"


def at(day: int, minute: int = 0) -> int:
    return folder_time_ms(folder("x", day, minute)) or 0


def usable(hsm: str, folders: list[str], lineage: Lineage) -> list[str]:
    return list(backups_for(hsm, folders, lineage).usable)


def test_without_a_predecessor_only_the_own_backups_count_the_newest_first():
    folders = [folder("a", 1), folder("a-dr", 3), folder("a", 2)]
    assert usable("A", folders, Lineage()) == [folder("a", 2), folder("a", 1)]


def test_the_predecessor_counts_before_the_succession_and_after_the_own_backups():
    folders = [folder("a", 1), folder("b", 2), folder("b", 4), folder("a", 5)]
    found = backups_for("b", folders, succession("b", "a", at(3)))
    assert (found.usable, found.set_aside) == ((folder("b", 4), folder("a", 1)), (folder("b", 2),))


def test_a_recorded_restore_point_does_not_count():
    lineage = Lineage(restore_points=frozenset({folder("a", 2)}))
    assert usable("a", [folder("a", 1), folder("a", 2)], lineage) == [folder("a", 1)]


@pytest.mark.parametrize("predecessor", ["a", "b"])
def test_by_its_tag_the_first_backup_of_a_new_hsm_is_a_restore_point(predecessor):
    lineage = lineage_of_tags("b", predecessor_tag(predecessor, at(2)))
    folders = [folder(predecessor, 1), folder("b", 2, 40), folder("b", 3)]
    assert usable("b", folders, lineage) == [folder("b", 3), folder(predecessor, 1)]


def test_in_a_container_without_the_predecessor_the_first_backup_counts():
    lineage = lineage_of_tags("b", predecessor_tag("a", at(2)))
    assert usable("b", [folder("b", 3)], lineage) == [folder("b", 3)]


STANDBY = Standby("a", utc_seconds(at(2)), "taken-over").tags | predecessor_tag("a", at(1))
REFRESHES = [folder("b", 1, 30), folder("a", 2), folder("b", 2, 1), folder("a", 3)]


def test_the_backups_of_a_standby_before_its_refreshes_do_not_count():
    lineage = lineage_of_tags("b", STANDBY)
    assert usable("b", REFRESHES, lineage) == [folder("a", 3), folder("a", 2)]
    assert usable("b", [*REFRESHES, folder("b", 4)], lineage)[0] == folder("b", 4)


def test_a_standby_that_knows_when_it_took_over_counts_from_then():
    lineage = lineage_of_tags("b", STANDBY | predecessor_tag("a", at(2, 10)))
    folders = [*REFRESHES, folder("b", 2, 15)]
    assert usable("b", folders, lineage) == [folder("b", 2, 15), folder("a", 2)]


def test_after_a_failback_the_older_backups_of_the_same_name_come_last():
    lineage = succession("b", "a", at(2)) | succession("a", "b", at(4))
    folders = [folder("a", 1), folder("b", 3), folder("a", 3, 30), folder("b", 5)]
    assert usable("a", folders, lineage) == [folder("b", 3), folder("a", 1)]
    assert lineage.names("a") == ["a", "b"]


def test_an_inventory_records_all_of_it():
    lineage = succession("c", "b", at(4) + 7) | Lineage(restore_points=frozenset({folder("c", 3)}))
    tags = predecessor_tag("b", at(2))
    inventory = {"hsm": {"name": "c", "tags": tags}, "lineage": lineage.to_json()}
    assert lineage_of(inventory) == lineage | lineage_of_tags("c", tags)


@pytest.mark.parametrize(
    "damaged",
    [
        {"hsm": 3, "lineage": []},
        {"hsm": {"name": "b", "tags": {"drengine-predecessor": "a@yesterday"}}},
        {"lineage": {"successions": [1, {"at": utc_seconds(0), "since": []}], "restore_points": 2}},
    ],
)
def test_what_is_damaged_is_ignored(damaged):
    assert lineage_of(damaged) == Lineage()
