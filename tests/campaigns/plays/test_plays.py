"""No open question about Azure decides a recovery. CI plays a sample, and `make drills` all."""

import os
import random

import pytest

from campaigns.plays.play import hold
from campaigns.plays.questions import open_settings
from campaigns.plays.scenarios import PLAYS, SCENARIOS

SEED = 1105
SAMPLE_SIZE = 2
CHOSEN = (
    PLAYS if os.environ.get("DRENGINE_DRILLS") else random.Random(SEED).sample(PLAYS, SAMPLE_SIZE)
)
PLAYED_BY_PRACTICE = {"backup_key_match", "full_undelete"}
"""Only a practice reaches these; `make practices` plays their refusals."""


@pytest.mark.parametrize("name", sorted(set(open_settings()) - PLAYED_BY_PRACTICE))
def test_each_value_of_an_open_setting_has_a_play(name):
    values = open_settings()[name]
    assert len(values) > 1, "add its values to SAMPLES in questions.py"
    played = {play.values[name] for play in PLAYS if name in play.values}
    assert played == set(values), "add a scenario that reaches it to scenarios.py"


def test_each_expected_stop_belongs_to_a_value_that_its_scenario_plays():
    for scenario in SCENARIOS:
        choices = {(name, value) for name in scenario.reaches for value in open_settings()[name]}
        assert set(scenario.stops) <= choices, scenario.name


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("play", CHOSEN, ids=lambda play: play.name)
def test_a_play_ends_recovered_or_with_a_next_step_that_works(play, tmp_path):
    result = hold(play, tmp_path)
    assert (result.verdict == "recovered") == play.recovers, result.reasons
    is_unsigned = play.scenario.is_incident
    problems = [text for text in result.problems if not (is_unsigned and "none is signed" in text)]
    assert problems == []
