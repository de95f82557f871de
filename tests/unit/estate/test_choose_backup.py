"""Every plan prefers a backup from before the loss, with the protectors, and of a plausible size."""

import asyncio
import re

import pytest

from drengine.actions.lookup.backup_sizes import read_backup_sizes
from drengine.common.errors import InputError
from drengine.common.times import HOUR_MS, MINUTE_MS, utc_seconds
from drengine.estate.azure_resources import BlobItem
from drengine.estate.choose_backup import Backup, BackupCriteria, choose_backup, require_backup
from drengine.estate.differences.known_versions import KnownVersion

LOSS_MS = 1_798_804_800_000  # 2027-01-01T12:00:00Z


def at(hours_ago):
    return LOSS_MS - hours_ago * HOUR_MS


def folder(hours_ago):
    return f"mhsm-prod-{re.sub(r'[^0-9]', '', utc_seconds(at(hours_ago)))}00"


def vanished(name, last_backup):
    """Return a protector that was purged soon after the backup of so many hours ago."""
    seen_ms = at(last_backup) + MINUTE_MS
    return KnownVersion(name, "1", 1, seen_ms, folder(last_backup), gone_ms=seen_ms + HOUR_MS)


def created(name, hours_ago):
    return KnownVersion(name, "1", at(hours_ago), LOSS_MS, "")


def choose(sizes, protectors=(), recorded_size=0, archived=()):
    """Read and choose among backups, given as hours before the loss -> size."""
    hours_of = {folder(hours): hours for hours in sizes}

    async def list_blobs(name):
        hours = hours_of[name]
        return [BlobItem(f"{name}/a", sizes[hours], "e", at(hours) + MINUTE_MS, hours in archived)]

    backups = asyncio.run(read_backup_sizes([*hours_of], LOSS_MS, list_blobs))
    return choose_backup(backups, BackupCriteria(LOSS_MS, protectors, recorded_size), hours_of)


HOURLY_EMPTY = dict.fromkeys(range(1, 8), 1)
CHOICES = {  # the backups, the protectors, the chosen backup, and the newest one if that differs
    "the newest fits": ({2: 9, 26: 9}, [], 2, None),
    "the newest is from after the loss": ({-1: 9, 2: 9}, [], 2, -1),
    "the newest broke off": ({2: 4, 26: 9}, [], 26, 2),
    "a whole day's backups are empty": ({**HOURLY_EMPTY, 26: 9}, [], 26, 1),
    "the last whole one is from the same day": ({**HOURLY_EMPTY, 8: 9, 26: 9}, [], 8, 1),
    "the newest lacks a protector": ({2: 9, 26: 9}, [vanished("a", 26)], 26, 2),
    "the older lacks another": ({2: 9, 26: 9}, [vanished("a", 26), created("b", 9)], 2, None),
    "the older has more protectors, but not all": (
        {2: 9, 26: 9},
        [vanished("a", 26), vanished("b", 26), created("c", 9)],
        2,
        None,
    ),
    "no backup has the other": ({2: 9, 26: 9}, [vanished("a", 26), created("b", 1)], 26, 2),
    "the protector's backup broke off": ({2: 9, 26: 1}, [vanished("a", 26)], 2, None),
    "the protector's backup was deleted": ({2: 9}, [vanished("a", 26)], 2, None),
}


@pytest.mark.parametrize(("sizes", "protectors", "chosen", "newest"), CHOICES.values(), ids=CHOICES)
def test_an_older_backup_is_chosen_only_if_it_fits_and_only_with_an_answer(
    sizes, protectors, chosen, newest
):
    choice = choose(sizes, protectors)
    assert require_backup(choice, "prod", LOSS_MS, may_pass_over=True).folder == folder(chosen)
    if newest is None:
        assert require_backup(choice, "prod", LOSS_MS, may_pass_over=False) == choice.backup
        return
    with pytest.raises(InputError) as refused:
        require_backup(choice, "prod", LOSS_MS, may_pass_over=False)
    assert re.findall(r"backup=(\S+)", refused.value.hint) == [folder(chosen), folder(newest)]


@pytest.mark.parametrize(
    ("archived", "protectors", "chosen"),
    [([2], [], 26), ([2, 26], [], 2), ([2], [created("b", 9)], 2)],
)
def test_an_archived_backup_is_chosen_only_if_no_other_fits(archived, protectors, chosen):
    choice = choose({2: 9, 26: 9}, protectors, archived=archived)
    assert (choice.backup.folder, bool(choice.passed_over)) == (folder(chosen), chosen != 2)


def test_if_every_backup_is_too_small_the_newest_is_taken_and_marked():
    choice = choose({2: 4, 26: 4}, recorded_size=9)
    newest = require_backup(choice, "prod", LOSS_MS, may_pass_over=False)
    assert (newest.folder, choice.truncated) == (folder(2), [newest])


def test_a_backup_from_after_the_loss_is_never_taken_unasked():
    with pytest.raises(InputError) as refused:
        require_backup(choose({-1: 9}), "prod", LOSS_MS, may_pass_over=True)
    assert refused.value.hint.endswith(f"backup={folder(-1)}")


def test_a_backup_that_only_a_record_shows_has_no_size_to_doubt():
    recorded = Backup(folder(2), at(2), at(1), 0, is_listed=False)
    choice = choose_backup([recorded], BackupCriteria(LOSS_MS, recorded_size=9))
    assert (choice.backup, choice.truncated) == (recorded, [])
