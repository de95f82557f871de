"""Compute what the page of a run shows: the same run and time give the same page.

Each part has a name, so that an open page is sent only those that have changed. Parts have times,
not durations: the browser computes those.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from drengine.app.status.auto_heal import KEEP_STILL, LOST_IF_LATE, expected
from drengine.app.status.board import (
    Line,
    board,
    is_abandoned,
    run_word,
    symbol_of,
    why_check_failed,
)
from drengine.app.status.command_prefix import as_typed, prefixed
from drengine.app.status.copy_left import copy_lines
from drengine.app.status.events import Event
from drengine.app.status.next_commands import next_commands
from drengine.app.status.notes import closed_tasks, open_task_lines
from drengine.app.status.notices import findings_against, notices, stuck
from drengine.app.status.phases import PHASE_SYMBOLS, Phase, phases_of
from drengine.app.status.planned import PlannedStep
from drengine.app.status.result import Ended
from drengine.app.status.view import RunView, step_name
from drengine.app.status.waits import Wait, waits_of
from drengine.evidence.text import hsm_names, split_task
from drengine.model.canonical import sha256_hex
from drengine.model.ids import RunId
from drengine.model.incident import NOTED
from drengine.model.records import Record
from drengine.model.run import RunState
from drengine.model.run import StepStatus as S
from drengine.model.runbook import RunClass
from drengine.model.times import MINUTE_MS
from drengine.runbook.in_words import role_in_words
from drengine.shell import NextCommand
from drengine.web.parts import role_of

TONES: Final = {"green": "good", "yellow": "care", "red": "bad", "cyan": "calm"}
_OF_A_STEP: Final = 20
_NEWEST: Final = 100
"""How many events the page shows, besides people's actions; the report has them all."""


@dataclass(frozen=True, slots=True)
class Known:
    """What the page shows of a run besides its states.

    Attributes:
        planned: what the plan says of a step.
        events: the timeline, oldest first.
        of_people: the indexes of the events that people caused.
        ended: what the evidence says; None until the run is over.
        ended_why: the reason with which it was cancelled or rolled back.
        parts: role -> the person who took it over in a drill; None if that is not allowed.
    """

    planned: Callable[[RunState, str], PlannedStep]
    events: Sequence[Event] = ()
    of_people: Container[int] = ()
    ended: Ended | None = None
    ended_why: str = ""
    parts: Mapping[str, str] | None = None
    unreached: Sequence[str] = ()


class Head(NamedTuple):
    """The header: the class and status of the run, and the reasons if it did not succeed."""

    run: str
    title: str
    run_class: str
    lab: bool
    symbol: str
    word: str
    tone: str
    owner: str | None
    why: tuple[str, ...]
    hsm: str


class Heal(NamedTuple):
    """The auto-heal deadline of the databases, and when their key is expected to be restored."""

    ends_ms: int
    back_ms: int
    is_open: bool
    people: tuple[str, ...]
    is_stopped: bool
    keep_still: str = KEEP_STILL
    if_late: str = LOST_IF_LATE


class Clocks(NamedTuple):
    """The elapsed time, the recovery time objective and the auto-heal deadline."""

    from_ms: int
    to_ms: int | None
    rto_ms: int | None
    recovery_ms: int | None
    heal: Heal | None


class Command(NamedTuple):
    """A command to paste, with its comment."""

    text: str
    comment: str


class Need(NamedTuple):
    """Something that people must decide, deliver or repair now.

    Attributes:
        against: the failed checks of a gate.
        role: the role that people can take over in a drill; empty if there is none.
        played_by: the person who took it over.
    """

    wait: Wait
    name: str
    who: str
    against: tuple[str, ...]
    commands: tuple[Command, ...]
    role: str
    played_by: str


class AtWork(NamedTuple):
    """An operation that runs in Azure."""

    name: str
    title: str
    detail: str
    since_ms: int
    expected_ms: int | None


class Trouble(NamedTuple):
    """A step that cannot continue."""

    name: str
    word: str
    message: str
    hint: str
    code: str


