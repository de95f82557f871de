"""Which folders count as backups."""

import pytest

from drengine.estate.backup_folders import complete_folders


def folder(day, hour, hsm="prod"):
    return f"mhsm-{hsm}-202701{day:02}{hour:02}000000"


def complete(sizes):
    backups = [{"folder": name, "blobs": 1, "size": size} for name, size in sizes.items()]
    return complete_folders({"backups": backups})


def test_a_day_of_hourly_leftovers_is_no_backup():
    leftovers = {folder(1, hour): 1 for hour in range(5, 24)}
    assert complete({folder(1, 4): 900, **leftovers}) == [folder(1, 4)]


@pytest.mark.parametrize(("size", "count"), [(449, 1), (450, 2), (None, 2)])
def test_a_backup_needs_half_the_size_of_the_one_before(size, count):
    assert len(complete({folder(1, 4): 900, folder(20, 4): size})) == count


def test_an_hsm_that_has_shrunk_has_backups_again_after_four_days():
    smaller = {folder(day, 4): 100 for day in range(2, 7)}
    assert complete({folder(1, 4): 900, **smaller}) == [folder(1, 4), folder(6, 4)]


def test_the_backups_of_another_hsm_are_not_compared():
    assert len(complete({folder(1, 4): 900, folder(1, 5, "small"): 10})) == 2
