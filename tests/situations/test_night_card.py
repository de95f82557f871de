"""The commands on the printed emergency card start a recovery on an empty machine."""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest
from support.card import commands_on, text_of_page
from support.ceremony_people import AtTerminal
from support.night import PASS, Night

from drengine.evidence.report.pdf import why_no_pdf
from drengine.lab import commands
from drengine.lab.blob.domain import create_container
from drengine.lab.clock import LabClock
from drengine.lab.home import LabHome
from drengine.lab.store import Store

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

LONGEST_CONTAINER = "drengine-kit-of-the-production-hsm-for-payments-and-west-europe"


class Shell(AtTerminal):
    program = ("bash", "-e", "-c")


@pytest.fixture
def night(tmp_path, tools):
    tools("pdftotext")
    if why := why_no_pdf():
        pytest.skip(why)
    with Night.in_lab(tmp_path) as started:
        yield started


def add_container(lab):
    """Create a container with the longest name that Azure allows, and return its URL."""
    home, account = LabHome(lab), commands.status(lab)["storage"]["account"]
    store = Store(home.database, LabClock(home.clock).now_ms)
    with closing(store), store.transaction() as tx:
        create_container(tx, account, LONGEST_CONTAINER)
    return f"https://{account}.blob.core.windows.net/{LONGEST_CONTAINER}"


@pytest.mark.parametrize("has_key", [True, pytest.param(False, marks=pytest.mark.situations)])
def test_the_text_of_the_pdf_typed_into_a_shell_starts_the_recovery(night, has_key):
    night.kit = add_container(night.lab)
    night.protect("offline", "--contact", "+41 44 555 0100 #4711")
    night.do("olga", "recovery-plan")
    card = text_of_page((night.folder / "olga/recovery-plan/recovery-plan.pdf").read_bytes())
    assert "+41 44 555 0100 #4711" in card
    assert "call cleo or ines." in " ".join(card.split())
    commands.disaster(night.lab, "hsm-purged")

    environment, empty = night.place("empty")
    environment["HOME"] = str(empty)
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"
    if has_key:
        shutil.copyfile(night.home.folder / "me/person.key", empty / "person.key")
    answers = {"Start option 1": "y", "Your name": "dora", "reached at night": ""}
    answers |= {"passphrase": PASS}
    typed = commands_on(card, has_key=has_key)
    with Shell(environment, typed, answers=answers, cwd=empty) as shell:
        shell.expect(r"(?s)approval requested.*drengine approve")
        waiting = []
        while not waiting and shell.keep_reading():  # the request may still be on its way
            waiting = night.do("ines", "approve")["waiting"]
    assert [(gate["step"], gate["class"]) for gate in waiting] == [("declare", "incident")]
    assert "The kit's words" not in shell.said  # they are typed only once
