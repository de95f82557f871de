"""The record says what is missing, and each command that it prints adds that."""

import html
import re
import shlex
import subprocess
from dataclasses import replace

import pytest
from support import kits, recovery_stories
from support.journal_story import Story, make_plan
from support.recovery_journals import INCIDENT, RECOVERY
from support.schemas import fully_described
from unit.recover.incident.incident_home import TASK, incident_home, report_text

from drengine.engine.trust.trust_folder import read_trust
from drengine.evidence.bundle.reviews import FINDING, Review, draft_review, sign_review
from drengine.evidence.facts.types import CeremonyFacts, DeviationFacts
from drengine.evidence.report.deviations import Happening
from drengine.evidence.report.incident_timeline import describe_scenario, summarize_incident
from drengine.evidence.report.pdf import why_no_pdf
from drengine.evidence.report.render import render_record
from drengine.kit.identity import Identity, save_identity
from drengine.recover.incident.record import RecordPlace, read_record

pytestmark = pytest.mark.expensive

__all__ = ["incident_home"]  # a fixture

FILLED_IN = {
    "TEXT": "<yearly> test",
    "TICKET": "CHG-7",
    "NAME": "ada",
    "ROLE": "management",
    "DATE": "2020-01-31",
    "KEY": "ada.key",
}


def printed_commands(folder):
    """Return the arguments of the commands for what a record lacks, as a person fills them in."""
    lines = re.findall(r'<code class="adds">(.*?)</code>', (folder / "record.html").read_text())
    commands = [shlex.split(html.unescape(re.sub(r"<[^>]*>", "", line))) for line in lines]
    return [[FILLED_IN.get(word, word) for word in words[1:]] for words in commands]


def rehearse(incident_home):
    """Return a drill with deviations that belongs to no incident."""
    return recovery_stories.troubled(Story(incident_home.store, make_plan()))


@pytest.mark.parametrize("is_incident", [True, False])
def test_the_printed_commands_complete_the_record(incident_home, monkeypatch, is_incident):
    story = incident_home.estate.recover() if is_incident else rehearse(incident_home)
    monkeypatch.setattr("drengine.cli.evidence.write_package.why_no_pdf", lambda: "it is slow")
    monkeypatch.setenv("PASSPHRASE", "correct horse battery")
    passphrase = ["--passphrase", "env:PASSPHRASE"]
    incident_home.command("key", "init", "ada.key", *passphrase)
    commands = printed_commands(incident_home.folder(story.run))
    assert len(commands) == (7 if is_incident else 6)  # nobody has set a default objective
    for words in commands:
        incident_home.command(*words, *(passphrase if "--key" in words else ()))

    folder = incident_home.folder(story.run)
    page = (folder / "record.html").read_text()
    assert (folder / "incident.json").exists() is is_incident
    assert "--purpose" not in page
    assert "CHG-7" in page
    assert page.count("&lt;yearly&gt; test") == 2  # the purpose and the action


def test_a_member_is_named_as_in_the_kit_and_is_not_asked_for_a_key_file(incident_home):
    olga = Identity("olga", "p256", "person.key", kits.public_key("olga").public)
    save_identity(incident_home.site.home(), olga)
    folder = incident_home.folder(rehearse(incident_home).run, "--reference", "CHG-7")
    signing = [words for words in printed_commands(folder) if ".zip" in " ".join(words)]
    assert ["--key" in words for words in signing] == [False, False]
    assert "added by olga" in (folder / "record.html").read_text()


def test_a_stop_is_listed_before_warnings(incident_home, tmp_path, monkeypatch):
    kinds = [("medium", "warning"), ("low", "run stopped"), ("high", "override")]
    happenings = [Happening(severity, kind, "", 0, "", "", 1) for severity, kind in kinds]
    monkeypatch.setattr("drengine.recover.incident.record.happenings_of", lambda _: happenings)
    facts = incident_home.estate.facts(incident_home.estate.recover())
    record = read_record(incident_home.site.home(), [facts], RecordPlace(tmp_path, (), {}))
    assert record.deviations == happenings[::-1]


def test_an_open_run_is_not_offered_the_seal_that_would_end_its_notes(incident_home):
    story = incident_home.estate.begin(RECOVERY, incident_at=INCIDENT)
    commands = printed_commands(incident_home.folder(story.run))
    assert {words[0] for words in commands} == {"report", "actions"}
    assert not any("--package" in words for words in commands)


