"""How long the engine waits before it asks again."""

import pytest

from drengine.engine.core.retry import poll_delay_ms


@pytest.mark.parametrize(
    ("age_ms", "wait_ms"), [(0, 2_000), (99_999, 2_000), (300_000, 6_000), (900_000, 18_000)]
)
def test_an_end_is_seen_late_by_two_percent_at_most_and_no_wait_is_below_two_seconds(
    age_ms, wait_ms
):
    assert poll_delay_ms(age_ms, 20_000) == wait_ms


@pytest.mark.parametrize(("later_ms", "wait_ms"), [(20_000, 20_000), (5_000, 10_000), (0, 10_000)])
def test_what_takes_very_long_is_looked_at_as_often_as_its_action_wants(later_ms, wait_ms):
    assert poll_delay_ms(3_600_000, later_ms) == wait_ms


@pytest.mark.parametrize("age_ms", [0, 600_000])
@pytest.mark.parametrize("asked_ms", [40, 1_000, 90_000])
def test_what_the_service_asks_for_is_obeyed_at_any_age(age_ms, asked_ms):
    assert poll_delay_ms(age_ms, 20_000, asked_ms) == asked_ms


def test_a_service_that_asks_for_no_wait_at_all_is_given_one():
    assert poll_delay_ms(0, 20_000, 0) == 2_000
