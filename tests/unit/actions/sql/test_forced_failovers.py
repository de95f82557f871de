"""Whether a group has failed over since its inventory is yes, no or unknown."""

import asyncio
from dataclasses import replace

import pytest
from support.fake_reads import context
from unit.actions.fake_reseed import FIRST, FOG, NOW, SINCE, VIEW, A, Azure, B

from drengine.actions.sql.group_history import (
    FORCED,
    PLANNED,
    FailedOver,
    RecordedGroup,
    find_failovers,
    recorded_groups,
)
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.times import utc_seconds

GROUP = RecordedGroup("fog", A, B, "west", "north", SINCE)
JUST_NOW = utc_seconds(NOW)


def find(azure: Azure, group: RecordedGroup = GROUP):
    return asyncio.run(find_failovers(context(azure.cloud), group))


@pytest.mark.parametrize(
    ("azure", "answer"),
    [
        (Azure(primary=A), FailedOver.NO),
        (Azure(), FailedOver.NO),
        (Azure(log=[(FOG, FIRST), (f"{FOG}-2", JUST_NOW)]), FailedOver.NO),
        (Azure(primary=B), FailedOver.YES),
        (Azure(primary=A, log=[(FOG, JUST_NOW)]), FailedOver.YES),
        (Azure(primary=B, log=NotAuthorized("no", status=403)), FailedOver.YES),
        (Azure(primary=A, log=NotAuthorized("no", status=403)), FailedOver.UNKNOWN),
    ],
)
def test_the_log_or_the_roles_show_a_failover_and_only_both_rule_one_out(azure, answer):
    assert find(azure).answer is answer


def test_a_forced_failover_is_told_from_a_planned_one():
    forced = find(Azure(log=[(FOG, JUST_NOW)], logged_as=FORCED))
    planned = find(Azure(log=[(FOG, JUST_NOW)], logged_as=PLANNED))
    assert (forced.forced_at, forced.planned_at) == (JUST_NOW, "")
    assert (planned.forced_at, planned.planned_at) == ("", JUST_NOW)


@pytest.mark.parametrize("since", ["", FIRST])
def test_a_period_that_the_log_does_not_cover_is_unknown(since):
    assert find(Azure(primary=A), replace(GROUP, since=since)).answer is FailedOver.UNKNOWN


def test_a_transient_error_is_unknown_and_worth_another_read():
    failovers = find(Azure(log=AzureError("busy", transient=True)))
    assert (failovers.answer, failovers.is_transient) == (FailedOver.UNKNOWN, True)


def test_an_inventory_records_each_group_once_with_the_region_of_its_primary_first():
    there = {**VIEW, "role": "Secondary", "location": "north", "partner_location": "west"}
    here = {**VIEW, "location": "west", "partner_location": "north"}
    for views in ([there, here], [there]):
        assert recorded_groups({"taken_at": SINCE, "failover_groups": views}) == [GROUP]


def test_failovers_of_a_kept_group_are_searched_since_it_was_last_read():
    view = {**VIEW, "id": "/s/Fog"}
    inventory = {"taken_at": "2030-01-01T00:00:00Z", "failover_groups": [view]}
    (group,) = recorded_groups({**inventory, "kept": {"/s/fog": SINCE}})
    assert group.since == SINCE
