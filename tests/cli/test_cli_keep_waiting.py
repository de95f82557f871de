"""At a terminal, one `drengine approve` answers the requests of a whole incident."""

import os
import signal
from contextlib import ExitStack
from dataclasses import replace

import pytest
from support import launcher
from support.ceremony_people import AtTerminal
from support.kit_requests import FAILED, RUN, request
from support.kits import Site, first_content, private_key, public_key, signer, with_person

from drengine.engine.trust.keys import save_key
from drengine.kit.format.call import GateCall, KitCall, sign_unverified_call
from drengine.kit.format.members import JoinRequest, remove
from drengine.kit.identity import Identity, save_identity
from drengine.kit.messages import queue_call
from drengine.runs.decisions.offline import read_signed

pytestmark = pytest.mark.expensive

PASS, OTHER_RUN = "correct horse battery", "r-000000000002"
QUESTION, WAITING = r"Approve as commander\? .*\] ", "Waiting for the next request"
# The machine sleeps for as many minutes as a file says, and the command polls quickly.
MAIN = """
import pathlib, runpy, signal
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
from drengine.common import clock
from drengine.runs.decisions import waiting
passed_ms = clock._passed_ms
clock._passed_ms = lambda: passed_ms() + 60_000 * int(pathlib.Path("slept").read_text())
from drengine.cli.decisions import approve_waiting
approve_waiting._POLL_SECONDS, waiting._POLLS = 0.05, 0
runpy.run_module("drengine", run_name="__main__")
"""


class Approver(AtTerminal):
    @property
    def program(self):
        return launcher.code_command(MAIN, "approve")


class Desk:
    """ines at her terminal, and the operators olga and otto."""

    def __init__(self, folder, stack):
        content = with_person(with_person(first_content(), "ines", "commander"), "otto", "operator")
        self.site, self.stack, self.folder, self.minutes = Site(folder, content), stack, folder, 0
        self.sleep(0)
        key = folder / "ines.key"
        save_key(private_key("ines"), key, PASS.encode())
        with self.site.open("ines", words=self.site.words) as kit:
            me = Identity("ines", "p256", str(key), public_key("ines").public)
            save_identity(kit.home, replace(me, kit=self.site.address))

    def sleep(self, minutes):
        self.minutes += minutes
        (self.folder / "slept.new").write_text(str(self.minutes))
        (self.folder / "slept.new").replace(self.folder / "slept")

    def call(self, ask, *, run=RUN, by="olga", **more):
        gates = (GateCall(request(run, ask=ask, **more), ("ines",)),) if ask else ()
        with self.site.open() as kit:
            queue_call(kit, KitCall(run, "incident", "Recover", gates), signer(by))
            kit.flush()

    def start(self, *words):
        env = os.environ | {"DRENGINE_HOME": str(self.site.home("ines").folder), "COLUMNS": "300"}
        terminal = Approver(env, *words, answers={"Your passphrase": PASS}, cwd=self.folder)
        self.terminal = self.stack.enter_context(terminal)
        return self.terminal

    def answer(self, typed, then=WAITING):
        self.terminal.expect(QUESTION)
        self.terminal.type(typed)
        self.terminal.expect(then)

    def start_waiting(self, *words):
        self.call("First?")
        self.start(*words)
        self.answer("y", then=r"Keep waiting.*\] ")
        self.terminal.type("")
        self.terminal.expect(WAITING)
        return self.terminal

    def approve(self, ask, **call):
        self.call(ask, **call)
        self.answer("y")

    @property
    def passphrases(self):
        return self.terminal.said.count("Your passphrase:")

    @property
    def decisions(self):
        return sorted(
            read_signed(path)[1].decision for path in self.site.root.glob("replies/*/*/*")
        )


@pytest.fixture
def desk(tmp_path):
    with ExitStack() as stack:
        yield Desk(tmp_path / "site", stack)


