"""A new outage has its own deadline, whatever an earlier one has left behind."""

from dataclasses import replace

import pytest

from drengine.common.times import instant_ms
from drengine.estate.azure_resources import Database, KeyLoss
from drengine.estate.consumers.outage import (
    InaccessibleDatabase,
    awaits_reseeding,
    date_losses,
    first_loss,
    newest_outage,
)


def at(time):
    return f"2026-12-01T{time}:00Z"


def outage(log, taken="", **recorded):
    """Return the newest outage of mi/copy and mi/sales, which are both inaccessible."""
    databases = [{"name": name, "status": status} for name, status in recorded.items()]
    instances = [{"id": "/subscriptions/s/managedInstances/MI", "databases": databases}]
    inventory = {"taken_at": at(taken), "instances": instances} if taken else {}
    inaccessible = [Database(name, "Inaccessible") for name in ("copy", "sales")]
    return newest_outage(date_losses("mi", inaccessible, log, inventory))


FIRST_LOSS = [
    KeyLoss("mi", name, at(time), ended)
    for time, ended in (("02:00", False), ("02:30", True))
    for name in ("copy", "sales")
]
SECOND_LOSS = KeyLoss("mi", "sales", at("09:00"), ended=False)


def test_the_deadline_counts_from_the_new_loss_and_not_from_a_copy_that_awaits_reseeding():
    (database,) = outage([*FIRST_LOSS, SECOND_LOSS], "04:00", copy="Inaccessible", sales="Online")
    assert (database.name, database.lost_at) == ("mi/sales", at("09:00"))
    assert not database.has_window_ended


def test_while_the_log_lags_the_earlier_loss_is_not_taken_for_the_new_one():
    (database,) = outage(FIRST_LOSS, "04:00", copy="Inaccessible", sales="Online")
    assert (database.lost_at, database.has_window_ended) == ("", False)


def test_a_loss_that_has_healed_does_not_date_a_new_one():
    healed = KeyLoss("mi", "sales", at("02:00"), ended=False, healed_at=at("02:10"))
    assert first_loss(outage([healed])) == ""
    assert first_loss(outage([healed, SECOND_LOSS])) == at("09:00")


def test_an_inventory_taken_inside_the_window_does_not_move_the_deadline():
    log = [KeyLoss("mi", "copy", at("08:50"), ended=False), SECOND_LOSS]
    assert first_loss(outage(log, "08:55", copy="Inaccessible", sales="Online")) == at("08:50")


def test_an_outage_that_an_inventory_has_recorded_is_still_an_outage():
    databases = outage(FIRST_LOSS, "04:00", copy="Inaccessible", sales="Inaccessible")
    assert (len(databases), first_loss(databases)) == (2, at("02:00"))


def test_of_the_databases_that_can_still_heal_the_earliest_loss_counts():
    log = [KeyLoss("mi", "copy", at("08:50"), ended=False), SECOND_LOSS]
    assert first_loss(outage(log)) == at("08:50")


LOST_COPY = InaccessibleDatabase("MI-b", "Sales", created=at("00:00"), lost_at=at("02:00"))


@pytest.mark.parametrize(
    ("changes", "awaits"),
    [
        ({}, True),
        ({"lost_at": "", "created": ""}, True),
        ({"instance": "mi-a"}, False),
        ({"created": at("05:00")}, False),
        ({"online_ms": instant_ms(at("05:00"))}, False),
        ({"lost_at": at("05:00")}, False),
    ],
    ids=["lost copy", "undated", "primary", "reseeded", "seen online since", "lost again"],
)
def test_only_a_copy_that_has_been_down_since_the_recovery_awaits_reseeding(changes, awaits):
    database = replace(LOST_COPY, **changes)
    assert awaits_reseeding(database, {"mi-b/sales"}, instant_ms(at("03:00"))) is awaits


def test_a_database_that_can_still_heal_has_its_deadline_although_another_one_s_has_passed():
    (database,) = outage([*FIRST_LOSS, SECOND_LOSS], "01:00", copy="Online", sales="Online")
    assert (database.name, database.lost_at) == ("mi/sales", at("09:00"))
