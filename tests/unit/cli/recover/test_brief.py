"""Before its question, `recover` sums the plan up, and hides no loss and no failed check."""

import io
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from support.purged_hsm import FILES, purged
from support.snapshots import PIPE

from drengine.cli import progress
from drengine.cli.recover import show
from drengine.cli.recover.describe_options import list_caveats
from drengine.cli.recover.questions import TerminalQuestions
from drengine.engine.state.records import RecordType
from drengine.recover.planner.compare_options import AssessedLoss
from drengine.recover.planner.consumers_at_risk import ConsumersAtRisk
from drengine.runbook.types.findings import warn
from drengine.runs.status.events import Event, condense_event

__all__ = ["purged"]  # a fixture


@pytest.mark.parametrize(
    ("finding", "inputs", "shown"),
    [
        (warn("consumer", "files: 404").in_short("files has no key"), {}, "⚠ files has no key\n"),
        (warn("settings", "history is lost", brief=""), {}, ""),
        (warn("T02", "Azure removed fog"), {}, "⚠ Use the primary.\n"),
        (warn("inventory", "no canary row", subject="b"), {}, ""),
        (warn("inventory", "no row", subject="b"), {"recovery": "r-1"}, "⚠ Step: no row\n"),
        (warn("inventory", "none was taken"), {}, "⚠ Step: none was taken\n"),
    ],
)
def test_a_step_warns_once_and_only_of_what_no_other_line_says(
    capsys, monkeypatch, finding, inputs, shown
):
    monkeypatch.setattr(progress, "lost_listener_lines", lambda _: ["Use the primary."])
    root = SimpleNamespace(first_record={"inputs": inputs})
    view = SimpleNamespace(root=root, plan=None, title=lambda *_: "Step")
    body = {"step": "prove", "findings": [finding.to_json()] * 2}
    record = SimpleNamespace(type=RecordType.STEP_SUCCEEDED, body=body)
    progress._show_step_warnings(view, root, record, is_brief=True)
    assert capsys.readouterr().out == shown


def test_the_reads_that_a_lost_region_fails_are_one_line_but_a_refusal_is_shown(capsys):
    root = SimpleNamespace(first_record={"inputs": {"recovery": "r-1"}})
    planned = SimpleNamespace(discovery={"recovery": {"silent_region": "westeurope"}})
    view = SimpleNamespace(root=root, plan=SimpleNamespace(root=planned), title=lambda *_: "Step")
    subjects = ("standbys 502 ProviderError", "pe-1 unread", "locks 403 AuthorizationFailed")
    findings = [warn("inventory", subject, subject=subject).to_json() for subject in subjects]
    record = SimpleNamespace(
        type=RecordType.STEP_SUCCEEDED, body={"step": "", "findings": findings}
    )
    progress._show_step_warnings(view, root, record, is_brief=True)
    shown = capsys.readouterr().out
    assert [shown.count(part) for part in ("westeurope", "502", "pe-1", "403")] == [1, 0, 0, 1]


@pytest.mark.parametrize(("written_off", "stopped"), [((), ["nightly"]), (("nightly",), [])])
def test_a_stopped_instance_in_a_lost_region_is_not_called_uncounted(purged, written_off, stopped):
    situation = purged([])
    instance = SimpleNamespace(id="/managedInstances/nightly", name="nightly")
    nightly = SimpleNamespace(instance=instance, protector_uri=FILES.key_uri)
    azure = replace(situation.azure, users=replace(situation.azure.users, stopped=(nightly,)))
    loss = AssessedLoss(azure, situation.proposal, situation.documents, {}, written_off, Mock(), 0)
    assert loss.at_risk(situation.chosen).stopped == stopped


@pytest.mark.parametrize("is_optional", [True, False])
def test_a_step_that_the_run_can_skip_does_not_ask_for_a_resume(is_optional):
    view = Mock(states={"r-1": Mock(rolling_back=False)})
    view.runbook().step.return_value = Mock(optional=is_optional, is_optional_command=False)
    error = {"message": "it is disabled.", "hint": "Remove the cause, then: drengine resume r-1"}
    record = Mock(
        run="r-1", type=RecordType.OPERATION_FAILED, body={"step": "try-key", "error": error}
    )
    text = f"failed: {error['message']} {error['hint']}"
    shown = condense_event(view, record, Event(0, "✗", "try-key", text, head="failed"))
    assert shown.text == ("failed: it is disabled." if is_optional else text)


@pytest.mark.parametrize("inputs", [{}, {"incident_at": "2026-01-01T00:00:00Z"}])
def test_a_stated_time_of_the_loss_is_shown_as_stated(purged, inputs):
    headline, *_ = show.render_loss(purged([FILES], inputs=inputs), PIPE)
    assert ("your input" in headline) is bool(inputs)


def test_the_diagnosis_comes_before_the_question_for_the_time(purged, capsys, monkeypatch):
    situation = purged([FILES])
    monkeypatch.setattr("sys.stdin", io.StringIO())
    TerminalQuestions(can_ask=True).incident_time(0, "prod", situation.proposal.lost.state)
    shown = capsys.readouterr()
    assert shown.err.startswith("prod was deleted")


def test_a_sql_server_on_a_machine_is_said_to_need_a_script():
    at_risk = ConsumersAtRisk(unconfirmed=["app", "SQL Server S"], scripted=["SQL Server S"])
    assert list_caveats(Mock(at_risk=at_risk)) == [
        ("Not confirmed that these accept a new key URI", ["app"]),
        ("Each of these needs a script and a restart after the run", ["SQL Server S"]),
    ]


def test_after_a_live_view_a_failed_step_shows_its_remedy_but_no_next_line_twice(
    capsys, monkeypatch
):
    errors = [
        {"hint": "Link that key: az sql mi key create"},
        {"hint": "az role create", "remedy_commands": ["az role create"], "traits": []},
        {"hint": progress.resume_hint("r-0123456789ab")},
    ]
    stuck = [(SimpleNamespace(run="r-0123456789ab"), None, error) for error in errors]
    stuck.append((SimpleNamespace(run="r-0123456789ab/child"), None, {"hint": "Shown before."}))
    monkeypatch.setattr(progress, "stuck_steps", lambda _: stuck)
    progress.show_remedies_after_stop(SimpleNamespace(root_run="r-0123456789ab"))
    assert capsys.readouterr().out == "→ Link that key: az sql mi key create\n"
