"""A machine that has joined needs no `drengine.yaml`, also after the only owner has left."""

import json
import shutil

import pytest
from support.night import Night

from drengine.lab import commands

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

SIGN = ("--passphrase", "env:PASS")


def test_plain_commands_use_the_joined_kit_and_only_words_move_a_machine_to_a_new_one(tmp_path):
    with Night.in_lab(tmp_path) as night:
        domain = commands.status(night.lab)["security_domain"]["file"]
        first = ("--name", "olga", "--kit", night.kit, "--sd-file", domain, *SIGN)
        words = night.do("olga", "init", *first)["words"]
        code = night.join("dora", night.kit, "--words", words)
        night.do("olga", "people", "--admit", code, "--role", "dora=operator", *SIGN)

        commands.set_clock(night.lab, speed=60)
        assert night.do("dora", "check", codes=(10,))["hsm"] == "contoso--hsm"
        stuck = night.do("dora", "people", "--remove", "olga", *SIGN, codes=range(1, 20))
        assert "drengine init --new-kit" in json.dumps(stuck)

        for name in ("drengine.yaml", "drengine.lock"):
            shutil.copy(tmp_path / "olga" / name, tmp_path / "dora")
        new_kit = night.lab / "new-kit"
        created = night.do("dora", "init", "--new-kit", "--kit", new_kit, "--yes", *SIGN)
        assert created["next"][1] == f"drengine join {new_kit}"
        for name in ("drengine.yaml", "drengine.lock"):
            shutil.move(tmp_path / "dora" / name, tmp_path / "olga" / name)
        assert night.do("olga", "people")["kit"] == str(night.kit)
        assert night.do("olga", "join", new_kit, "--words", created["words"], *SIGN)["admitted"]
        assert night.do("olga", "people")["kit"] == str(new_kit)

        commands.disaster(night.lab, "hsm-purged")
        new_kit.rename(tmp_path / "away")
        for name in ("drengine.yaml", "drengine.lock"):
            (tmp_path / "olga" / name).unlink()
        night.do("olga", "recover", "--out", "plan.json")
        plan = (tmp_path / "olga/plan.json").read_text()
        assert str(new_kit) in plan
        assert json.loads(plan)["root"]["inputs"]["inventory"]
