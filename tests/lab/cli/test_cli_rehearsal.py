"""A newcomer gets from `lab up` into a recovery by pasting what each command prints."""

import os
import re
import subprocess

import pytest
from support import launcher

pytestmark = pytest.mark.slow


@pytest.fixture
def shell(tmp_path):
    """Paste a line into a shell outside the lab, and return the commands offered next."""
    path = launcher.search_path(os.environ["PATH"])
    clean = {"HOME": str(tmp_path), "PATH": path, "LANG": "C.UTF-8"}

    def paste(line: str, expected: int = 0) -> list[str]:
        done = subprocess.run(
            ["sh", "-c", line], cwd=tmp_path, env=clean, capture_output=True, text=True, check=False
        )
        assert done.returncode == expected, done.stdout + done.stderr
        return re.findall(r"^(?:Next: |Then: |  )(drengine .*)$", done.stdout, re.MULTILINE)

    yield paste
    subprocess.run(["sh", "-c", "drengine lab down"], env=clean, capture_output=True, check=False)


def test_each_screen_offers_the_next_command_whole(shell):
    take_inventory, disaster = shell("drengine lab up --fast")
    shell(take_inventory)
    (plan,) = shell(disaster)
    (run,) = shell(plan)
    approve, resume = shell(run, 5)
    assert shell(f"{approve} --yes".replace("NAME", "ada")) == [resume]
    request, *_ = shell(resume, 5)
    _open, _attach, combine, deliver, _other = shell(request)
    shell(combine)
    assert shell(deliver) == [resume]
