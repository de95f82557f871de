"""Show how `run` or `resume` ended, and choose the exit code."""

from __future__ import annotations

import sys
from typing import Any

from drengine.app.home import Home
from drengine.app.kit.run_view import with_kit
from drengine.app.runs.drive import Result
from drengine.app.status.auto_heal import stopped_lines
from drengine.app.status.needed import operator_commands
from drengine.app.status.next_commands import is_stopped_by_rejection, next_commands
from drengine.app.status.notes import (
    inventory_lines,
    lost_listener_lines,
    new_inventories,
    work_left_lines,
)
from drengine.app.status.notices import (
    child_failure_lines,
    in_flight_lines,
    left_out_lines,
    not_begun_lines,
    noted_json,
    uncounted_lines,
    undone_lines,
)
from drengine.app.status.result import EXIT_OF, Ended, protection_json
from drengine.app.status.waits import waits_json
from drengine.cli import output
from drengine.cli.runs.signals import EXIT_CODES
from drengine.cli.screen import against_lines, highlighted, needed_lines
from drengine.cli.terminal import typed_words
from drengine.engine.core.commands import StopReason
from drengine.journal.store import JournalStore
from drengine.model.run import RunStatus


def exit_code(result: Result, interrupted: int) -> int:
    """Return the exit code of a result.

    Parameters:
        interrupted: the code for a run that a signal has stopped.
    """
    status = result.view.root.status
    if result.evidence is not None:
        return result.evidence.code
    if status is RunStatus.ROLLED_BACK:
        return EXIT_OF[StopReason.ROLLED_BACK]
    if result.stopped is None and status.is_over:
        return EXIT_OF[StopReason.CANCELLED]
    if result.stopped is None or result.stopped is StopReason.INTERRUPTED:
        return interrupted
    return EXIT_OF[result.stopped]


def show_result(store: JournalStore, result: Result, code: int, output_format: str) -> None:
    """Print the run's status or verdict, what is left to do, and the next commands."""
    view = result.view
    state = view.root
    ended = result.evidence or Ended(code)
    if output_format == "json":
        inventories = {"inventories": new_inventories(store, view)}
        output.emit("drengine/run-ended/v1", result_json(result, code) | inventories)
        return
    view = with_kit(store, view)
    banner = output.banner(str(state.run_class), lab=view.lab)
    output.say()
    output.say(f"{banner}  {state.run}  {ended.headline or _describe_stop(result)}")
    listeners = () if ended.listeners else lost_listener_lines(view)
    output.say_wrapped(f"  {line}" for line in (*listeners, *result.reasons, *ended.lines()))
    if ended.is_rto_open:
        output.say_wrapped(f"  {line}" for line in ended.unknown)
    notices = in_flight_lines(view) if code in EXIT_CODES.values() else []
    if not state.status.is_over:
        notices += [*child_failure_lines(view), *not_begun_lines(view)]
    notices += [*left_out_lines(view), *work_left_lines(view), *inventory_lines(store, view)]
    notices += [*undone_lines(view), *uncounted_lines(view)]
    if not state.status.is_over:
        notices += stopped_lines(view, Home.from_environment().clock().now_ms())
    output.say_wrapped(f"  {highlighted(line)}" for line in notices)
    if not output.is_plain(sys.stdout):  # in a pipe, the progress lines have shown these
        output.say_wrapped(against_lines(view, verbose=False))
    output.say_wrapped(needed_lines(view))
    typed = [word for word in typed_words() if word != "--new"]
    started_by = ["drengine", *typed] if typed[:1] == ["recover"] else []
    for position, text in enumerate(operator_commands(view, started_by)):
        label = "     " if started_by and position else "Next:"  # `recover` ends with one list
        output.say(f"{label} {text}")


def _describe_stop(result: Result) -> str:
    """Return one word that says why a run without a verdict has stopped."""
    if result.stopped in (None, StopReason.NEEDS):  # the reasons say what is needed
        return str(result.view.root.status)
    if result.stopped is StopReason.FAILED and is_stopped_by_rejection(result.view):
        return "rejected"
    return str(result.stopped)


def result_json(result: Result, code: int) -> dict[str, Any]:
    """Return a result as `-o json` prints it."""
    view = result.view
    state = view.root
    ended = result.evidence or Ended(code)
    stop_reason = str(result.stopped) if result.stopped else None
    return {
        "run": str(state.run),
        "class": str(state.run_class),
        "lab": view.lab,
        "rest": stop_reason,
        "status": str(state.status),
        "verdict": ended.verdict or None,
        "outcome": list(ended.outcome),
        **protection_json(view, result.evidence),
        "reasons": list(ended.reasons),
        "missed": [miss.to_json() for miss in ended.missed],
        "waits": waits_json(view),
        "waiting_for": list(result.reasons),
        "head": {"seq": state.head.seq, "sha256": state.head.sha256},
        "exit_code": code,
        **noted_json(view),
        "next": [str(step) for step in next_commands(view)],
    }
