"""Show the result of a practice, and add it to a recording."""

import json
from pathlib import Path

from drengine import __version__
from drengine.cli import output
from drengine.cli.layout import Layout, current_layout
from drengine.common.text import format_duration
from drengine.estate.recovery.assumptions import AssumptionOutcome
from drengine.estate.recovery.practice_result import (
    PracticeResult,
    has_reset_instance,
    practice_result,
)
from drengine.runs.status.view import RunView


def format_practice(result: PracticeResult, layout: Layout) -> list[str]:
    """Return the assumptions, the tested ones first; then the durations, and what is left."""
    rows = []
    for assumption in sorted(
        result.assumptions, key=lambda row: row.outcome is AssumptionOutcome.NOT_REACHED
    ):
        reason = f". Result: {assumption.reason}" if assumption.reason else ""
        text = f"{assumption.statement}{reason}."
        if assumption.consequence:
            text += f" In a real recovery: {assumption.consequence}"
        rows.append((str(assumption.outcome), text))
    durations = [
        f"{name} {format_duration(ms // 1000 * 1000)}" for name, ms in result.durations_ms.items()
    ]
    left = []
    if any(leftover.commands for leftover in result.left):
        left.append(
            "A resume removes these. Use the commands only if that fails, in this order, and only"
            " if no other database or backup needs the keys."
        )
    for leftover in result.left:
        left += [f"{leftover.name} {leftover.description}.", *leftover.commands]
    heading = "Assumptions (a lab confirms none):" if result.lab else "Assumptions about Azure:"
    labels = [
        ("Simulated" if result.lab else "Measured", ", ".join(durations)),
        ("Left", left),
        ("To do", result.advice.splitlines()),
    ]
    return ["", heading, *layout.table(rows), "", *layout.labels(labels)]


def show_practice(view: RunView) -> None:
    """Print the result of a practice; nothing for another run."""
    if result := practice_result(view.states.values()):
        if has_reset_instance(view.root):
            output.say("The instance was then reset, so it no longer has a practice database.")
        output.say_lines(format_practice(result, current_layout()), err=False)


def record_practice(view: RunView, folder: Path | None) -> None:
    """Write the result of a practice into the folder of `--record-answers`, if there is one."""
    result = practice_result(view.states.values())
    if folder is None or result is None:
        return
    document = {"drengine": __version__, "status": view.root.status, **result.without_names()}
    try:
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"practice-{view.root.run}.json").write_text(json.dumps(document, indent=2))
    except OSError as error:
        output.say_to_stderr(f"⚠ The result was not saved in {folder}: {error.strerror}")
