"""A rebuild from an empty machine, with nothing but a card from before two admissions."""

from __future__ import annotations

import shutil

import pytest
from support.ceremony_people import AtTerminal
from support.night import PASS, Night

from drengine.app.kit.identity import default_key_file

pytestmark = [pytest.mark.slow, pytest.mark.situations, pytest.mark.timeout(900)]


class OldCardNight(Night):
    """Olga has lost her machine, but has a copy of her key and the card."""

    card = ()

    def lose_machine(self):
        key = shutil.copy(default_key_file(self.home), self.folder)
        shutil.rmtree(self.folder / "olga")
        return key

    def operator(self):
        answers = {"Start option 1": "y", "Your passphrase": PASS}
        return self.open(AtTerminal, "olga", "recover", "--kit", *self.card, answers=answers)


def test_a_card_from_before_two_admissions_starts_a_rebuild_on_an_empty_machine(tmp_path):
    with OldCardNight.in_lab(tmp_path) as night:
        night.protect("connected")
        secret = ("--passphrase", "env:PASS")
        night.card = (night.kit, "--words", night.do("olga", "people")["words"])
        for name in ("nina", "noah"):
            code = night.join(name, *night.card)
            night.do("olga", "people", "--admit", code, "--role", f"{name}=database-owner", *secret)
        key = night.lose_machine()
        (night.kit / "versions/000001.json").unlink()

        joining = night.open(AtTerminal, "olga", "join", *night.card, "--key", key, *secret)
        assert joining.finish() == 0
        night.recover()

        assert "The newest version that was found is 4, signed on" in joining.said
        assert "+ nina: role database-owner" in joining.said
        assert "+ noah: role database-owner" in joining.said
        assert night.counts() == (7, 0)
