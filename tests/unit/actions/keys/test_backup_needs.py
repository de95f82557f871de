"""Each case of the decision whether a backup needs a key version."""

from dataclasses import replace

import pytest
from support.key_estate import CHANGED, OLD, version

from drengine.actions.keys.database_backups import (
    BackupNeed,
    ProtectorHistory,
    judge_backup,
    needed_until,
)
from drengine.common.times import instant_ms
from drengine.estate.azure_resources import KeptBackup

KEY = version(f"tde/{OLD}", "2026-01-01")
CHANGED_MS = instant_ms(CHANGED) or 0
LINKED = ProtectorHistory(was_linked=True, changed_ms=CHANGED_MS, changed_by_ms=CHANGED_MS)
UNLINKED = replace(LINKED, was_linked=False)


def long_term(day: str) -> KeptBackup:
    return KeptBackup("sales", f"{day}T00:00:00Z", "2036-06-01T00:00:00Z")


def point_in_time(day: str) -> KeptBackup:
    return KeptBackup("sales", f"{day}T00:00:00Z")


JUNE = long_term("2026-06-01")


def test_a_backup_from_before_the_protector_changed_needs_a_linked_key():
    assert judge_backup(JUNE, KEY, LINKED)[0] is BackupNeed.CERTAIN


def test_a_backup_may_need_a_key_that_its_instance_no_longer_has_linked():
    assert judge_backup(JUNE, KEY, UNLINKED)[0] is BackupNeed.POSSIBLE


@pytest.mark.parametrize(
    ("key", "need"),
    [
        (replace(KEY, kty="EC-HSM"), BackupNeed.NO),
        (replace(KEY, n="_" * 683), BackupNeed.NO),  # 4096 bits
        (replace(KEY, kty=""), BackupNeed.POSSIBLE),
    ],
)
def test_only_a_key_that_sql_is_known_to_refuse_is_ruled_out(key, need):
    assert judge_backup(JUNE, key, UNLINKED)[0] is need


def test_no_backup_needs_a_key_that_is_newer_than_the_present_protector():
    key = version(f"tde/{OLD}", "2026-11-02")
    assert judge_backup(point_in_time("2026-10-20"), key, LINKED)[0] is BackupNeed.NO


def test_a_backup_without_a_time_may_need_the_key():
    assert judge_backup(replace(JUNE, since=""), KEY, LINKED)[0] is BackupNeed.POSSIBLE


def test_a_long_term_backup_that_is_older_than_the_key_does_not_need_it():
    assert judge_backup(long_term("2025-12-31"), KEY, LINKED)[0] is BackupNeed.NO


def test_a_restore_window_that_begins_before_the_key_existed_needs_it():
    assert judge_backup(point_in_time("2025-12-31"), KEY, LINKED)[0] is BackupNeed.CERTAIN


@pytest.mark.parametrize(
    ("day", "need"), [("2026-11-02", BackupNeed.POSSIBLE), ("2026-11-29", BackupNeed.NO)]
)
def test_a_backup_from_soon_after_the_change_may_have_older_parts_of_the_log(day, need):
    assert judge_backup(long_term(day), KEY, LINKED)[0] is need


@pytest.mark.parametrize(
    ("day", "need"),
    [
        ("2026-11-07", BackupNeed.CERTAIN),
        ("2026-11-08", BackupNeed.POSSIBLE),
        ("2026-12-06", BackupNeed.NO),
    ],
)
def test_a_restore_point_needs_the_key_of_the_weekly_full_backup_before_it(day, need):
    assert judge_backup(point_in_time(day), KEY, LINKED)[0] is need


def test_a_database_that_was_created_after_the_change_has_no_older_full_backup():
    backup = replace(point_in_time("2026-11-03"), database_created="2026-11-02T00:00:00Z")
    assert judge_backup(backup, KEY, LINKED)[0] is BackupNeed.NO


def test_a_backup_may_need_the_key_if_the_time_of_the_change_is_unknown():
    assert judge_backup(JUNE, KEY, replace(LINKED, changed_ms=0))[0] is BackupNeed.POSSIBLE


def test_a_key_is_needed_until_the_backup_expires_or_ten_weeks_after_the_change():
    assert needed_until(JUNE, LINKED) == JUNE.until
    assert needed_until(point_in_time("2026-10-20"), LINKED) == "2027-01-10T00:00:00Z"


def test_a_change_of_protector_after_the_loss_of_a_version_does_not_extend_its_history():
    assert LINKED.until(CHANGED_MS - 1) == ProtectorHistory(True, CHANGED_MS - 1, CHANGED_MS - 1)
    assert LINKED.until(CHANGED_MS + 1) == LINKED
