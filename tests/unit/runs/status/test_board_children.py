"""Of hundreds of child runs a person sees those that need one; the others are counted."""

from dataclasses import replace
from typing import Any

from support.two_step_run import CHILD_RUNBOOK, FAN_OUT_RUNBOOK, RUN, TwoStepRun

from drengine.cli.screen import render
from drengine.common.errors import AzureError
from drengine.common.ids import RunId
from drengine.engine.state.run import NOT_NEEDED, WORK_LEFT, ChildState, RunStatus, StepStatus
from drengine.runbook.types.plan import PlanPart
from drengine.runs.status.board import _child_run_row, board
from drengine.runs.status.notices import child_failure_lines
from drengine.runs.status.view import read_run


def lines(*statuses: RunStatus) -> list[str]:
    """Return the lines of a step's children, of which each has one of these statuses."""
    small = TwoStepRun()
    small.drive()
    view: Any = read_run(small.store, RUN)
    step = next(iter(view.root.steps.values()))
    children = {
        f"group-{number:03}": replace(
            view.root, run=RunId(f"{RUN}/groups/{number}"), status=status, steps={}
        )
        for number, status in enumerate(statuses)
    }
    known = {name: ChildState(child.run, {}) for name, child in children.items()}
    root = replace(view.root, steps={step.id: replace(step, children=known)})
    view.states = {RUN: root} | {child.run: child for child in children.values()}
    found = board(view, root.created_ms)
    return [f"{line.symbol} {line.name}" for line in found if line.depth == 1]


def test_of_many_children_only_those_that_need_a_person_have_a_line() -> None:
    shown = lines(*[RunStatus.FINISHED] * 140, RunStatus.STOPPED, *[RunStatus.RUNNING] * 9)
    assert shown == ["✓ (140 of 150)", "● (9 of 150)", "✗ group-140"]


def test_few_children_have_a_line_each() -> None:
    assert lines(RunStatus.FINISHED, RunStatus.RUNNING) == ["✓ group-000", "● group-001"]


def test_a_stopped_run_says_what_failed_in_its_children_and_how_many_have_not_begun() -> None:
    each = PlanPart("one", CHILD_RUNBOOK, "0", {}, deferred=("name",))
    things = [{"name": name, "id": f"/{name}"} for name in ("a", "b", "c")]
    one_at_once = FAN_OUT_RUNBOOK.replace("parallel: 2", "parallel: 1")
    small = TwoStepRun(
        part=PlanPart("fan", one_at_once, "0", {}, {"things": things}, children={"each": each})
    )
    small.change.answers.append(AzureError("changing a: 409 it is stopped", status=409))
    small.drive()
    fan_outs = {"foreach": {"each": {"items": ["a", "b", "c"]}}}
    small.store.put_document(RUN, "plan", {"summary": fan_outs})
    view = read_run(small.store, RUN)  # type: ignore[arg-type]
    assert child_failure_lines(view) == ["✗ each/a/change: changing a: 409 it is stopped"]
    shown = "\n".join(render(view, view.root.created_ms, 120))
    assert "2 not begun" in shown
    assert "each: 2 child runs have not begun; 'resume' begins them" in shown


def shown(**changes: Any) -> tuple[Any, Any]:
    """Return the line of a step with these changes, and that of its finished run as a child."""
    small = TwoStepRun()
    small.drive()
    view: Any = read_run(small.store, RUN)
    step = replace(next(iter(view.root.steps.values())), **changes)
    view.states = {RUN: replace(view.root, steps={step.id: step}, status=RunStatus.FINISHED)}
    return next(board(view, 0)), _child_run_row(view, "files", view.root, 0, 1)


def test_a_consumer_that_refused_its_key_is_not_shown_as_finished() -> None:
    error, work = {"message": "it answered 404"}, {WORK_LEFT: ["owner of files: …"]}
    _, child = shown(status=StepStatus.SKIPPED, error=error, outputs=work)
    assert (child.symbol, child.word, child.note) == ("✗", "refused", "it answered 404")


def test_a_step_that_had_nothing_to_do_is_not_shown_as_done() -> None:
    line, _ = shown(status=StepStatus.SUCCEEDED, outputs={NOT_NEEDED: "the refresh was done"})
    assert (line.word, line.note) == ("not needed", "the refresh was done")


def test_a_step_that_runs_does_not_say_what_was_seen_before_its_request() -> None:
    line, _ = shown(status=StepStatus.RUNNING, polls=0, detail="this run has not sent a restore")
    assert line.note == ""
