"""An installation without the lock can't get a release that the transport was not tested with."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parents[3]


def test_the_newest_aiohttp_that_is_allowed_is_the_locked_one():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    requirements = {each.name: each for each in map(Requirement, project["dependencies"])}
    lock = (ROOT / "requirements.lock").read_text(encoding="utf-8")
    (locked,) = re.findall(r"(?m)^aiohttp==(\S+)", lock)
    assert f"<={locked}" in {str(bound) for bound in requirements["aiohttp"].specifier}
