"""The judge of times fails for each flattering time, and accepts those that are true or late."""

from dataclasses import replace

import pytest

from campaigns.estates.incidents import times
from campaigns.estates.incidents.times import Event, Outage, Sample, flattering_times, sample_of
from campaigns.estates.truth import Database, Truth, User
from drengine.evidence.facts.recovery_times import ListenerOutage, RecoveryTimes

MINUTE = 60_000
SHOP = frozenset({"shop"})
OUTAGE = Outage(
    lost_ms=0,
    samples=[
        *(Sample(minute * MINUTE, SHOP) for minute in (5, 30, 45)),
        *(Sample(minute * MINUTE) for minute in (46, 60)),
        Sample(70 * MINUTE, SHOP),
    ],
    events=[
        Event(20 * MINUTE, "hsm.restore.done"),
        Event(25 * MINUTE, times.SWITCHED),
        Event(40 * MINUTE, times.FAILED_OVER),
        Event(80 * MINUTE, times.GROUP_DELETED),
        Event(150 * MINUTE, times.GROUP_CREATED),
    ],
)
TRUE = RecoveryTimes(
    start_ms=0,
    is_start_known=True,
    keys_back_ms=25 * MINUTE,
    service_back_ms=46 * MINUTE,
    listener_outages=(ListenerOutage("fog", 80 * MINUTE, 150 * MINUTE),),
)


def faults(outage=OUTAGE, **reported):
    return list(flattering_times(replace(TRUE, **reported), outage))


@pytest.mark.parametrize(
    "reported",
    [
        {},
        {"keys_back_ms": 24 * MINUTE, "service_back_ms": 45 * MINUTE},
        {"service_back_ms": 61 * MINUTE},
        {"start_ms": 17 * MINUTE, "is_start_known": False},
        {"keys_back_ms": None, "service_back_ms": None},
    ],
)
def test_a_time_that_is_true_to_a_poll_or_later_or_not_claimed_is_no_fault(reported):
    assert faults(**reported) == []


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ({"start_ms": 17 * MINUTE}, ["the start is called known, but is 17 min late"]),
        ({"keys_back_ms": 20 * MINUTE}, ["keys back is 5 min before the last restore or switch"]),
        ({"service_back_ms": 42 * MINUTE}, ["service is called back while shop is down"]),
        (
            {"service_back_ms": 30 * MINUTE},
            [
                "service back is 10 min before the last failover",
                "service is called back while shop is down",
            ],
        ),
        (
            {"listener_outages": (ListenerOutage("fog", 90 * MINUTE, 150 * MINUTE),)},
            ["the listener's outage begins 10 min late"],
        ),
        (
            {"listener_outages": (ListenerOutage("fog", 80 * MINUTE, 100 * MINUTE),)},
            ["the listener's outage ends before its group was created again"],
        ),
    ],
)
def test_a_flattering_time_is_a_fault(reported, expected):
    assert faults(**reported) == expected


def test_keys_are_not_back_while_an_instance_lacks_its_role():
    lacking = frozenset({"mi"})
    outage = Outage(0, [Sample(minute * MINUTE, lacking, lacking) for minute in (20, 30)])
    assert faults(outage) == ["the keys are called back while mi can't use its key"]


def test_an_online_secondary_is_no_service_until_it_is_the_primary():
    keys = frozenset({("hsm", "tde", "1")})
    lost = User("first", "p", True, keys, is_primary=True, is_in_lost_region=True)
    secondary = User("second", "s", True, keys, is_secondary=True)
    databases = (Database("first", "db", takes_writes=True), Database("second", "db"))
    before = Truth(keys, (lost, secondary), frozenset(), databases)
    primary = replace(secondary, is_secondary=False, is_primary=True)
    after = Truth(
        keys, (lost, primary), frozenset(), (Database("second", "db", takes_writes=True),)
    )
    assert (sample_of(0, before).down, sample_of(0, after).down) == ({times.NO_PRIMARY}, set())
