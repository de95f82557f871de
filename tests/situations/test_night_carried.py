"""Rebuilds in which messages are carried as files, because the kit can't be reached."""

import pytest
from support.ceremony_people import AtTerminal, Custodian
from support.night import PASS, Night

from drengine.host.home import Home

pytestmark = [pytest.mark.slow, pytest.mark.situations, pytest.mark.timeout(900)]

SECRET = ("--passphrase", "env:PASS")


class NightWithoutAccess(Night):
    """Only olga knows where the kit is. The others join by file, and have the first card."""

    card_words = ""

    def join(self, name, *words):
        _kit, _flag, self.card_words, *own = words
        file = self.folder / f"{name}.json"
        code = super().join(name, "--out", file, *own)
        self.do("olga", "people", "--request", file)
        return code

    def open(self, kind, name, *words, **options):
        if kind is Custodian:  # the combiner's request doesn't bring the kit
            (call,) = self.home.folder.glob("exchange/*/request.json")
            words = (*words, "--file", call)
        terminal = super().open(kind, name, *words, **options)
        terminal.answers["The kit's words"] = self.card_words
        self.terminals.append((name, terminal))
        return terminal

    def has_access(self, name):
        return name == "olga"


class NightOfOtto(Night):
    """The second operator recovers, on a machine without `drengine.yaml`."""

    def operator(self):
        self.home = Home(self.folder / "otto/home", self.lab)
        answers = {"Start option": "y", "Your passphrase": PASS}
        return self.open(AtTerminal, "otto", "recover", answers=answers)


def test_people_who_never_had_access_to_the_kit_type_its_words_once(tmp_path):
    with NightWithoutAccess.in_lab(tmp_path) as night:
        night.terminals = []
        night.protect("offline")
        night.recover()
        commands, _ = night.counts()
    assert commands == 7
    asked = [name for name, terminal in night.terminals if "The kit's words" in terminal.said]
    assert sorted(asked) == ["ada", "ben", "cleo", "ines"]
    assert list(night.kit.glob("replies/*/*")) == []


def test_an_operator_who_opened_the_kit_once_rebuilds_while_it_is_down(tmp_path):
    with NightOfOtto.in_lab(tmp_path) as night:
        night.protect("offline")
        code = night.join("otto", night.kit, "--words", night.do("olga", "people")["words"])
        night.do("olga", "people", "--admit", code, "--role", "otto=operator", *SECRET)
        night.do("otto", "people")
        night.kit.rename(night.folder / "away")
        night.recover()
        assert night.counts() == (7, 12)
        assert night.views()[0].root.first_record["initiator"] == "operator:otto"
