"""The commands of docs/audit.md, typed as printed, lead to a package that both verifiers accept."""

import shlex
import shutil
from datetime import UTC, datetime
from pathlib import Path

import pytest
from manual.examples import blocks_of, commands_of
from support import kits
from support.forged_bundles import verify_standalone
from support.journal_story import Story, make_plan
from unit.recover.incident.incident_home import incident_home

from drengine.engine.state.records import RecordType

__all__ = ["incident_home"]  # a fixture
pytestmark = [pytest.mark.slow, pytest.mark.tools("openssl")]

PERIOD, SIGN_OFF, EXPORT, TRUST, VERIFY, SCRIPT_TRUST, SCRIPT, EVENT, *WITHOUT_KIT, _, _ = (
    line for block in blocks_of("docs/audit.md", "console") for line in commands_of(block)
)
SO_FAR = f"--period 2026-01-01..{datetime.now(UTC).date()}"
PASSPHRASE = "a long passphrase"


@pytest.fixture
def type_line(incident_home, monkeypatch):
    """Type a line as a person who gives their passphrase, and agrees to create a key."""
    monkeypatch.setattr("drengine.cli.evidence.write_package.why_no_pdf", lambda: "it is slow")
    monkeypatch.setattr("drengine.cli.evidence.evidence.can_ask", lambda _: True)
    monkeypatch.setattr("click.confirm", lambda *_, **__: True)
    monkeypatch.setattr("click.prompt", lambda *_, **__: PASSPHRASE)
    monkeypatch.setenv("PASSPHRASE", PASSPHRASE)

    def type_as(name, line, run=""):
        _, *words = shlex.split(line.replace("RUN", run).replace("--period 2027-Q1", SO_FAR))
        has_key_file = any(word.endswith(".key") for word in words)
        passphrase = ["--passphrase", "env:PASSPHRASE"] if has_key_file else []
        return incident_home.command(*words, *passphrase, name=name)

    return type_as


def sign_off_and_verify(type_line):
    """Return what each verifier prints after its auditor has trusted the manager's key."""
    type_line("ines", SIGN_OFF)
    assert "NOT TRUSTED" in type_line("auditor", VERIFY)
    shutil.copytree("for-auditors", "as-sent")
    type_line("auditor", TRUST)
    printed = type_line("auditor", VERIFY)
    assert "✓ Sign-off by ines" in printed
    page = Path(printed.split()[-1]).read_text("utf-8")
    assert "Result accepted" in page
    assert "NOT TRUSTED" not in page

    shutil.rmtree("for-auditors")
    Path("as-sent").rename("for-auditors")
    for line in (SCRIPT_TRUST, SCRIPT):
        script = verify_standalone(*line.split()[2:])
        assert script.returncode == 0, script.stdout
    assert "NOT TRUSTED" not in script.stdout
    return printed, script.stdout


@pytest.mark.parametrize("line", [PERIOD, EVENT.replace("CHG-4711", "2027-Q1")])
def test_the_guide_works_with_a_kit(incident_home, type_line, monkeypatch, line):
    for module in ("write_package", "period"):
        open_key = f"drengine.cli.evidence.{module}.open_own_key"
        monkeypatch.setattr(open_key, lambda _: kits.signer("olga"))
    type_line("olga", line, incident_home.estate.recover().run)
    type_line("olga", EXPORT)
    sign_off_and_verify(type_line)


def test_the_guide_works_without_a_kit_and_says_that_approvals_are_unsigned(
    incident_home, type_line
):
    with incident_home.site.home("alone").open() as store:
        story = Story(store, make_plan()).create().reads("preflight")
        story.ask("approve-create", roles=["incident-commander"]).approve("approve-create")
        story.passed("approve-create").say(RecordType.RUN_CANCELLED, reason="enough")
    for line in WITHOUT_KIT:
        type_line("alone", line, story.run)
    printed, by_script = sign_off_and_verify(type_line)
    assert f"nothing proves who approved: {story.run}" in printed
    assert "the approval is not signed" in by_script