class Now(NamedTuple):
    """What the run needs to continue: people, problems to fix, and commands.

    Attributes:
        idle: why no one is needed, or who must continue the run.
    """

    idle: str
    needs: tuple[Need, ...]
    troubles: tuple[Trouble, ...]
    notices: tuple[str, ...]
    commands: tuple[Command, ...]


class Axis(NamedTuple):
    """The time range of the chart of steps."""

    from_ms: int
    to_ms: int

    def x(self, at_ms: int) -> float:
        """Return the position of a time, from 0 to 100."""
        share = (at_ms - self.from_ms) / max(self.to_ms - self.from_ms, 1)
        return round(100 * min(max(share, 0), 1), 2)


class Row(NamedTuple):
    """A step or child run.

    Attributes:
        due_ms: its actual or estimated start; None if that is not known.
        events: its newest events, shown when it is opened.
    """

    line: Line
    planned: PlannedStep
    tone: str
    axis: Axis
    due_ms: int | None
    events: tuple[Event, ...]


class Fold(NamedTuple):
    """A phase. It only names the parts of its rows, so that each is still updated alone."""

    phase: Phase
    symbol: str
    tone: str
    rows: tuple[str, ...]


class Note(NamedTuple):
    """A note that a person added.

    Attributes:
        file, link: name and address of the attached file; empty without one.
    """

    by: str
    at_ms: int
    text: str
    is_signed: bool
    file: str
    link: str


class Work(NamedTuple):
    """A manual task that the run leaves for people.

    Attributes:
        link: the page that marks it as done; empty once the run is sealed.
        closed: why it has left the checklist without a note in this run.
    """

    text: str
    command: str
    link: str
    done: Note | None
    closed: str = ""


class Evidence(NamedTuple):
    """What the journals prove so far."""

    is_over: bool
    verdict: str
    reasons: tuple[str, ...]
    is_good: bool
    reservation: str
    is_open: bool
    is_sealed: bool
    records: int
    head: str
    copies_to: str


Parts = dict[str, object]
"""Name of a part -> what it shows; the name before a colon is that of its list."""


def parts_of(view: RunView, now_ms: int, known: Known) -> Parts:
    """Return all parts of the page, in their order."""
    done, closed = view.done_notes, closed_tasks(view)
    work = {
        f"work:{work_id(text)}": _work(view, text, done.get(text), closed.get(text))
        for text in view.work_left
    }
    for task in view.open_tasks:
        if view.root_run not in task.runs:  # it can be marked as done only on its own run's page
            work[f"work:{work_id(task.text)}"] = Work(*split_task(task.text), link="", done=None)
    older = len(known.events) - _NEWEST
    events = {
        f"event:{number}": event
        for number, event in reversed([*enumerate(known.events)])
        if number >= older or number in known.of_people
    }
    rows = {f"step:{_name(row.line)}": row for row in _rows(view, now_ms, known)}
    return {
        "head": _head(view, known),
        "clocks": _clocks(view, now_ms, known.ended),
        "now": _now(view, now_ms, known),
        "azure": tuple(_in_azure(view, known.planned)),
        **rows,
        **{f"phase:{fold.phase.id}": fold for fold in _folds(view, rows)},
        "evidence": _evidence(view, known),
        **work,
        **{f"note:{each.run}/{each.seq}": _note(view, each) for each in reversed(view.notes)},
        **events,
        "older": len(known.events) - len(events),
    }


def _head(view: RunView, known: Known) -> Head:
    root = view.root
    symbol, word, colour = run_word(view, known.ended)
    run_class, title = str(root.run_class), str(root.first_record["title"])
    ended = known.ended
    why = tuple(ended.with_results([*ended.outcome, *ended.reasons])) if ended else ()
    why = why_check_failed(view) or ((known.ended_why,) if known.ended_why else why)
    tone, hsm = _tone(colour), hsm_names(root.first_record["inputs"])
    return Head(root.run, title, run_class, view.lab, symbol, word, tone, view.owner, why, hsm)


