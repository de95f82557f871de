"""At a terminal, `recover` asks the question of `resolve` and continues."""

import pytest
from support.kit_requests import Keyboard
from support.sent_records import unknown

from drengine.cli.recover import operator
from drengine.engine.core.commands import StopReason
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.runs.drive.drive import DriveResult
from drengine.runs.drive.options import Outputs, Start
from drengine.runs.status.view import read_run


@pytest.mark.parametrize(
    ("typed", "starts", "answers", "stopped"),
    [
        ("\ny\nfound\n\nin the portal\n", False, [(True, "in the portal")], StopReason.DONE),
        ("absent\nnot in the log\n", False, [(False, "not in the log")], StopReason.DONE),
        ("\nlater\n", False, [], StopReason.UNKNOWN),
        ("found\nblindly\n", True, [], StopReason.UNKNOWN),
    ],
)
def test_only_a_typed_word_and_a_reason_resolve_an_unknown_outcome(
    story, monkeypatch, typed, starts, answers, stopped
):
    told = story().tell(*unknown())

    def drive(*_, **__):
        reason = StopReason.DONE if told.signals() else StopReason.UNKNOWN
        return DriveResult(read_run(told.store, told.run), reason, ())

    monkeypatch.setattr(operator, "drive", drive)
    monkeypatch.setattr(operator.signal, "signal", lambda *_: None)
    monkeypatch.setattr(operator.TerminalOperator, "can_ask", True)
    monkeypatch.setattr("sys.stdin", Keyboard(typed))
    flags = {"has_start_flag": starts, "verbose": False, "has_out": False, "has_auth": False}
    recover = operator.TerminalOperator(
        Home.from_environment(), SignIn(), None, Start(), Outputs(), None, "text", **flags
    )
    assert recover.drive(told.run).stopped is stopped
    assert [(sent.body["found"], sent.body["reason"]) for sent in told.signals()] == answers