def test_what_is_added_to_one_incident_is_not_shown_for_the_next(incident_home):
    first, second = incident_home.estate.recover(), incident_home.estate.recover()
    folder = incident_home.folder(first.run, "--reference", " INC-1 ")
    assert "INC-1" in report_text(folder, "record-reference", "record.html")
    assert "INC-1" not in report_text(
        incident_home.folder(second.run), "record-reference", "record.html"
    )


def test_a_run_that_is_sealed_after_a_task_was_closed_verifies(incident_home):
    story = incident_home.estate.recover(TASK)
    (task,) = incident_home.command("actions", "list", "-o", "json")["actions"]
    incident_home.command("actions", "close", task["id"], "--note", "replaced")
    fully_described("actions", incident_home.command("actions", "list", "--all", "-o", "json"))
    incident_home.sealed(story)
    verified = incident_home.command("verify", incident_home.folder(), *incident_home.trust)
    assert story.run in verified


def test_the_record_names_the_custodians_of_a_child_runs_ceremony(incident_home, tmp_path):
    facts = incident_home.estate.facts(incident_home.estate.recover())
    ceremony = CeremonyFacts("ab" * 32, "combine", ("Ann", "Ben"), "", (), False, ("no witness",))
    facts = replace(facts, custody=None, attached_ceremonies=(ceremony,))
    record = read_record(incident_home.site.home(), [facts], RecordPlace(tmp_path, (), {}))
    assert record.participants["Ann"] == record.participants["Ben"] == ["custodian"]
    assert "no witness" in render_record(facts, record)


@pytest.mark.parametrize("has_gate", [True, False])
def test_each_deviation_of_a_ceremony_is_listed_once(incident_home, tmp_path, has_gate):
    facts = incident_home.estate.facts(incident_home.estate.recover())
    remarks = ("drengine: no witness", "Ann: the door was open")
    ceremony = CeremonyFacts("ab" * 32, "contribute", ("Ann", "Ben"), "", (), False, remarks)
    summary = f"the transcript holds: combined, 2 contributed; 2 deviations: {remarks[0]}"
    recorded = [("note", f"{summary} (ceremony: {summary})", summary)]
    for remark in ("no witness", remarks[1]) if has_gate else ():
        message = f"deviation from the key ceremony's rules: {remark}"
        recorded.append(("warning", f"CEREMONY: {message}", message))
    deviations = tuple(
        DeviationFacts(
            kind=kind,
            run=facts.run,
            step="",
            seq=seq,
            at=facts.last,
            actor="engine",
            text=text,
            resolution="",
            message=message,
            finding_rule="ceremony" if kind == "note" else "CEREMONY",
            summed_up=2 if kind == "note" else 0,
        )
        for seq, (kind, text, message) in enumerate(recorded)
    )
    facts = replace(facts, custody=None, attached_ceremonies=(ceremony,), deviations=deviations)
    record = read_record(incident_home.site.home(), [facts], RecordPlace(tmp_path, (), {}))
    page = render_record(facts, record)
    assert (page.count("no witness"), page.count("the door was open")) == (1, 1)


def test_only_a_failover_says_that_a_region_was_lost(incident_home):
    rebuild = incident_home.estate.facts(incident_home.estate.recover())
    failover = replace(rebuild, lost_region="westeurope")
    assert "westeurope" in describe_scenario(failover)
    assert "westeurope" in dict(summarize_incident([failover]).rows())["Region"]
    assert "Region" not in dict(summarize_incident([rebuild]).rows())


@pytest.mark.tools("pdfinfo")
@pytest.mark.filterwarnings("ignore")
def test_the_record_of_a_troubled_drill_has_at_most_two_pages(incident_home):
    if why := why_no_pdf():
        pytest.skip(why)
    file = incident_home.folder(rehearse(incident_home).run, "--pdf") / "record.pdf"
    info = subprocess.run(["pdfinfo", file], capture_output=True, text=True, check=True).stdout
    assert re.findall(r"Pages: +(\d+)", info) in (["1"], ["2"])


def test_a_sign_off_under_another_persons_name_is_not_shown(incident_home, monkeypatch):
    people = read_trust(incident_home.trust[1]).register
    monkeypatch.setattr("drengine.recover.incident.report.current_approvers", lambda *_: people)
    story = incident_home.sealed(incident_home.estate.recover())
    bundle = incident_home.folder() / story.run
    now_ms = incident_home.site.home().clock().now_ms()
    for name in ("olga", "ciso"):
        review = Review("", FINDING, name, "management", "fine", now_ms)
        sign_review(bundle, *draft_review(bundle, review), kits.signer("olga"))
    shown = report_text(incident_home.folder(), "record-sign-off", "record.html")
    assert [word for word in ("olga", "ciso", "not verified") if word in shown] == ["olga"]
