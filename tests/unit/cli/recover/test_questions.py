"""Enter never ends a question, and no question is asked twice."""

import io

import pytest

from drengine.cli.recover.questions import TerminalQuestions
from drengine.recover.planner.questions import InputQuestion


@pytest.mark.parametrize(
    ("details", "typed", "accepted"),
    [
        ({"default": "westeurope"}, "\n", ["westeurope"]),
        ({"default": "westeurope"}, "  \n", ["westeurope"]),
        ({}, "\n\n\neastus\n", ["eastus"]),
        ({}, "\nExit\n", []),
        ({"is_change": True}, "\n", []),
    ],
)
def test_enter_takes_the_default_or_keeps_the_value_or_asks_again(
    details, typed, accepted, monkeypatch
):
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    answers = []
    question = InputQuestion("location", "Region", **details)
    is_answered = TerminalQuestions(can_ask=True).ask_input(question, answers.append)
    assert (is_answered, answers) == (bool(accepted), accepted)


def test_a_confirmation_is_remembered_only_for_the_same_resources(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("y\nn\n"))
    questions = TerminalQuestions(can_ask=True)
    asked = (["a"], ["a"], ["a", "b"])
    assert [questions.are_lost_too("eastus", names) for names in asked] == [True, True, False]
