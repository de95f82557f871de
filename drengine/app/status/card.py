"""Collect what `card` says about one run or plan, in front of the kit's emergency card."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from drengine.app.home import Home
from drengine.app.status.board import run_word
from drengine.app.status.brief import deadline_lines, ending_of, page_lines, some_of
from drengine.app.status.next_commands import (
    next_commands,
    planning_again,
    resume_command,
)
from drengine.app.status.notices import stuck
from drengine.app.status.planned import runbook_in
from drengine.app.status.view import RunView, read_run, step_name
from drengine.app.status.waits import Wait, approver_names, waits_of
from drengine.app.store import find_run
from drengine.ceremony.register.store import read_register
from drengine.evidence.text import hsm_names, utc
from drengine.files import read_file
from drengine.journal.store import JournalStore
from drengine.model.known import SignedEstate
from drengine.model.plan import Plan
from drengine.model.plan_summary import PlannedDelivery, PlannedGate
from drengine.model.run import TO_KIT
from drengine.model.runbook import RunClass
from drengine.runbook.in_words import role_in_words
from drengine.runbook.plan_file import read_plan
from drengine.shell import NextCommand, command
from drengine.text import shorten, spell_ms
from drengine.trust.approvers import who_may_approve
from drengine.trust.register import read_trust

_MAX_PLAN_BYTES: Final = 16 * 1024 * 1024
_MOST_ROWS: Final = 6
_MOST_WARNINGS: Final = 2
_MOST_COMMANDS: Final = 3
_WARNING: Final = 160

Names = Callable[[Sequence[str]], Sequence[str]]
"""Returns who may approve in one of these roles."""


class Row(NamedTuple):
    """An approval or a delivery that the run needs from people.

    Attributes:
        state: `done`, `now` or `later`.
    """

    title: str
    who: str
    names: str
    state: str


class Contact(NamedTuple):
    """Someone to call; `reach` is empty where the register has no number or address."""

    name: str
    part: str
    reach: str


class Step(NamedTuple):
    """A sentence, and the command that does what it says."""

    text: str
    command: str = ""


class Card(NamedTuple):
    """What the page shows."""

    run: str
    run_class: str
    lab: bool
    title: str
    status: str
    facts: tuple[tuple[str, str], ...]
    warnings: tuple[str, ...]
    rows: tuple[Row, ...]
    more_rows: int
    people: tuple[Contact, ...]
    custodians: tuple[Contact, ...]
    next: tuple[Step, ...]
    if_lost: tuple[Step, ...]
    at_ms: int
    kit: SignedEstate


def card_of_plan(home: Home, file: Path, approvers: Path | None, register: Path | None) -> Card:
    """Return the card for a plan that has not been started.

    Parameters:
        approvers: the trust folder that the run will use.
        register: the register of custodians.
    """
    plan = read_plan(read_file(file, "plan", max_bytes=_MAX_PLAN_BYTES))
    people = read_trust(approvers).register.people if approvers else ()
    now_ms, is_lab_drill = (
        home.clock().now_ms(),
        plan.cloud.lab and plan.run_class is RunClass.DRILL,
    )

    def names(roles: Sequence[str]) -> list[str]:
        eligible = who_may_approve(people, roles, at_ms=now_ms, is_lab_drill=is_lab_drill)
        return [person.name for person in eligible]

    start = command("drengine run {} --copy-to FOLDER", file)
    if plan.run_class is RunClass.INCIDENT or approvers:
        start += command(" --approvers {}", approvers or "TRUST")
    following = (
        Step("Start it. FOLDER is on another computer:", start),
        Step("See at any time what to do next:", "drengine status"),
    )
    lost = (
        Step(
            "Before the start, nothing is lost: copy the plan, and what it names, to another"
            " computer. After the start, print the card of the run: it names the copy.",
            command("drengine card {} --out card.html", plan.run_id),
        ),
    )
    return _card(home, plan, None, names, register, "not started", (), following, lost)


def card_of_run(home: Home, run: str, register: Path | None) -> Card:
    """Return the card for a run in its current state."""
    with home.open(only_reads=True) as store:
        return _of_run(home, store, read_run(store, find_run(store, run), home.clock()), register)


def _of_run(home: Home, store: JournalStore, view: RunView, register: Path | None) -> Card:
    plan = Plan.from_json(store.get_document(view.root_run, "plan"))
    names = partial(approver_names, view)
    status, warnings = run_word(view)[1], []
    if view.root.status.is_over:
        status, _, reasons = ending_of(store, view)
        warnings += [shorten(each, _WARNING) for each in reasons]
    if deadline := deadline_lines(store, view):
        warnings.append(" ".join(deadline))
    for state, step, error in stuck(view):
        text = f"{step_name(state.run, step.id)}: {error.get('message', '')}"
        warnings.append(shorten(text, _WARNING))
    following = list(_following(store, view))
    return _card(
        home, plan, view, names, register, status, warnings, following, _if_lost(home, view)
    )


def _following(store: JournalStore, view: RunView) -> Iterator[Step]:
    """Yield the most urgent commands, one for each gate, and always the one that resumes."""
    gates = [wait for wait in waits_of(view) if wait.kind == "approval"]
    resume, commands = resume_command(view), next_commands(view)
    left_out = {resume, *(other for gate in gates for other in gate.commands[1:])}
    others = [other for other in commands if other not in left_out]
    yield from map(Step, page_lines(store, view) if gates else ())
    said = set()
    for other in others[:_MOST_COMMANDS]:
        yield Step("" if other.why in said else _as_sentence(other), other.text)
        said.add(other.why)
    if more := len(others[_MOST_COMMANDS:]):
        yield Step(f"And {more} more: drengine status shows them.")
    if resume in commands:
        yield Step(
            _as_sentence(resume) or ("Then continue the run:" if others else ""), resume.text
        )


def _as_sentence(step: NextCommand) -> str:
    """Return a command's reason as a sentence to print before it."""
    return f"{step.why[:1].upper()}{step.why[1:]}:" if step.why else ""


