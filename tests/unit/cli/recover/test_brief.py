"""Before its question, `recover` sums the plan up, and hides no loss and no failed check."""

from __future__ import annotations

import io
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from support.purged_hsm import FILES, SHOP, purged

from drengine.cli import progress
from drengine.cli.recover import show
from drengine.cli.recover.operator import TerminalQuestions
from drengine.engine.state.records import RecordType
from drengine.estate.consumers.key_state import Cause, KeyState
from drengine.estate.recovery.outcome import KeyCount
from drengine.recover.planner.compare_options import AssessedLoss
from drengine.recover.planner.consumers_at_risk import ConsumersAtRisk, label_of
from drengine.recover.planner.options import TRIAGE, AzureState
from drengine.runbook.types.findings import block, warn
from drengine.runbook.types.unsigned_values import Mark, MarkKind
from drengine.runs.status.events import Event, condense_event
from drengine.runs.status.result import RunResult

__all__ = ["purged"]  # a fixture


STOPPED = warn("stopped", "dev is stopped")
LOCK_OUT = warn("H09", "the restore locks you out")


def plan_with(*, warnings=(), blocking=(), **summary):
    plan = SimpleNamespace(
        summary={"warnings": [], **summary},
        cloud=SimpleNamespace(lab=False),
        root=SimpleNamespace(inputs={}, discovery={}),
    )
    return SimpleNamespace(
        plan=plan,
        clock_begins_now=False,
        reminders=(),
        warnings={"declare": warnings, "create": warnings},
        blocking={"create": blocking},
    )


def test_only_warnings_that_the_summary_covers_wait_for_the_details(capsys):
    planned = plan_with(
        warnings=(STOPPED, LOCK_OUT),
        blocking=(block("name-available", "the name is taken"),),
        unsigned=[Mark(MarkKind.EDIT, "rto", "9h").to_json()],
    )
    show.show_checks(planned, (), 0, in_full=False)
    assert capsys.readouterr().out.splitlines() == [
        "⚠ UNSIGNED edit of drengine.yaml: rto: 9h",
        "⚠ The restore locks you out.",
        "✗ The name is taken.",
    ]
    show.show_checks(planned, (), 0, in_full=True)
    assert capsys.readouterr().out.splitlines() == [
        "⚠ dev is stopped.",
        "⚠ the restore locks you out.",
        "✗ the name is taken.",
    ]


def test_a_policy_is_said_once_with_what_cannot_be_undone_and_in_full_in_the_details(
    purged, capsys
):
    policy = warn("new-hsm", "a policy requires it: /policies/p", brief="A policy requires it.")
    planned = plan_with(warnings=(policy,), points_of_no_return=[{"title": "Create it"}])
    show.show_option(purged([FILES]), planned, has_own_approvers=True)
    show.show_checks(planned, (), 0, in_full=False)
    last_line = capsys.readouterr().out.splitlines()[-1]
    assert last_line == "Can't be undone: Create it. A policy requires it."
    show.show_checks(planned, (), 0, in_full=True)
    assert capsys.readouterr().out == "⚠ a policy requires it: /policies/p.\n"


def test_a_failed_check_is_never_shortened(capsys):
    planned = plan_with(blocking=(block("reseed", "a lock refuses it", brief=""),))
    show.show_checks(planned, (), 0, in_full=False)
    assert capsys.readouterr().out == "✗ A lock refuses it.\n"


