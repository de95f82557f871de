"""An incident's runs in a state directory with a kit, and the text of its report."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from support import kits
from support.journal_story import Story
from support.recovery_journals import RecoveryJournals

from drengine.cli.main import run
from drengine.engine.journal.store import JournalStore
from drengine.host.home import bundle_folder
from drengine.kit.kit import Kit
from drengine.kit.unpack import trust_folder
from drengine.runs.reports.seal import SealOptions, seal

TASK = "owners of applications: replace the old address: az graph query -q old"


@dataclass
class IncidentHome:
    """Olga's state directory and kit.

    Attributes:
        command: runs drengine as a person, checks the exit code, and returns the output.
        folder: writes the incident's report, and returns its folder.
        sealed: seals the evidence of a run.
        trust: the options with which `verify` accepts that evidence.
    """

    site: kits.Site
    kit: Kit
    store: JournalStore
    estate: RecoveryJournals
    command: Callable[..., Any]
    folder: Callable[..., Path]
    sealed: Callable[[Story], Story]
    trust: tuple[str | Path, ...]


@pytest.fixture
def incident_home(tmp_path, monkeypatch, capsys):
    """Olga's home with its runs, a kit that she has opened, and the command line of each person."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DRENGINE_LAB", raising=False)
    site = kits.Site(tmp_path)

    def command(*words, code=0, name="olga"):
        monkeypatch.setenv("DRENGINE_HOME", str(site.home(name).folder))
        capsys.readouterr()
        assert run([*map(str, words)]) == code
        said = capsys.readouterr()
        return json.loads(said.out) if "json" in words else " ".join((said.out + said.err).split())

    def folder(*words, name="olga"):
        return tmp_path / command("report", *words, "-o", "json", name=name)["folder"]

    def sealed(story):
        out = bundle_folder(site.home().folder, story.run)
        seal(site.home(), story.run, kits.signer("olga"), out, SealOptions())
        return story

    with site.open() as kit, site.home().open() as store:
        trust = ("--trust", trust_folder(kit), "--unsigned-decisions")
        yield IncidentHome(
            site=site,
            kit=kit,
            store=store,
            estate=RecoveryJournals(store, "incident"),
            command=command,
            folder=folder,
            sealed=sealed,
            trust=trust,
        )


def report_text(folder, element, name="report.html"):
    """Return the text of an element of the report, up to the next one that has an id."""
    page = (folder / name).read_text()
    part = re.split(r"<\w+ [^<>]*\bid=", page.partition(f'id="{element}"')[2])[0].partition(">")[2]
    return " ".join(re.sub(r"<[^>]*>", " ", part).split())