def _card(
    home: Home,
    plan: Plan,
    view: RunView | None,
    names: Names,
    register: Path | None,
    status: str,
    warnings: Sequence[str],
    following: Sequence[Step],
    if_lost: Iterable[Step],
) -> Card:
    now_ms = home.clock().now_ms()
    is_over = view is not None and view.root.status.is_over
    rows = [row for row in _rows(plan, view, names) if row.state == "done" or not is_over]
    # Leave out finished rows when the page is full.
    shown = [row for row in rows if row.state != "done"] if len(rows) > _MOST_ROWS else rows
    custodians = list(_custodians(plan, register, now_ms))
    people = [one for one in _approvers(rows) if not custodians or one.part != "custodians"]
    return Card(
        run=view.root_run if view else plan.run_id,
        run_class=str(plan.run_class),
        lab=plan.cloud.lab,
        title=str(plan.summary.get("title", "")),
        status=status,
        facts=tuple(_facts(plan, view)),
        warnings=tuple(warnings[:_MOST_WARNINGS]),
        rows=tuple(shown[:_MOST_ROWS]),
        more_rows=len(shown[_MOST_ROWS:]),
        people=tuple(people[:_MOST_ROWS]),
        custodians=tuple(() if is_over else custodians),
        next=tuple(following),
        if_lost=tuple(if_lost),
        at_ms=now_ms,
        kit=SignedEstate.of_plan(plan.summary),
    )


def _facts(plan: Plan, view: RunView | None) -> Iterator[tuple[str, str]]:
    inputs: Mapping[str, Any] = plan.root.inputs
    if hsm := hsm_names(inputs):
        yield "HSM", hsm
    if group := inputs.get("resource_group"):
        yield "Resource group", str(group).rpartition("/")[2]
    yield "Subscription", plan.cloud.subscription
    if address := SignedEstate.of_plan(plan.summary).address:
        yield "Kit", address
    summary = plan.summary
    if takes_ms := summary.get("expected_ms"):
        yield "Takes", f"about {spell_ms(takes_ms)}, if people answer at once"
    rto_ms = summary.get("objectives", {}).get("rto_ms")
    if rto_ms and view is not None:
        yield "Objective: all done by", utc(view.started_ms() + rto_ms)
    elif rto_ms:
        yield "Objective", f"{spell_ms(rto_ms)} after the incident"