def test_each_request_is_confirmed_by_itself_and_input_typed_ahead_is_discarded(desk):
    terminal = desk.start_waiting("--accept-failed-checks")
    os.write(terminal._terminal, b"y")  # typed ahead, and Enter follows at the question
    desk.call("Second?")
    desk.answer("", then="Nothing was signed")
    terminal.expect(WAITING)
    terminal.type("")
    desk.answer("r", then="Reason.*: ")
    terminal.type("wrong HSM")
    terminal.expect(WAITING)
    desk.call("Third?", findings=FAILED)
    desk.answer("y", then="A check has failed.*: ")
    terminal.type("approve")
    terminal.expect(WAITING)
    assert (desk.decisions, desk.passphrases) == (["approve", "approve", "reject"], 1)
    terminal.process.send_signal(signal.SIGINT)
    assert terminal.finish() == 130


def test_another_sender_or_incident_needs_the_passphrase_again(desk):
    terminal = desk.start_waiting()
    desk.approve("After a take-over?", by="otto")
    assert "locked again, because this request is from another sender" in terminal.said
    desk.approve("Another incident?", by="otto", run=OTHER_RUN)
    assert f"isn't known to belong to the incident of {RUN}" in terminal.said
    assert desk.passphrases == 3


def test_the_key_is_dropped_after_an_idle_hour_and_after_eight_hours(desk):
    terminal = desk.start_waiting()
    desk.sleep(60)
    terminal.expect("locked again, because you have made no decision for an hour")
    for number in range(9):
        desk.approve(f"Request {number}?")
        desk.sleep(55)
    terminal.expect("locked again, because it was unlocked eight hours ago")
    assert desk.passphrases == 2
    desk.approve("Last?")
    assert desk.passphrases == 3
    desk.sleep(8 * 60)
    terminal.expect("No request has come for eight hours")
    assert terminal.finish() == 0


def test_waiting_survives_a_replaced_request_and_an_outage_but_not_a_removal(desk):
    terminal = desk.start_waiting()
    desk.call("Old?")
    for next_ask, told in (("New?", "was replaced by a new one"), ("", "no longer waits for this")):
        terminal.expect(QUESTION)
        desk.call(next_ask)
        terminal.expect(told)
    desk.call("New?")  # the same request again, as after a pause
    desk.answer("")
    assert desk.decisions == ["approve"]

    desk.site.root.rename(desk.folder / "away")
    terminal.expect(r"(?s)drengine approve FILE.*Still waiting")
    (desk.folder / "away").rename(desk.site.root)
    terminal.expect("The kit can be read again")
    desk.approve("After the outage?")

    desk.call("Too late?")
    terminal.expect(QUESTION)
    desk.site.change(lambda old: replace(old, people=remove(old.people, "ines", 1)))
    assert terminal.finish() == 8
    assert (desk.decisions, desk.passphrases) == (["approve"] * 2, 1)


def test_an_unverified_request_is_only_announced_and_blocks_no_other(desk):
    terminal, mallory = desk.start_waiting(), signer("mallory")
    joins = JoinRequest("olga", public_key("mallory"), 0).sign(mallory)
    call = KitCall(
        OTHER_RUN, "incident", "", (GateCall(request(OTHER_RUN, ask="Evil?"), ("ines",)),)
    )
    with desk.site.open() as kit:
        now_ms = kit.home.clock().now_ms()
        kit.storage.create(*sign_unverified_call(kit.id, call, joins, None, now_ms, mallory))
    terminal.expect("Someone without an operator's key")
    desk.approve("Second?")
    assert "Evil?" not in terminal.said


@pytest.mark.parametrize(("is_answered", "minutes", "code"), [(True, 1, 0), (False, 60, 3)])
def test_a_question_that_no_one_answers_ends_the_command(desk, is_answered, minutes, code):
    desk.call("First?")
    terminal = desk.start()
    if is_answered:
        desk.answer("y", then=r"Keep waiting.*\] ")
    else:
        terminal.expect(QUESTION)
    desk.sleep(minutes)
    assert terminal.finish() == code
