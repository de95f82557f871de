"""Summarize runs for `status`: one run as JSON, and remarks on a list of runs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict
from operator import attrgetter
from typing import Any, Final

from drengine.app.status.auto_heal import expected
from drengine.app.status.board import run_word
from drengine.app.status.copy_left import copy_json, copy_lines
from drengine.app.status.next_commands import next_commands
from drengine.app.status.notices import noted_json
from drengine.app.status.phases import phases_of
from drengine.app.status.result import Ended, protection_json, verdict_of
from drengine.app.status.unreached import unreached
from drengine.app.status.view import RunView, read_run
from drengine.app.status.waits import waits_json
from drengine.clock import Clock
from drengine.engine.core.fold import fold
from drengine.engine.core.retry import outage_of
from drengine.errors import DrError
from drengine.journal.chain import RunRow
from drengine.journal.store import JournalStore
from drengine.model.canonical import plain
from drengine.model.excerpts import whole
from drengine.model.ids import RunId
from drengine.model.run import RunState, RunStatus, StepState

MOST_JUDGED: Final = 20
"""How many finished runs in a list get a verdict.

A verdict needs the whole journal, and daily checks leave hundreds of journals.
"""


def status_json(
    store: JournalStore, view: RunView, ended: Ended | None, now_ms: int
) -> dict[str, Any]:
    """Return the status of a run as JSON.

    Lists that the journal has shortened are given in full if their documents are stored.
    """
    status = {
        **view_json(view, now_ms),
        "verdict": ended and ended.verdict,
        "outcome": list(ended.outcome) if ended else [],
        "unreached": [asdict(notification) for notification in unreached(store, view.root_run)],
        **protection_json(view, ended),
    }
    try:
        return dict(whole(status, store.get_object))
    except (DrError, ValueError):
        return status


def remarks_on(
    store: JournalStore, rows: Sequence[RunRow], clock: Clock
) -> Iterator[tuple[RunRow, list[str]]]:
    """Yield each run with what needs attention: an HSM copy that remains, or a bad verdict."""
    finished = sorted(
        (row for row in rows if row.status == RunStatus.FINISHED), key=attrgetter("created_at_ms")
    )
    judged = {row.run for row in finished[-MOST_JUDGED:]}
    for row in rows:
        if not row.is_over:
            yield row, copy_lines(fold(store.read(row.run)), clock.now_ms())
        else:
            verdict = _bad_verdict(store, row.run) if row.run in judged else ""
            yield row, [verdict] if verdict else []


def _bad_verdict(store: JournalStore, run: RunId) -> str:
    """Return the verdict of a finished run if it needs attention, else an empty string."""
    try:
        view = read_run(store, run)
    except DrError:
        return ""  # one damaged journal must not hide the list
    ended = verdict_of(store, view)
    symbol, word, _ = run_word(view, ended)
    return f"{symbol} {word}" if ended and (ended.code or ended.caveat) else ""


def view_json(view: RunView, now_ms: int) -> dict[str, Any]:
    """Return a run and its children as the JSON that `status` prints."""
    root = view.root
    estimate = expected(view, now_ms)
    runs = [_run_json(view, state) for state in view.states.values()]
    phases = [plain(asdict(phase)) for phase in phases_of(view)]
    commands = [str(command) for command in next_commands(view)]
    return {
        "run": str(root.run),
        "class": str(root.run_class),
        "lab": view.lab,
        "title": root.first_record["title"],
        "status": str(root.status),
        "held_by": view.owner,
        "created_ms": root.created_ms,
        "finished_ms": root.finished_ms,
        "elapsed_ms": (root.finished_ms or now_ms) - view.started_ms(),
        "rto_ms": root.first_record["objectives"].get("rto_ms"),
        "waits": waits_json(view),
        "waiting_for": list(root.waiting_for) if root.status is RunStatus.WAITING else [],
        "copy": copy_json(root, now_ms),
        "auto_heal": estimate.to_json() if estimate else None,
        **noted_json(view),
        "phases": phases,
        "runs": runs,
        "next": commands,
    }


def _run_json(view: RunView, state: RunState) -> dict[str, Any]:
    return {
        "run": str(state.run),
        "status": str(state.status),
        "head": {"seq": state.head.seq, "sha256": state.head.sha256},
        "steps": [_step_json(view, state.run, step) for step in state.steps.values()],
    }


def _outage_json(step: StepState) -> dict[str, Any] | None:
    """Return the transient error that a step is retrying, since when, and until when."""
    outage = outage_of(step)
    if outage is None:
        return None
    return {"for": outage.what, "since_ms": outage.since_ms, "until_ms": outage.until_ms}


def _step_json(view: RunView, run: Any, step: StepState) -> dict[str, Any]:
    error = None
    owner = None
    if step.error:
        error = dict(step.error)
        owner = view.step_owner(view.states[run], step.id) or None
    return {
        "step": step.id,
        "status": str(step.status),
        "attempt": step.attempt,
        "generation": step.generation,
        "began_ms": step.began_ms,
        "ended_ms": step.ended_ms,
        "detail": step.detail,
        "undo": str(step.undo) or None,
        "error": error,
        "owner": owner,
        "tried_again": _outage_json(step),
        "waits_for_copy": view.why_not_sent(run, step.id) or None,
        "request": view.requests.get((run, step.id)) if step.status.is_waiting else None,
        "approvers": list(step.gate.approvers) if step.gate else [],
        "outputs": dict(step.outputs),
    }
