"""An option that can't be planned doesn't hide the others from a person."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from drengine.actions.rules.target import INSTEAD_OF_ADOPTING
from drengine.common.errors import AzureError, GuardError, InputError
from drengine.recover.planner import resolve_inputs
from drengine.recover.planner.find_options import RecoverRequest
from drengine.recover.planner.options import (
    CATCH_UP,
    REBUILD,
    TAKE_OVER,
    UNDELETE,
    RecoveryOption,
    without_refused,
)
from drengine.recover.planner.plan_request import Recovery
from drengine.recover.planner.resolve_inputs import InputResolver
from drengine.runbook.types.runbook import RunClass
from drengine.runs.plans.make_plan import PlanRequest

ADOPTION = RecoveryOption(REBUILD, "reuse the HSM", keeps_name=True)
NEW_NAME = RecoveryOption(REBUILD, "rebuild it")
UNDELETION = RecoveryOption(UNDELETE, "undelete it")
TAKEOVER, CATCHING_UP = RecoveryOption(TAKE_OVER, "switch"), RecoveryOption(CATCH_UP, "catch up")
PERSON = RecoverRequest("prod", is_attended=True)


@pytest.fixture
def resolve(monkeypatch):
    """Return a function that gives the option that is planned in the end, and its warnings."""

    def play(options, failing, error, request=PERSON, *, lacks_inputs=False):
        def find_options(_home, request, *_, **__):
            possible = [
                option for option in without_refused(options, request.refused) if not option.why_not
            ]
            proposal = Mock(sources={}, warnings=[], names_target=bool(request.inputs))
            proposal.lost.name = "prod"
            proposal.retry = lambda *words: " ".join(words)
            outcomes = [SimpleNamespace(option=option) for option in possible]
            return SimpleNamespace(proposal=proposal, possible=outcomes, chosen=possible[0])

        def plan_request(_home, situation, *_):
            if lacks_inputs and situation.chosen in failing:
                raise error
            return Recovery(PlanRequest(situation.chosen.runbook, RunClass.INCIDENT), {}, [])

        def plan(situation, _recovery):
            if situation.chosen in failing:
                raise error
            return situation.chosen, situation.proposal.warnings

        monkeypatch.setattr(resolve_inputs, "find_options", find_options)
        monkeypatch.setattr(resolve_inputs, "plan_request", plan_request)
        resolver = InputResolver(Mock(), request, Mock(), Mock(), Mock(), Mock(), Mock())
        return resolver.resolve(lambda _: None, plan)

    return play


@pytest.mark.parametrize("kind", [InputError, GuardError, AzureError])
@pytest.mark.parametrize(
    "options", [(ADOPTION, NEW_NAME), (UNDELETION, NEW_NAME), (TAKEOVER, CATCHING_UP, NEW_NAME)]
)
def test_the_next_option_is_planned_with_the_reason(resolve, options, kind):
    chosen, (warning,) = resolve(options, options[:1], kind("the firewall refuses"))

    assert (chosen, "the firewall refuses" in warning) == (NEW_NAME, True)


def test_no_advice_names_an_input_that_nobody_gave(resolve):
    error = InputError("403", hint=INSTEAD_OF_ADOPTING)

    _, (warning,) = resolve((ADOPTION, NEW_NAME), [ADOPTION], error)

    assert "`adopt`" not in warning


def test_a_script_is_told_how_to_do_without_the_hsm_of_a_cancelled_run(resolve):
    error = InputError("403", hint=INSTEAD_OF_ADOPTING)

    with pytest.raises(InputError):
        resolve((ADOPTION, NEW_NAME), [ADOPTION], error, RecoverRequest("prod"))

    assert error.hint.endswith(f"--way {REBUILD} --input written_off=prod")


def test_both_rebuilds_lack_the_same_backup(resolve):
    options = (ADOPTION, NEW_NAME, TAKEOVER)

    chosen, warnings = resolve(options, options[:2], InputError("no backup"), lacks_inputs=True)

    assert (chosen, len(warnings)) == (TAKEOVER, 1)


def test_the_error_of_the_last_option_ends_the_command(resolve):
    options = (UNDELETION, NEW_NAME)

    with pytest.raises(AzureError, match="down"):
        resolve(options, options, AzureError("down"))


@pytest.mark.parametrize(
    "request_",
    [
        RecoverRequest("prod"),
        RecoverRequest("prod", is_attended=True, way=UNDELETE),
        RecoverRequest("prod", is_attended=True, inputs={"adopt": "r-1"}),
    ],
    ids=["a script", "--way", "a named HSM"],
)
def test_nobody_gets_another_option_than_they_expect(resolve, request_):
    with pytest.raises(AzureError, match="down"):
        resolve((UNDELETION, NEW_NAME), [UNDELETION], AzureError("down"), request_)