def _tone(colour: str) -> str:
    return TONES.get(colour, "")


def _clocks(view: RunView, now_ms: int, ended: Ended | None) -> Clocks:
    root = view.root
    has_objective = root.run_class is not RunClass.TABLETOP and not is_abandoned(view)
    recovery_ms = ended.recovery_ms if ended else None
    if ended is not None and ended.code and not ended.missed:  # it did not recover
        has_objective, recovery_ms = False, None
    rto_ms = root.first_record["objectives"].get("rto_ms") if has_objective else None
    heal = None
    if (back := expected(view, now_ms)) is not None:
        people = tuple(f"{who} ({path.rpartition('/')[2]})" for path, _, who in back.legs if who)
        back_ms = back.at_ms // MINUTE_MS * MINUTE_MS
        heal = Heal(back.ends_ms, back_ms, now_ms < back.ends_ms, people, back.is_stopped)
    return Clocks(view.started_ms(), root.finished_ms, rto_ms, recovery_ms, heal)


def _now(view: RunView, now_ms: int, known: Known) -> Now:
    # A step that has failed is shown as a trouble, with its error.
    waits = [wait for wait in waits_of(view) if wait.kind not in ("correction", "scripts")]
    answers = {command for wait in waits for command in wait.commands}
    others = shown_commands(command for command in next_commands(view) if command not in answers)
    troubles = tuple(
        Trouble(
            step_name(state.run, step.id),
            symbol_of(step)[1],
            str(error.get("message", "")),
            prefixed(str(error.get("hint", ""))),
            str(error.get("code", "")),
        )
        for state, step, error in stuck(view)
    )
    remarks = (*copy_lines(view.root, now_ms), *notices(view), *map(prefixed, known.unreached))
    needs = tuple(_need(view, wait, known) for wait in waits)
    return Now(_idle(view), needs, troubles, remarks, others)


def _idle(view: RunView) -> str:
    if view.root.status.is_over:
        left = len(open_task_lines(view))
        still = f" Open manual tasks: {left} of {len(view.checklist or view.work_left)}."
        return f"The run is over.{still if left else ''}"
    if view.owner is None and any(stuck(view)):
        return "Operator: the run has stopped, for the reason below."
    if view.owner is None:
        return "Operator: drengine is not working on this run. Continue it."
    return "No one: the run continues by itself."


def shown_commands(commands: Iterable[NextCommand]) -> tuple[Command, ...]:
    """Return commands as a page shows them."""
    return tuple(Command(as_typed(command), command.why) for command in commands)


def _need(view: RunView, wait: Wait, known: Known) -> Need:
    step, commands = wait.step or "", wait.commands
    if view.exchange_folder and wait.kit_command:
        commands = (replace(wait.kit_command, why="on your own machine"), *commands)
    role = role_of(wait.roles) if known.parts is not None and wait.kind == "approval" else ""
    return Need(
        wait=wait,
        name=step_name(wait.run, step),
        who=role_in_words(wait.who),
        against=tuple(findings_against(view.requests.get((wait.run, step), {}))),
        commands=shown_commands(commands),
        role=role,
        played_by=(known.parts or {}).get(role, ""),
    )


def _in_azure(view: RunView, planned: Callable[[RunState, str], PlannedStep]) -> Iterator[AtWork]:
    for state, step in view.open_steps:
        if step.status is S.RUNNING:
            in_plan = planned(state, step.id)
            name = step_name(state.run, step.id)
            yield AtWork(name, in_plan.title, step.detail, step.entered_ms, in_plan.expected_ms)


def _folds(view: RunView, rows: Mapping[str, Row]) -> Iterator[Fold]:
    step, below = "", defaultdict[str, list[str]](list)
    for name, row in rows.items():
        step = step if row.line.depth else row.line.step
        below[step].append(name)
    for phase in phases_of(view):
        symbol, colour = PHASE_SYMBOLS[phase.state]
        names = tuple(name for step in phase.steps for name in below[step])
        yield Fold(phase, symbol, _tone(colour), names)


