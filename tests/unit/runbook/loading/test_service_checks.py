"""A company's check of its service counts, and never delays the protection of the HSM."""

from types import SimpleNamespace

import pytest

from drengine.engine.state.run import StepStatus
from drengine.estate.recovery.outcome import Holds
from drengine.evidence.facts.service_checks import service_criteria
from drengine.host.runbooks.library import Document, Library, catalogue
from drengine.runbook.expressions.evaluate import evaluate
from drengine.runbook.graph import upstream
from drengine.runbook.loading.child import load_child
from drengine.runbook.loading.lint import lint
from drengine.runbook.loading.loader import check, load_planned
from drengine.runbook.types.runbook import Runbook

pytestmark = pytest.mark.expensive

REBUILD = "mhsm-full-recovery"
UNDELETE = "mhsm-recover-deleted"
LIBRARY = Library(catalogue())
ECHO = "action: command, with: {run: [echo], read_only: true}"
CHECK = f"id: test, checks_service: true, {ECHO}"


def write_extension(base: str, *steps: str) -> bytes:
    return f"""\
apiVersion: drengine/v1
kind: Runbook
name: ours
extends: {base}
inputs: {{ticket: {{type: string, optional: true}}, token: {{type: secret}}}}
steps: [{", ".join(f"{{{step}}}" for step in steps)}]
""".encode()


def extend(base: str, *steps: str) -> Runbook:
    return LIBRARY.load(Document("ours.yaml", write_extension(base, *steps)))


def list_advice(runbook: Runbook) -> set[str]:
    return {advice.code for advice in lint(runbook, catalogue(), LIBRARY.load_shipped(UNDELETE))}


def test_a_failed_check_in_a_triage_does_not_keep_the_temporary_roles():
    above = upstream(extend("tde-inaccessible-triage", f"{CHECK}, after: databases-online"))
    assert "prove-databases" in above["test"]
    assert "test" not in above["remove-key-roles"]


@pytest.mark.parametrize(
    ("base", "place", "starts_during_watch"),
    [
        (REBUILD, "restore", True),
        (REBUILD, "databases-online", True),
        (REBUILD, "verify", False),
        (UNDELETE, "switch", True),
        (UNDELETE, "verify", False),
        ("mhsm-standby-takeover", "databases-online", True),
        ("mhsm-region-failover", "databases-online", True),
        ("mhsm-failback", "databases-online", True),
    ],
)
def test_a_check_waits_for_its_place_and_the_databases_and_blocks_only_the_clean_up(
    base, place, starts_during_watch
):
    steps = (f"id: set, after: {place}, {ECHO}", CHECK, f"id: tell, {ECHO}")
    written = extend(base, *steps, f"id: other, before: closing-inventory, {ECHO}")
    runbook = load_planned(written.text, (), catalogue())
    above = upstream(runbook)
    assert {"set", "prove-databases"} <= above["test"]
    waiting = [step.id for step in runbook.steps if "test" in above[step.id] and not step.clean_up]
    assert waiting == ["tell"]
    assert not runbook.step("test").optional
    assert any(step.starts_during_watch for step in runbook.steps) == starts_during_watch


def test_a_step_at_databases_online_does_not_wait_for_one_that_follows_the_watch():
    steps = (f"id: late, after: switch, {ECHO}", f"{CHECK}, after: databases-online")
    above = upstream(extend(REBUILD, *steps, f"id: last, after: verify, {ECHO}"))
    assert ("late" in above["test"], "test" in above["last"]) == (False, True)


def test_an_extension_without_the_new_key_and_place_gets_nothing_new_in_its_plan():
    text = extend(UNDELETE, f"id: set, after: switch, {ECHO}").text
    assert "during_watch" not in text
    assert "checks_service" not in text


@pytest.mark.parametrize(
    ("base", "step", "word"),
    [
        (UNDELETE, f"{CHECK}, before: verify", "`before`"),
        (UNDELETE, f"{CHECK.replace('only: true', 'only: false')}, after: verify", "read-only"),
        (UNDELETE, f"id: a, before: databases-online, {ECHO}", "`after`"),
        (UNDELETE, f"{CHECK}, after: database-online", "'databases-online'"),
        ("mhsm-standby-catch-up", f"{CHECK}, after: verify", "before service is back"),
        (UNDELETE, "id: a, after: verify, gate: {facts: [ticket]}", "inputs.ticket"),
        (UNDELETE, "id: a, after: verify, gate: {facts: [inputs.tiket]}", "'ticket'"),
        (UNDELETE, "id: a, after: verify, gate: {facts: [inputs.token]}", "secret"),
    ],
)
def test_a_mistake_is_reported_at_its_step(base, step, word):
    [error] = check(write_extension(base, step), "ours.yaml", catalogue(), LIBRARY.load_shipped)
    assert (error.line, word in error.message) == (6, True)


