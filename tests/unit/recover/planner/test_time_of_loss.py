"""No loss is dated before the last proof of health, unless a person states that time."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.fake_reads import target

from drengine.common.times import instant_ms
from drengine.estate.azure_resources import KeyLoss
from drengine.protect.probe.files import read_healthy_ms, save
from drengine.protect.probe.state import ProbeState
from drengine.recover.planner.options import AzureState, lost_hsm
from drengine.recover.planner.time_of_loss import (
    LossTime,
    OpenIncident,
    date_loss,
    describe_contradiction,
    with_proof_of_health,
)


def at(hour, second=0):
    return f"2027-01-01T{hour:02}:00:{second:02}Z"


NOW_MS = instant_ms(at(12))
OLD = KeyLoss("mi", "sales", at(1), ended=False)
HEALED = replace(OLD, healed_at=at(2))
NEW = replace(OLD, at=at(11))
LACKS_KEY = {"lost": [{"key": {}, "needed_by": ["mi"]}]}


def assess(log, checked="", probed="", inventory=None):
    azure = AzureState(None, recorded_at=checked, key_loss_logs={"hsm": log})
    azure = with_proof_of_health(azure, "HSM", inventory or {}, instant_ms(probed) or 0)
    return lost_hsm(azure, "HSM")


@pytest.mark.parametrize(
    ("log", "proofs", "at_terminal", "in_script"),
    [
        ([OLD, NEW], {}, at(1), at(1)),
        ([HEALED, NEW], {}, at(11), at(11)),
        ([OLD, NEW], {"checked": at(9)}, at(11), at(11)),
        ([OLD, NEW], {"probed": at(9)}, at(11), at(11)),
        ([OLD, NEW], {"checked": at(9), "inventory": LACKS_KEY}, at(1), at(1)),
        ([HEALED], {"checked": at(9)}, "", at(9, 1)),
        ([HEALED], {"checked": at(0)}, "", ""),
        ([], {"checked": at(9)}, "", ""),
    ],
)
def test_a_loss_is_not_dated_from_an_earlier_outage(log, proofs, at_terminal, in_script):
    lost = assess(log, **proofs)
    assert date_loss(lost, LossTime(), NOW_MS, can_ask=True).at == at_terminal
    assert date_loss(lost, LossTime(), NOW_MS, can_ask=False).at == in_script


def test_a_stated_time_wins_and_is_shown_with_the_proof_that_contradicts_it():
    lost = assess([NEW], checked=at(9))
    assert date_loss(lost, LossTime(at(3), "typed"), NOW_MS, can_ask=False).at == at(3)
    warning = describe_contradiction(lost, at(3))
    assert at(9) in warning
    assert describe_contradiction(lost, at(10)) == ""


@pytest.mark.parametrize(
    ("changes", "expected_ms"),
    [
        ({}, 5),
        ({"reported": ("hsm",)}, 5),
        ({"reported": ("hsm/tde",)}, 0),
        ({"created_at": at(4)}, 0),
        ({"uses": 0}, 0),
    ],
)
def test_a_probe_proves_only_usable_keys_of_the_same_hsm(tmp_path, changes, expected_ms):
    state = ProbeState(hsm="hsm", created_at=at(0), complete_ms=5, uses=1)
    save(tmp_path / "probe" / "kit.json", replace(state, **changes))
    assert (
        read_healthy_ms(SimpleNamespace(folder=tmp_path), "HSM", {"hsm": {"created_at": at(0)}})
        == expected_ms
    )


@pytest.mark.parametrize(
    ("log", "checked", "hours_later", "is_inherited"),
    [
        ([], "", 1, True),  # only the cancelled run has a time
        ([], "", 5, False),  # that may be another loss
        ([replace(OLD, at=at(9, 30))], "", 1, True),  # a person had stated an earlier time
        ([replace(OLD, at=at(8))], "", 1, False),  # Azure's time is as early
        ([NEW], "", 1, False),  # the key was lost again
        ([], at(11), 2, False),  # a check has found the keys usable since
    ],
)
def test_a_run_after_a_cancel_keeps_the_time_of_the_same_loss(
    log, checked, hours_later, is_inherited
):
    cancelled = OpenIncident("r-1", "hsm", created_ms=instant_ms(at(10)), began=at(9))
    now_ms = cancelled.created_ms + hours_later * 3_600_000
    assert cancelled.dates_outage(assess(log, checked), now_ms) is is_inherited


def test_a_cancelled_repair_does_not_date_the_loss_of_the_whole_hsm():
    created_ms = instant_ms(at(10))
    repair = OpenIncident("r-1", "hsm", created_ms, began=at(1), is_repair=True)
    gone = assess([])
    working = replace(gone, listed=target())
    silent = replace(working, is_unresponsive=True)

    dated = [repair.dates_outage(lost, created_ms + 60_000) for lost in (working, silent, gone)]

    assert dated == [True, False, False]
