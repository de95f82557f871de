"""A plan of `recover` records who deleted the HSM, and when the loss was noticed."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from drengine.common.times import instant_ms
from drengine.estate.azure_resources import HsmDeletion
from drengine.recover.planner.found_loss import describe_found_loss
from drengine.recover.planner.options import LostHsm

MINUTE = 60_000
DELETED_AT = "2026-12-01T02:00:00Z"
DELETED_MS = instant_ms(DELETED_AT)
PURGED = LostHsm("prod", None, None, HsmDeletion("/managedHSMs/prod", DELETED_AT, "eve"))


@pytest.mark.parametrize(
    ("probe_minute", "noticed"),
    [(None, (20, "recover")), (1, (1, "probe")), (-600, (20, "recover"))],
)
def test_the_probe_has_noticed_a_loss_unless_it_remembers_an_earlier_one(probe_minute, noticed):
    probe_ms = probe_minute and DELETED_MS + probe_minute * MINUTE
    loss = describe_found_loss(PURGED, DELETED_MS + 20 * MINUTE, probe_ms)
    assert ((instant_ms(loss.noticed_at) - DELETED_MS) / MINUTE, loss.noticed_by) == noticed
    assert (loss.state, loss.deleted_by) == ("was deleted and purged", "eve")


def test_what_the_probe_saw_before_a_deletion_that_is_not_logged_yet_does_not_count():
    deleted = SimpleNamespace(deletion_date=DELETED_AT, scheduled_purge_date="")
    lost = LostHsm("prod", None, deleted, None)
    loss = describe_found_loss(lost, DELETED_MS + MINUTE, DELETED_MS - 300 * MINUTE)
    assert (loss.deleted_at, loss.noticed_by) == (DELETED_AT, "recover")


def test_the_caller_of_an_earlier_deletion_is_not_blamed():
    lost_again = replace(PURGED, recorded_at="2026-12-02T02:00:00Z")
    loss = describe_found_loss(lost_again, DELETED_MS + 2000 * MINUTE, None)
    assert (loss.deleted_at, loss.deleted_by) == ("", "")
