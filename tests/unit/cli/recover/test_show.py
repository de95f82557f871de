"""What `recover` prints before it asks for inputs, and its JSON."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from drengine.cli.recover.show import proposal_json, show_situation
from drengine.estate.azure_resources import HsmDeletion
from drengine.recover.planner.compare_options import OptionOutcome, UserSearch
from drengine.recover.planner.fill_inputs import PlanProposal
from drengine.recover.planner.options import CATCH_UP, TAKE_OVER, LostHsm, RecoveryOption

BEGAN = "2026-12-01T02:00:00Z"
LOST = LostHsm(
    "prod", None, None, HsmDeletion("/subscriptions/s/resourceGroups/g/x/prod", BEGAN, "")
)
TAKEOVER = RecoveryOption(TAKE_OVER, "switch")


def situation(proposal, *outcomes, earlier=(), chosen=TAKEOVER):
    users = UserSearch(found=0, instances=0, subscriptions=1, whole_tenant=True, gaps=())
    return SimpleNamespace(
        proposal=proposal, outcomes=outcomes, chosen=chosen, users=users, already_recovered=earlier
    )


def test_a_time_that_azure_does_not_confirm_is_shown_next_to_azures(capsys):
    show_situation(situation(PlanProposal(LOST, {"incident_at": "x"}, "2025-12-01T02:00:00Z")))
    assert f"Azure has another time, {BEGAN}: deleted" in capsys.readouterr().out
    show_situation(situation(PlanProposal(LOST, {"incident_at": BEGAN}, BEGAN)))
    assert "another time" not in capsys.readouterr().out


def test_an_earlier_recovery_is_shown_before_the_ways(capsys):
    outcome, earlier = OptionOutcome(TAKEOVER, 1000, "no"), ["The run r-1 has recovered it already"]
    show_situation(situation(PlanProposal(LOST, {}, BEGAN), outcome, earlier=earlier))
    said = capsys.readouterr().out
    assert said.index("r-1 has recovered") < said.index("Databases that still lack their key")


@pytest.mark.parametrize(("chosen", "last"), [(TAKE_OVER, ["fail over"]), (CATCH_UP, [])])
def test_the_json_warns_of_failovers_only_if_the_takeover_is_planned(chosen, last):
    ways = [
        OptionOutcome(RecoveryOption(one, ""), 1, "no", failovers=["fail over"])
        for one in (TAKE_OVER, CATCH_UP)
    ]
    found = situation(
        PlanProposal(LOST, {}, BEGAN), *ways, earlier=["again"], chosen=RecoveryOption(chosen, "")
    )
    shown = proposal_json(found, SimpleNamespace(sources={}, warnings=["input"]))
    assert shown["warnings"] == ["input", "again", *last]