def _rows(view: RunView, now_ms: int, known: Known) -> Iterator[Row]:
    planned, events = known.planned, defaultdict[str, list[Event]](list)
    for event in known.events:
        events[event.name].append(event)
        if "/" in event.name:  # a finished child run has no rows for its steps
            events[event.name.rpartition("/")[0]].append(event)
    axis, due_ms = _axis(view, now_ms), _due(view, now_ms, planned)
    for line in board(view, now_ms):
        in_plan = PlannedStep(line.name, "runbook")
        if line.step:
            in_plan = planned(view.states[RunId(line.run)], line.step)
        begin_ms = due_ms.get(line.step) if line.run == view.root_run else line.from_ms
        own = tuple(events[step_name(RunId(line.run), line.step).rstrip("/")][-_OF_A_STEP:])
        # The browser computes the elapsed time of running steps.
        yield Row(replace(line, took=""), in_plan, _tone(line.colour), axis, begin_ms, own)


def _due(
    view: RunView, now_ms: int, planned: Callable[[RunState, str], PlannedStep]
) -> dict[str, int]:
    """Return the start of each step of the root run: actual, or estimated from the plan."""
    begins, ends = dict[str, int](), dict[str, int]()
    now_ms = now_ms // MINUTE_MS * MINUTE_MS
    for step in view.root.steps.values():  # a runbook names a step after those that it needs
        in_plan = planned(view.root, step.id)
        before = max((ends.get(each, 0) for each in in_plan.needs), default=0)
        begin = step.began_ms
        if begin is None:
            begin = max(before, view.root.created_ms if step.status.is_done else now_ms)
        end = (
            step.ended_ms
            if step.status.is_done
            else max(begin + (in_plan.expected_ms or 0), now_ms)
        )
        begins[step.id], ends[step.id] = begin, begin if end is None else end
    return begins


def _name(line: Line) -> str:
    if not line.run:
        return f"{line.symbol}{line.depth}{line.name}"
    return f"{line.run}/{line.step}"


def _axis(view: RunView, now_ms: int) -> Axis:
    """Return the range from the first record to the end; for an open run, with room to grow."""
    from_ms = view.root.created_ms
    if view.root.finished_ms is not None:
        return Axis(from_ms, view.root.finished_ms)
    span = max(view.expected_ms or 0, 10 * MINUTE_MS)
    while from_ms + span < now_ms:
        span += span // 4
    return Axis(from_ms, from_ms + span)


def work_id(text: str) -> str:
    """Return the id of a manual task in URLs and forms."""
    return sha256_hex(text.encode())[:16]


def _work(view: RunView, text: str, tick: Record | None, closed: str | None) -> Work:
    words, command = split_task(text)
    link = "" if view.is_sealed else f"/runs/{view.root_run}/work/{work_id(text)}"
    if tick is None or closed is None:
        return Work(words, command, link, None, closed or "")
    done = _note(view, tick)
    return Work(words, command, link, done._replace(text=done.text.partition("\n")[2]))


def _note(view: RunView, record: Record) -> Note:
    body, by = record.body, record.actor.rpartition(":")[2]
    link = f"/runs/{view.root_run}/files/{body['sha256']}" if "attached" in body else ""
    file = str(body.get("file") or "a file") if link else ""
    return Note(by, body[NOTED], str(body["why"]), "envelope" in body, file, link)


def _evidence(view: RunView, known: Known) -> Evidence:
    root, ended = view.root, known.ended
    return Evidence(
        is_over=root.status.is_over,
        verdict=ended.headline if ended else "",
        reasons=tuple(ended.lines()) if ended else (),
        is_good=ended is not None and ended.code == 0,
        reservation=ended.caveat if ended else "",
        is_open=ended is not None and ended.code == 0 and ended.is_open,
        is_sealed=view.is_sealed,
        records=sum(state.head.seq + 1 for state in view.states.values()),
        head=root.head.sha256,
        copies_to=root.copies_to,
    )