@pytest.mark.parametrize(
    ("finding", "inputs", "shown"),
    [
        (warn("consumer", "files: 404", brief="files has no key"), {}, "⚠ files has no key\n"),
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
    view = SimpleNamespace(root=root, title=lambda *_: "Step")
    body = {"step": "prove", "findings": [finding.to_json()] * 2}
    record = SimpleNamespace(type=RecordType.STEP_SUCCEEDED, body=body)
    progress._show_step_warnings(view, root, record, is_brief=True)
    assert capsys.readouterr().out == shown


@pytest.mark.parametrize(
    ("facts", "shown"),
    [({"inaccessible": ["mi/sales"]}, "Inaccessible now: mi/sales."), ({}, "⚠ Keep the old name")],
)
def test_the_old_name_is_a_risk_only_until_databases_are_inaccessible(purged, capsys, facts, shown):
    planned = plan_with()
    planned.findings = {"declare": (warn("T02", "the deadline", **facts),)}
    show.show_risks(purged([SHOP], is_attended=True), planned, 0)
    screen = capsys.readouterr().out
    assert shown in screen
    assert ("old name" in screen) is not bool(facts)


@pytest.mark.parametrize(
    ("consumer", "search", "has_deadline", "has_instances"),
    [
        (FILES, {}, False, False),
        (SHOP, {}, True, False),
        (FILES, {"instances": 1}, True, True),
        (FILES, {"gaps": ("a list was refused",)}, True, True),
    ],
)
def test_the_deadline_and_the_instances_are_mentioned_only_if_there_may_be_any(
    purged, capsys, consumer, search, has_deadline, has_instances
):
    situation, planned = purged([consumer], is_attended=True), plan_with()
    situation, planned.findings = replace(situation, users=replace(situation.users, **search)), {}
    show.show_loss(situation)
    show.show_risks(situation, planned, 0)
    screen = capsys.readouterr().out
    assert ("auto-heal" in screen, "the instances" in screen) == (has_deadline, has_instances)
    assert "Pause Terraform" in screen


def test_an_option_names_the_instances_of_a_lost_region_and_counts_no_zero(purged, capsys):
    situation, planned = purged([]), plan_with(points_of_no_return=[])
    situation, planned.findings = replace(situation, is_region_lost=True), {}
    situation.proposal.lost = replace(
        situation.proposal.lost, listed=Mock(location="westeurope"), local_instances=("alone",)
    )
    show.show_option(situation, planned, has_own_approvers=True)
    show.show_risks(situation, planned, 0)
    screen = capsys.readouterr().out
    assert f"Takes {situation.expected.range_text}." in screen
    assert "⚠ Managed instances in westeurope: alone." in screen


@pytest.mark.parametrize(("written_off", "stopped"), [((), ["nightly"]), (("nightly",), [])])
def test_a_stopped_instance_in_a_lost_region_is_not_called_uncounted(purged, written_off, stopped):
    situation = purged([])
    instance = SimpleNamespace(id="/managedInstances/nightly", name="nightly")
    nightly = SimpleNamespace(instance=instance, protector_uri=FILES.key_uri)
    azure = replace(situation.azure, users=replace(situation.azure.users, stopped=(nightly,)))
    loss = AssessedLoss(azure, situation.proposal, situation.documents, {}, written_off, Mock(), 0)
    assert loss.at_risk(situation.chosen).stopped == stopped


@pytest.mark.parametrize(("with_key", "words"), [(1, "yet"), (2, "by the recovery run")])
def test_the_objective_is_no_longer_open_once_every_consumer_has_its_key(with_key, words):
    ended = RunResult(0, unknown=("RTO not met yet: 1 consumer was without its key",))
    assert ended.with_key_count(KeyCount(with_key, 2)).unknown == (
        f"RTO not met {words}: 1 consumer was without its key",
    )


@pytest.mark.parametrize("is_optional", [True, False])
def test_a_step_that_the_run_can_skip_does_not_ask_for_a_resume(is_optional):
    view = Mock(states={"r-1": Mock(rolling_back=False)})
    view.runbook().step.return_value = Mock(optional=is_optional, is_optional_command=False)
    record = Mock(run="r-1", type=RecordType.OPERATION_FAILED, body={"step": "try-key"})
    text = "failed: it is disabled. Remove the cause, then: drengine resume r-1"
    shown = condense_event(view, record, Event(0, "✗", "try-key", text))
    assert shown.text == ("failed: it is disabled." if is_optional else text)


def test_a_gap_says_how_to_see_what_settles_it(purged, capsys):
    situation = purged([FILES])
    situation = replace(situation, users=replace(situation.users, gaps=("a list was refused",)))
    show.show_option(situation, plan_with(points_of_no_return=[]), has_own_approvers=True)
    screen = " ".join(capsys.readouterr().out.split())
    assert "(there may be more: see --verbose)" in screen


def test_another_option_has_one_line_that_says_if_it_leaves_a_consumer_behind(purged, capsys):
    show.show_other_options(purged([FILES]))
    (line,) = capsys.readouterr().out.splitlines()
    assert line.startswith("Option 2: Rebuild it from its backup, under a new name (")
    assert line.endswith("; not every consumer gets its key).")


@pytest.mark.parametrize("inputs", [{}, {"incident_at": "2026-01-01T00:00:00Z"}])
def test_a_stated_time_of_the_loss_is_shown_as_stated(purged, capsys, inputs):
    show.show_loss(purged([FILES], inputs=inputs))
    assert ("your input" in capsys.readouterr().out) is bool(inputs)


def test_the_diagnosis_comes_before_the_question_for_the_time_and_only_once(
    purged, capsys, monkeypatch
):
    situation = purged([FILES])
    monkeypatch.setattr("sys.stdin", io.StringIO())
    TerminalQuestions(can_ask=True).incident_time(0, "prod", situation.proposal.lost.state)
    show.show_loss(situation)
    shown = capsys.readouterr()
    assert shown.err.startswith("prod was deleted")
    assert "was deleted" not in shown.out


@pytest.mark.parametrize("postponed", [[], [label_of(SHOP)]])
def test_a_triage_names_the_sql_database_servers_that_it_revalidates(postponed):
    state = KeyState(Cause.INACCESSIBLE, "")
    situation = SimpleNamespace(
        chosen=SimpleNamespace(runbook=TRIAGE),
        azure=AzureState(Mock(), key_states=[(SHOP, state), (FILES, state)]),
        expected=SimpleNamespace(at_risk=ConsumersAtRisk(postponed=postponed)),
    )
    assert show._list_revalidated_servers(situation) == ([] if postponed else [label_of(SHOP)])


def test_a_sql_server_on_a_machine_is_said_to_need_a_script():
    at_risk = ConsumersAtRisk(unconfirmed=["app", "SQL Server S"], scripted=["SQL Server S"])
    outcome = Mock(at_risk=at_risk, failovers=(), **{"option.coverage.unconfirmed": ()})
    assert list(show.option_doubts(outcome)) == [
        "Not confirmed that these accept a new key URI: app",
        "Each of these needs a script and a restart after the run: SQL Server S",
    ]
