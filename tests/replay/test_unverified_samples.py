"""The call of an unverified person that an earlier version signed still counts."""

from pathlib import Path

from drengine.common.times import DAY_MS
from drengine.kit.format.call import read_unverified_call
from drengine.kit.format.signed import read_unverified
from drengine.kit.format.version import read_version

SAMPLE = Path(__file__).parent / "unverified"


def read_sample(days_later):
    version = read_version((SAMPLE / "version.json").read_bytes())
    data = (SAMPLE / "call.json").read_bytes()
    now_ms = read_unverified("unverified-call", data)[1]["at_ms"] + days_later * DAY_MS
    _, call = read_unverified_call(data, version.digest, version.content.people, now_ms)
    return call


def test_a_confirmed_call_names_its_two_people_and_calls_the_custodians():
    call = read_sample(days_later=0)
    assert (call.operator, call.unverified.confirmed_by) == ("dora (unverified)", ("ada", "ben"))
    assert [ceremony.target for ceremony in call.ceremonies] == ["hsm"]


def test_after_a_week_the_approvals_no_longer_call_the_custodians():
    assert read_sample(days_later=8).ceremonies == ()
