"""`lab status` tells that an HSM is gone, and `lab up --fresh` builds a lab that has it again."""

import json
import time

import pytest

from drengine.cli.main import run
from drengine.lab import commands

pytestmark = pytest.mark.slow


def test_a_fresh_lab_takes_the_place_of_one_whose_hsm_is_gone(place, capsys):
    home = place.folder / "lab"
    _, _, plan = place.plan()
    log = place.folder / "engine.log"
    planned = len(log.read_text())
    place.engine.begin("run", str(plan), "--wait")
    until = time.monotonic() + 60
    while "declare" not in log.read_text()[planned:]:
        assert time.monotonic() < until
        time.sleep(0.05)
    capsys.readouterr()

    assert run(["lab", "status", "--home", str(home)]) == 0
    said = capsys.readouterr().out
    assert "Source HSM      contoso--hsm in westeurope: purged\n" in said
    assert f"lab up --fresh --home {home}\n" in said
    assert run(["lab", "up", "--fresh", "--home", str(home)]) == 7, "a process drives a run in it"
    assert "nothing was changed" in capsys.readouterr().err
    assert commands.status(home)["running"]

    place.engine.close()
    assert run(["lab", "up", "--fresh", "--home", str(home), "-o", "json"]) == 0
    assert json.loads(capsys.readouterr().out)["source_hsm"]["state"] == "there"
    (old,) = place.folder.glob("lab-*")
    assert (old / "drengine" / "drengine.db").exists(), "the journals are kept"