def _rows(plan: Plan, view: RunView | None, names: Names) -> Iterator[Row]:
    """Yield the approvals and deliveries in the order of the runbook."""
    summary = plan.summary
    order = [step.id for step in runbook_in(plan, ()).steps]
    who = {leg["step"]: leg.get("who", "") for leg in summary.get("critical_path", ())}
    asked: list[PlannedGate | PlannedDelivery] = [
        *summary.get("gates", ()),
        *summary.get("deliveries", ()),
    ]
    waits = _approvals_by_path(view) if view else {}
    for each in sorted(asked, key=lambda each: order.index(str(each["step"]).partition("/")[0])):
        # mypy can't tell that a delivery never has `roles`.
        roles = [str(role) for role in each.get("roles", ())]  # type: ignore[attr-defined]
        times = f" ({each['times']} times)" if each.get("times", 1) > 1 else ""
        part = " or ".join(roles) or who.get(each["step"]) or "operator"
        people = names(roles) if roles else ()
        if wait := waits.get(each["step"]):
            part, people = wait.who, wait.people
        state = _state(view, str(each["step"]))
        yield Row(f"{each['title']}{times}", role_in_words(part), some_of(people), state)


def _approvals_by_path(view: RunView) -> dict[str, Wait]:
    return {
        "/".join((*view.states[wait.run].first_record["path"], wait.step)): wait
        for wait in waits_of(view)
        if wait.step and wait.kind == "approval"
    }


def _state(view: RunView | None, path: str) -> str:
    steps = [
        step
        for state in (view.states.values() if view else ())
        for step in state.steps.values()
        if "/".join((*state.first_record["path"], step.id)) == path
    ]
    if any(step.status.is_waiting for step in steps):
        return "now"
    return "done" if steps and all(step.status.is_done for step in steps) else "later"


def _approvers(rows: Sequence[Row]) -> Iterator[Contact]:
    """Yield the roles that are still needed with their people, the most urgent first.

    A role without known people gets a blank line to fill in by hand.
    """
    open_rows = sorted(
        (row for row in rows if row.state != "done"), key=lambda row: row.state != "now"
    )
    yield from dict.fromkeys(Contact(row.names, row.who, "") for row in open_rows)


def _custodians(plan: Plan, folder: Path | None, now_ms: int) -> Iterator[Contact]:
    if folder is None:
        return
    register = read_register(folder)
    domain: Any = plan.root.discovery.get("domain")
    held = domain.get("custodians", ()) if isinstance(domain, Mapping) else ()
    for thumbprint in held:
        entry = register.of(thumbprint, now_ms)
        name = entry.name if entry else f"not in the register: {thumbprint[:12]}…"
        reach = ", ".join(text for text in (entry.contact, entry.location) if text) if entry else ""
        part = f"Custodians, {domain['required']} of {len(held)} needed"
        yield Contact(name, part, reach)


def _if_lost(home: Home, view: RunView) -> Iterator[Step]:
    run, root = view.root_run, view.root
    if root.status.is_over:
        yield Step("The run is over: nothing has to be continued.")
        return
    if home.database:
        text = "The journal is in a shared database. On any computer that uses it:"
        yield Step(text, command("drengine resume {}", run))
        return
    if root.copies_to:
        yield Step("Check that it is really off: two computers must not continue one run.")
        copy, has = [str(Path(root.copies_to) / run)], "that folder"
        if root.copies_to.startswith(TO_KIT):
            copy, has = [run, "--kit", root.copies_to.removeprefix(TO_KIT)], "an operator's key"
        yield Step(
            f"On another computer that has drengine, and {has}, sign in (az login). Then:",
            command("drengine journal import {} --take-over 'its computer died'", copy),
        )
        yield Step("Continue there:", command("drengine resume {}", run))
        return
    yield Step(
        "The journal is on this computer alone. Have it copied to another one now. If a process"
        " drives the run, stop that first with Ctrl-C, which is safe. Then:",
        command("drengine resume {} --copy-to FOLDER", run),
    )
    yield Step(
        "If it is too late, look in Azure at what the run has made. Then plan again:",
        planning_again(root),
    )
