"""Whoever a repair has left out doesn't get access back without a word."""

import pytest

from drengine.recover.incident.changed_inputs import describe_ended_exclusion, keep_exclusions

EXCLUDE = "exclude_consumers"


def test_a_run_that_replaces_another_keeps_its_exclusions():
    inputs = keep_exclusions({EXCLUDE: "mi-c", "soak": "0s"}, {EXCLUDE: ["mi-b"], "soak": "5m"})
    assert inputs == {EXCLUDE: ["mi-b", "mi-c"], "soak": "0s"}


@pytest.mark.parametrize(
    ("given", "affected", "advised"),
    [
        ({}, ["/x/mi-a", "/x/MI-B"], "MI-B"),
        ({EXCLUDE: "mi-c"}, ["/x/mi-b"], "mi-c,mi-b"),
        ({EXCLUDE: "mi-b"}, ["/x/mi-b"], ""),
        ({}, ["/x/mi-a"], ""),
    ],
)
def test_a_later_repair_says_how_to_keep_a_consumer_out(given, affected, advised):
    warning = describe_ended_exclusion({EXCLUDE: ["mi-b"]}, given, affected)
    assert warning.partition(f"{EXCLUDE}=")[2] == advised
