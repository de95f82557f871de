"""The question for the region has a default when Azure shows one."""

from unittest.mock import Mock

import pytest

from drengine.recover.planner.input_questions import build_question


@pytest.mark.parametrize(
    ("instance_regions", "first_attempt", "default"),
    [
        ([], Mock(location="West Europe"), "westeurope"),
        (["uksouth"], Mock(location="West Europe"), "uksouth"),
        ([], None, ""),
    ],
)
def test_a_second_attempt_defaults_to_the_region_of_the_first_unless_instances_show_one(
    instance_regions, first_attempt, default
):
    situation = Mock()
    situation.proposal.lost.configure_mock(name="old", listed=None, replacement=first_attempt)
    situation.azure.instance_regions = {"old": instance_regions}
    assert build_question(situation, "location", "the region", "it is unknown").default == default
