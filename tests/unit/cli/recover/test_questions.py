"""Answers at the terminal are cleaned and checked."""

from __future__ import annotations

from drengine.app.recover.options import AzureState
from drengine.app.recover.questions import check_region
from drengine.cli.recover.operator import TerminalQuestions
from drengine.model.plan import CloudIdentity


def test_an_answer_is_taken_without_the_quotes_around_it(monkeypatch):
    monkeypatch.setattr("click.prompt", lambda *_, **__: ' "West Europe" ')
    assert TerminalQuestions(can_ask=True).input_value("location", "region", print) == "West Europe"


def test_an_answer_that_does_not_fit_is_asked_for_again(monkeypatch, capsys):
    seen = AzureState(
        CloudIdentity("", "", "", ""), regions={"westeurope": "Europe", "eastus": "US"}
    )
    answers = iter(["westeurop", "West Europe"])
    monkeypatch.setattr("click.prompt", lambda *_, **__: next(answers))
    checked = TerminalQuestions(can_ask=True).input_value(
        "location", "", lambda one: check_region(one, seen)
    )
    assert checked == "West Europe"
    assert "not offered in westeurop; did you mean 'westeurope'?" in capsys.readouterr().err
