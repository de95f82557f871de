"""Every command that a text names can be typed: hints are read at the worst of times."""

import pytest
from architecture.named_commands import PROSE, QUOTED, unknown_in
from architecture.source import ROOT

from drengine.cli.main import COMMANDS


@pytest.mark.parametrize(
    "folder",
    [
        "templates",
        "runbooks",
        "docs",
        "README.md",
        "SECURITY.md",
        "CONTRIBUTING.md",
        "tests/README.md",
    ],
)
def test_every_command_that_a_document_names_exists(folder):
    place = ROOT / folder
    files = [place] if place.is_file() else sorted(p for p in place.rglob("*") if p.is_file())
    bad = []
    for path in files:
        if path.suffix in {".md", ".txt", ".yaml", ".py", ".html", ".j2", ".sh"}:
            bad += [
                f"{path.name}: {name}"
                for name in unknown_in(path.read_text(encoding="utf-8"), QUOTED)
            ]
    assert bad == []


def test_a_command_that_does_not_exist_is_found_and_a_sentence_is_not():
    assert list(unknown_in("a firewall is in between: drengine doctor")) == ["drengine doctor"]
    assert list(unknown_in("see 'drengine key trsut'")) == ["drengine key trsut"]
    assert (
        list(unknown_in("drengine never purges; drengine key trust t ada; drengine status")) == []
    )
    assert not PROSE & set(COMMANDS)
