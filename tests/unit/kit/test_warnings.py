"""A command prints each warning once. It warns of a kit's outage, and of a seal that the kit won't accept."""

from dataclasses import replace
from threading import Thread

import pytest
from support.kits import Site, first_content, public_key, with_person

from drengine.cli.terminal import Terminal
from drengine.common.errors import KitUnavailable
from drengine.kit.format.members import remove
from drengine.kit.identity import Identity
from drengine.kit.sealer import warn_unless_sealer


def test_one_command_reports_each_outage_once_however_often_it_opens_the_kit(tmp_path, capsys):
    site, outage = Site(tmp_path), KitUnavailable("connection reset")
    with site.open() as first, site.open() as second:
        for kit in (first, second):
            kit.reporter = Terminal(site.home())
            kit.fall_back(outage)
        assert capsys.readouterr().err.count("connection reset") == 1
        assert second.is_reachable()
        second.fall_back(outage)
        assert capsys.readouterr().err.count("connection reset") == 1


def test_a_warning_is_printed_once_with_its_advice_whichever_thread_reports_it(tmp_path, capsys):
    home, text = Site(tmp_path).home(), "⚠ The lock is damaged.\n  Write it again."
    Terminal(home).warning(text)
    thread = Thread(target=Terminal(home).warning, args=(text,))
    thread.start()
    thread.join()
    assert capsys.readouterr().err == f"{text}\n"


def test_a_problem_that_comes_back_and_a_repeated_mistake_are_shown_again(tmp_path, capsys):
    terminal = Terminal(Site(tmp_path).home())
    terminal.warning("The copy failed.")
    terminal.forget()
    for _ in range(2):
        terminal.warning("The copy failed.")
        terminal.notice("Wrong passphrase.")
    printed = capsys.readouterr().err
    assert (printed.count("The copy failed."), printed.count("Wrong passphrase.")) == (2, 2)


@pytest.mark.parametrize(("name", "warnings"), [("otto", 0), ("ines", 1), ("dora", 1), ("rudi", 1)])
def test_sealing_with_a_key_that_is_no_operators_is_warned_of(tmp_path, capsys, name, warnings):
    people = with_person(with_person(first_content(), "otto", "operator"), "ines", "approver")
    people = with_person(people, "rudi", "operator")
    people = replace(people, people=remove(people.people, "rudi", now_ms=1))
    site = Site(tmp_path, people)
    me = Identity(name, "p256", "", public_key(name).public, kit=site.address)
    warn_unless_sealer(site.home(), me, Terminal(site.home()))
    assert " ".join(capsys.readouterr().err.split()).count("doesn't verify") == warnings
