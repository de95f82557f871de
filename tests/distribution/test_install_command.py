"""The command that adds an extra fits the installation, and never fetches the name `drengine`."""

import re
import shlex
import sys
import tomllib
from pathlib import Path

import pytest

from drengine.common import installation
from drengine.common.installation import install_command

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
PYTHON = "/opt/my tools/bin/python"
UV = ["uv", "pip", "install", "--python", PYTHON]


@pytest.fixture
def prefix(tmp_path, monkeypatch):
    folder = tmp_path / "drengine-2"
    folder.mkdir()
    monkeypatch.setattr(sys, "prefix", str(folder))
    monkeypatch.setattr(sys, "executable", PYTHON)
    return folder


@pytest.mark.parametrize("extra", PROJECT["optional-dependencies"])
@pytest.mark.parametrize(
    ("marker", "begins"),
    [
        ("pipx_metadata.json", ["pipx", "inject", "drengine-2"]),
        ("uv-receipt.toml", UV),
        ("pyvenv.cfg", [PYTHON, "-m", "pip", "install"]),
    ],
)
def test_the_packages_of_an_extra_go_into_the_environment_in_use(prefix, extra, marker, begins):
    (prefix / marker).touch()
    words = shlex.split(install_command(extra))
    assert words[: len(begins)] == begins
    assert sorted(words[len(begins) :]) == sorted(PROJECT["optional-dependencies"][extra])


def test_an_environment_that_uv_created_has_no_pip(prefix, monkeypatch):
    (prefix / "pyvenv.cfg").write_text("home = /usr/bin\nuv = 0.9.0\n")
    monkeypatch.setattr(installation, "find_spec", lambda _: None)
    assert shlex.split(install_command("qr"))[:-1] == UV


def test_no_message_has_an_install_command_of_its_own():
    own = re.compile(r"(pip|pipx|uv tool) install")
    found = [
        file.name for file in (ROOT / "drengine").rglob("*.py") if own.search(file.read_text())
    ]
    assert found == ["installation.py"]


def test_no_page_installs_the_bare_name():
    bare = re.compile(
        r"""install +['"]?drengine(\[[a-z0-9,]+\])?(['"]| +-| +#|`|$)|\["drengine"\]""",
        re.MULTILINE,
    )
    pages = [ROOT / "README.md", *ROOT.glob("runbooks/*.md"), *ROOT.glob("docs/**/*.md")]
    pages.append(ROOT / "docs" / "example" / "pyproject.toml")
    assert [page.name for page in pages if bare.search(page.read_text(encoding="utf-8"))] == []
