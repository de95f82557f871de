"""The commands on the printed emergency card start a recovery on an empty machine."""

import shutil
from contextlib import closing

import pytest
from support import launcher
from support.card import commands_on, text_of_page
from support.ceremony_people import AtTerminal
from support.night import PASS, Night

from drengine.evidence.report.pdf import why_no_pdf
from drengine.lab import commands
from drengine.lab.blob.domain import create_container
from drengine.lab.clock import LabHomeClock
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
    store = Store(home.database, LabHomeClock(home.clock).now_ms)
    with closing(store), store.transaction() as tx:
        create_container(tx, account, LONGEST_CONTAINER)
    return f"https://{account}.blob.core.windows.net/{LONGEST_CONTAINER}"


def print_card(night):
    night.do("olga", "recovery-plan")
    return text_of_page((night.folder / "olga/recovery-plan/recovery-plan.pdf").read_bytes())


def type_card(night, card, *, has_key=True, **more_answers):
    """Return a shell of an empty machine in which the card's commands are running."""
    environment, empty = night.place("empty")
    environment["HOME"] = str(empty)
    environment["PATH"] = launcher.search_path()
    if has_key:
        shutil.copyfile(night.home.folder / "me/person.key", empty / "person.key")
    answers = {"Start option": "y", "Your name": "dora", "reached at night": ""}
    answers |= {"passphrase": PASS, **more_answers}
    return Shell(environment, commands_on(card, has_key=has_key), answers=answers, cwd=empty)


@pytest.mark.parametrize("has_key", [True, pytest.param(False, marks=pytest.mark.situations)])
def test_the_text_of_the_pdf_typed_into_a_shell_starts_the_recovery(night, has_key):
    night.kit = add_container(night.lab)
    night.protect("offline", "--contact", "+41 44 555 0100 #4711")
    card = print_card(night)
    assert "+41 44 555 0100 #4711" in card
    assert "call cleo or ines." in " ".join(card.split())
    commands.disaster(night.lab, "hsm-purged")

    with type_card(night, card, has_key=has_key) as shell:
        shell.expect(r"(?s)Waiting for .*drengine approve")
        waiting = []
        while not waiting and shell.keep_reading():  # the request may still be on its way
            waiting = night.do("ines", "approve")["waiting"]
    assert [(gate["step"], gate["class"]) for gate in waiting] == [("declare", "incident")]
    assert "The kit's words" not in shell.said  # they are typed only once


@pytest.mark.situations
def test_in_a_checkout_the_card_starts_the_recovery_while_its_share_is_down(night):
    night.kit = night.lab / "Business continuity & disaster recovery (don't move)"
    night.protect("offline")
    card = print_card(night)
    night.kit.rename(night.folder / "away")
    commands.disaster(night.lab, "hsm-purged")
    _, checkout = night.place("empty")
    for name in ("drengine.yaml", "drengine.lock"):
        shutil.copy(night.folder / "olga" / name, checkout)
    shutil.copy(commands.status(night.lab)["security_domain"]["file"], checkout)

    with type_card(night, card, location="westeurope") as shell:
        shell.expect(r"(?s)Waiting for .*drengine approve")
    assert "olga is already admitted" in shell.said
    assert "unverified" not in shell.said