def test_a_copy_whose_closing_backup_would_wait_for_a_check_is_refused():
    text = extend(UNDELETE, f"id: test, before: closing-backup, {ECHO}").text
    text = text.replace("id: test\n", "id: test\n  checks_service: true\n")
    [error] = check(text, "copy.yaml", catalogue())
    assert "closing-backup" in error.message


@pytest.mark.parametrize("parent_check", ["", "other", "test"])
@pytest.mark.parametrize(
    ("parent_name", "step_id"), [(REBUILD, "repoint"), ("mhsm-region-failover", "rebuild")]
)
def test_a_check_in_a_child_is_skipped_and_leaves_a_task_unless_the_parent_has_the_same(
    parent_name, step_id, parent_check
):
    written = f"{CHECK}, after: databases-online, when: '${{inputs.ticket != null}}'"
    parent = LIBRARY.load_shipped(parent_name)
    if parent_check:
        parent = extend(parent_name, written.replace("id: test", f"id: {parent_check}"))
    step = parent.step(step_id)
    own = {step.runbook: extend(step.runbook, written)}
    child = load_child(
        parent, step, lambda name: own.get(name) or LIBRARY.load_shipped(name), catalogue()
    )
    planned = load_planned(child.text, (), catalogue())
    assert (planned.service_checks, evaluate(planned.step("test").when, {})) == ([], False)
    conditions = [task.when for task in planned.steps if task.id.startswith("manual-service")]
    assert conditions == ([] if parent_check == "test" else ["${inputs.ticket != null}"])


def trace_of(runbook: Runbook, *left_out: str) -> SimpleNamespace:
    """Return the trace of a run in which every step has succeeded, except those left out."""
    states = {step.id: SimpleNamespace(status=StepStatus.SUCCEEDED) for step in runbook.steps}
    traces = {step.id: SimpleNamespace(failures=0, skipped_by="") for step in runbook.steps}
    for step_id in left_out:
        states[step_id].status, traces[step_id].skipped_by = StepStatus.SKIPPED, "engine"
    outline = SimpleNamespace(runbook=runbook)
    return SimpleNamespace(outline=outline, state=SimpleNamespace(steps=states), steps=traces)


@pytest.mark.parametrize(
    ("root_checks", "is_wanted", "holds"),
    [(False, True, [Holds.NOT_SHOWN]), (False, False, []), (True, True, [Holds.YES])],
    ids=["never run", "false condition", "run by the root"],
)
def test_a_check_that_did_not_run_in_a_child_counts_against_the_verdict(
    root_checks, is_wanted, holds
):
    written = f"{CHECK}, after: databases-online"
    parent = LIBRARY.load_shipped(REBUILD)
    own = {"sqlmi-repoint": extend("sqlmi-repoint", written)}
    child = load_child(
        parent,
        parent.step("repoint"),
        lambda name: own.get(name) or LIBRARY.load_shipped(name),
        catalogue(),
    )
    child_trace = trace_of(child, "test", *(() if is_wanted else child.step("test").needs))
    root = extend("mhsm-region-failover", written) if root_checks else parent
    criteria = service_criteria([trace_of(root), child_trace])
    assert [criterion.holds for criterion in criteria] == holds


@pytest.mark.parametrize("key", ["title: A", "optional: true", "required: true"])
def test_lint_names_a_step_that_is_optional_only_because_of_its_place(key):
    runbook = extend(UNDELETE, f"id: a, after: declare, {key}, {ECHO}")
    assert ("optional-by-place" in list_advice(runbook)) == (key == "title: A")


@pytest.mark.parametrize(("word", "warns"), [("{{ inputs.ticket }}", True), ("{{.Name}}", False)])
def test_lint_warns_of_ansibles_braces_but_not_of_a_go_template(word, warns):
    step = f"id: a, after: verify, action: command, with: {{run: [echo, '{word}']}}"
    assert ("double-braces" in list_advice(extend(UNDELETE, step))) == warns


@pytest.mark.parametrize(("ticket", "shown"), [("CHG-7", "CHG-7"), (None, "not given")])
def test_a_bound_input_is_in_the_question_that_approvers_sign(ticket, shown):
    runbook = extend(UNDELETE, "id: a, after: verify, gate: {ask: Go, facts: [inputs.ticket]}")
    gate = runbook.step("a").gate
    assert gate is not None
    assert evaluate(gate.ask, {"inputs": {"ticket": ticket}}) == f"Go (ticket: {shown})"
    assert "gate-without-facts" not in list_advice(runbook)
