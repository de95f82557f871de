"""Copies are dropped only after everything that could heal them has been tried."""

from dataclasses import replace

import pytest

from drengine.actions.rules.drop_copies import (
    DropFacts,
    LostCopy,
    Move,
    Obstacle,
    decide_drop,
    healing_ends_ms,
)

MINUTE = 60_000
COPY = LostCopy("orders")
READY = DropFacts(
    now_ms=165 * MINUTE,
    copies=[COPY],
    key_proved_ms=100 * MINUTE,
    is_key_proof_fresh=True,
    revalidated_ms=160 * MINUTE,
)
FAILED_OVER = Obstacle("it failed over", endangers=True)
HEALED = Obstacle("hr is Online", is_healing=True)
EARLY = {"now_ms": 102 * MINUTE, "revalidated_ms": 101 * MINUTE}

CASES = {
    "everything was tried": ({}, Move.DROP),
    "every copy has healed": ({"copies": [], "obstacles": [FAILED_OVER]}, Move.DONE),
    "a failover, before any wait": ({"obstacles": [FAILED_OVER], **EARLY}, Move.BLOCKED),
    "an endpoint is missing": ({"missing_endpoints": ["pe"]}, Move.WAIT_FOR_ENDPOINTS),
    "the key was never tested": ({"key_proved_ms": None}, Move.TEST_KEY),
    "no revalidation yet": ({**EARLY, "revalidated_ms": None}, Move.REVALIDATE),
    "the hour isn't over": (EARLY, Move.WAIT_FOR_HEALING),
    "no test during the wait": ({**EARLY, "is_key_proof_fresh": False}, Move.WAIT_FOR_HEALING),
    "one has healed, the other may": ({**EARLY, "obstacles": [HEALED]}, Move.WAIT_FOR_HEALING),
    "the test is old": ({"is_key_proof_fresh": False}, Move.TEST_KEY),
    "revalidated only before the wait": ({"revalidated_ms": 101 * MINUTE}, Move.REVALIDATE),
    "Azure accepted the revalidation": ({"accepted_ms": 106 * MINUTE}, Move.WAIT_FOR_HEALING),
    "it accepted that an hour ago": ({"accepted_ms": 105 * MINUTE}, Move.DROP),
    "one has healed, the other won't": ({"obstacles": [HEALED]}, Move.BLOCKED),
}


@pytest.mark.parametrize("case", CASES)
def test_each_case_has_its_move(case):
    changes, move = CASES[case]
    assert decide_drop(replace(READY, **changes)).move is move


def test_the_wait_lasts_until_the_last_copy_can_no_longer_heal():
    copies = [replace(COPY, window_closed_ms=50 * MINUTE), COPY]
    assert decide_drop(replace(READY, copies=copies, **EARLY)).until_ms == 160 * MINUTE


# The key was proved in minute 100.
HEALING_ENDS = {
    "nothing is known": ({}, 160),
    "a logged start may be that of an earlier loss": ({"lost_ms": 5, "key_absent_ms": 90}, 160),
    "the window closed before the proof": ({"lost_ms": 45, "window_closed_ms": 75}, 135),
    "a new loss may not be logged yet": ({"lost_ms": 5, "window_closed_ms": 35}, 130),
    "the window closed after the proof": ({"lost_ms": 90, "window_closed_ms": 120}, 160),
    "an early entry doesn't shorten the window": ({"lost_ms": 45, "window_closed_ms": 46}, 135),
    "the log proves a late key": ({"window_closed_ms": 75, "key_absent_ms": 76}, 130),
    "the log allows a timely key": ({"window_closed_ms": 75, "key_absent_ms": 74}, 135),
    "the recovery proves a late key": ({"seen_lost_ms": 10, "key_absent_ms": 41}, 130),
    "lost again in the recovery": ({"seen_lost_ms": 1, "lost_ms": 80, "key_absent_ms": 90}, 160),
    "the recovery allows a timely key": ({"seen_lost_ms": 10, "key_absent_ms": 40}, 160),
    "lost again after the recovery": ({"seen_lost_ms": 1, "key_absent_ms": 41, "lost_ms": 95}, 160),
    "lost again after the proof": ({"lost_ms": 110}, 200),
}


@pytest.mark.parametrize("case", HEALING_ENDS)
def test_only_recorded_times_shorten_the_wait(case):
    minutes, end = HEALING_ENDS[case]
    copy = replace(COPY, **{name: minute * MINUTE for name, minute in minutes.items()})
    assert healing_ends_ms(copy, 100 * MINUTE) == end * MINUTE
