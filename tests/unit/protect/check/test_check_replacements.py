"""The daily check keeps reporting a replacement after the recorded HSM was recovered."""

import pytest
from support.fake_reads import ours

from drengine.estate.azure_resources import HsmTrace
from drengine.estate.hsm.lineage import Since, succession
from drengine.protect.check.replacements import judge_replacement_left, list_replacements

REPLACED = succession("old", "old", 1000, Since.REPLACED)


def test_only_a_replacement_under_another_name_than_production_is_listed():
    assert list(list_replacements(REPLACED, "old")) == []
    assert list(list_replacements(succession("new", "old", 2000), "new")) == []
    (event,) = list_replacements(REPLACED | succession("new", "old", 2000), "new")
    assert event.hsm == "old"


@pytest.mark.parametrize(
    ("trace", "rule"),
    [
        (HsmTrace(live=ours()), "replacement-old"),
        (HsmTrace(why_unknown="no role"), "replacement-old"),
        (HsmTrace(), None),
    ],
)
def test_a_replacement_is_a_finding_until_it_is_known_to_be_deleted(trace, rule):
    (event,) = REPLACED.successions
    finding = judge_replacement_left(event, trace)
    assert (finding and finding.rule) == rule
