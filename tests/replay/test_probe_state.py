"""The state that the probe of 0.4.0 wrote, after it had reported the key `tde`, still counts."""

from dataclasses import replace
from pathlib import Path

from drengine.protect.probe.files import load
from drengine.protect.probe.state import ProbeReading, ProbeState, judge_reading


def test_its_loss_is_not_sent_again_but_its_end_and_a_later_version_are_sent():
    state = load(Path(__file__).parent / "probe" / "28010a17.json", ProbeState)
    reading = ProbeReading("hsm", 180_000, lost_keys={"tde/1": "disabled"})
    same = judge_reading(state, reading)
    assert (same.is_news, same.state.starts_ms) == (False, {"hsm/tde/1": 60_000})
    both = replace(reading, lost_keys={"tde/1": "deleted", "tde/2": "deleted"})
    assert judge_reading(same.state, both).is_news
    assert judge_reading(state, replace(reading, lost_keys={})).is_back
