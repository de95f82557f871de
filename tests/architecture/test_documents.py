"""What the manual says can be followed: its links lead somewhere, its options exist."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import click
import pytest

from drengine.cli.main import cli

ROOT = Path(__file__).resolve().parents[2]
PAGES = [
    *ROOT.glob("*.md"),
    *ROOT.glob("docs/**/*.md"),
    *ROOT.glob("runbooks/*.md"),
    ROOT / "tests/README.md",
]
LINK = re.compile(r"\]\(([^)\s]+)\)")
CODE = re.compile(r"^ *```.*?^ *```", re.DOTALL | re.MULTILINE)
BLOCK = re.compile(r"^ *```console\n(.*?)^ *```", re.DOTALL | re.MULTILINE)


def anchors_of(page):
    """Return the anchors that a page's headings have on GitHub."""
    headings = re.findall(r"^#+ (.+)$", CODE.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", each.lower()).replace(" ", "-") for each in headings}


def dangling_in(page):
    for link in LINK.findall(CODE.sub("", page.read_text())):
        name, _, anchor = link.partition("#")
        if name.startswith(("http:", "https:")):
            continue
        target = (page.parent / name) if name else page
        if not target.exists() or (anchor and anchor not in anchors_of(target)):
            yield link


def commands_in(page):
    """Yield the words of every command of drengine in console blocks and in sentences."""
    text = page.read_text()
    shown = re.findall(r"`(drengine [^`]+)`", CODE.sub("", text))
    for block in BLOCK.findall(text):
        shown += block.replace("\\\n", " ").splitlines()
    for line in shown:
        command = line.strip().removeprefix("$ ")
        if command.startswith("drengine "):
            yield shlex.split(command, comments=True)[1:]


def unknown_options(words):
    command, context = cli, click.Context(cli, **cli.context_settings)
    while words and isinstance(command, click.Group) and not words[0].startswith("-"):
        found = command.get_command(context, words[0])
        assert found is not None, words
        command, context, words = found, click.Context(found, parent=context), words[1:]
    known = {name for each in command.get_params(context) for name in each.opts}
    known |= {name for each in command.params for name in each.secondary_opts}
    own = words[: words.index("--")] if "--" in words else words
    return [word for word in own if word.startswith("-") and word not in known]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_link_leads_to_a_page_and_heading(page):
    assert list(dangling_in(page)) == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_file_of_the_project_that_a_page_names_exists(page):
    named = re.findall(
        r"`((?:drengine|tests|runbooks|docs)/[\w./-]+(?:/|\.\w+))`", page.read_text()
    )
    assert [name for name in named if not (ROOT / name).exists()] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_every_option_of_a_shown_command_exists(page):
    assert [(words, bad) for words in commands_in(page) if (bad := unknown_options(words))] == []


def test_an_option_that_does_not_exist_is_found():
    assert unknown_options(["ceremony", "add", "--session", "s", "--sesion", "x"]) == ["--sesion"]


@pytest.mark.slow
def test_make_bench_finds_what_it_measures():
    environment = f"BIN={Path(sys.executable).parent}"
    done = subprocess.run(
        ["make", "-s", "bench", "READY=", environment, "BENCH=--help"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.stdout.startswith("usage: bench.py"), done.stderr
