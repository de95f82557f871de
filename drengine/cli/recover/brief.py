"""Show a loss, its plan and its result on one screen each. No warning is left out."""

from __future__ import annotations

import shutil
import textwrap
from collections.abc import Iterable
from typing import Final

from drengine.app.incident.session import Session
from drengine.app.incident.wrap_up import bundle_folder
from drengine.app.plans.earlier_inventory import inventory_before_loss
from drengine.app.plans.make_plan import Planned
from drengine.app.recover.find_ways import Situation
from drengine.app.recover.people import needs_second_person, people_for
from drengine.app.runs.drive import Result
from drengine.app.status.auto_heal import deadline_line
from drengine.app.status.protection import Protection
from drengine.cli import output
from drengine.cli.recover.show import covers_everyone, loss_warnings, way_doubts
from drengine.cli.runs.show_plan import key_back, plan_warnings, show_commands
from drengine.cli.terminal import typed_words
from drengine.model.findings import counted
from drengine.model.follow_up import ACCEPT_MISSING
from drengine.model.people_times import ASSUMPTION
from drengine.shell import command
from drengine.text import one_line, shorten

_SECOND_PERSON: Final = "a second admitted person (no operator's key is here)"
_IN_TIME: Final = {"yes": "in time", "perhaps": "may be too late", "no": "too late"}


def say(lines: Iterable[str], indent: str = "") -> None:
    """Print each line once, wrapped at words. A line with a command stays whole, for copying."""
    wrapper = textwrap.TextWrapper(
        max(shutil.get_terminal_size((100, 35)).columns, 40),
        initial_indent=indent,
        subsequent_indent=f"{indent}  ",
        break_long_words=False,
        break_on_hyphens=False,
    )
    for line in dict.fromkeys(map(one_line, lines)):
        has_command = "drengine " in line or " az " in line
        for part in [indent + line] if has_command else wrapper.wrap(line):
            output.say(part)


def same_command() -> str:
    """Return the command that continues this recovery."""
    return command("drengine {}", [word for word in typed_words() if word != "--new"])


def show_loss(situation: Situation, *, has_own_approvers: bool = False) -> None:
    """Print what happened, what not to do, and the numbered ways.

    Parameters:
        has_own_approvers: --approvers replaces the kit's people.
    """
    proposal, lost = situation.proposal, situation.proposal.lost
    banner = output.banner(str(situation.run_class), lab=situation.azure.where.lab)
    output.say(f"{banner}  {output.styled(lost.name, bold=True)} {one_line(lost.state)}.")
    how = proposal.sources.get("incident_at", "your input")
    since = [f"Lost since {proposal.began}: {how}."] if proposal.began else []
    users = counted(situation.users.found, "known resource uses", "known resources use")
    avoid = "Don't restart, scale or fail over the instances. Pause Terraform and Bicep pipelines."
    say([*since, f"{users} its keys.", avoid, *loss_warnings(situation)])
    output.say()
    for number, one in enumerate(situation.possible, 1):
        say([f"{number}. {one.way.title[:1].upper()}{one.way.title[1:]}"], " ")
        people = ""
        if names := people_for(situation, one.way):
            if not has_own_approvers and needs_second_person(situation, one.way):
                names.append(_SECOND_PERSON)
            people = f" Needs {', '.join(names)}."
        verdict = (
            f", {_IN_TIME[one.heals]} for auto-heal" if proposal.began or one.heals == "no" else ""
        )
        if one.if_quick_ms:
            verdict = "; in time for auto-heal only if Azure is quick"
        doubts = (f"⚠ {line}" for line in way_doubts(one))
        say([f"{one.range_text}{verdict}.{people}", *doubts], "    ")
        if len(situation.possible) > 1 and covers_everyone(one, situation.users):
            say(["✓ Expected to give every known consumer its key."], "    ")
    say([ASSUMPTION])
    ways = (one.way for one in situation.outcomes)
    say(f"⚠ Not checked: {way.title}: {way.why_not}" for way in ways if not way.is_checked)


def show_deadline(situation: Situation, planned: Planned, now_ms: int) -> None:
    """Print the plan's deadline: only the plan knows when the databases lost their key."""
    rule = "The auto-heal deadline is 30 min after a database becomes inaccessible."
    back = key_back(planned, now_ms)
    lines = [deadline_line(back, now_ms)] if back else []
    say([*lines, rule] if not back or situation.proposal.lost.is_unresponsive else lines)


def show_checks(planned: Planned, label: str, warnings: Iterable[str], now_ms: int) -> None:
    """Print what a plan does, with all its warnings and failed checks."""
    root = planned.plan.root
    backup = (root.discovery.get("backup") or {}).get("folder")
    target = f"Target: {root.inputs.get('target_hsm')}" + (f", from {backup}." if backup else ".")
    output.say()
    title = f"{label}: {planned.plan.summary['title']}. {target}"
    say([title, *(f"⚠ {one}" for one in warnings), *plan_warnings(planned, now_ms)])
    show_commands(planned.plan)


def show_end(session: Session, recovery: Result, *, verbose: bool) -> None:
    """Print the results of a finished recovery, its open tasks, and where its evidence is."""
    view, ended = recovery.view, recovery.evidence
    unsigned = view.protection.unsigned if view.protection else None
    output.say()
    if ended:
        banner = output.banner(str(view.root.run_class), lab=view.lab)
        output.say(f"{banner}  {'; '.join(filter(None, (ended.verdict, ended.caveat)))}")
        if ended.lasting is not None and not verbose:
            ended = ended._replace(outcome=(), results=(*ended.results, *ended.lasting))
        now = [one for one in ended.results if "actions list" not in one]
        then = [
            one
            for one in ended._replace(results=(), is_followed_up=False).lines()
            if one not in now
        ]
        if unsigned:  # the last lines say how to get the signature
            now = [line for line in now if not line.endswith(unsigned.command)]
        late = session.late_verdicts().items()
        now[1:1] = (
            f"Result for the instances found later: {how} (run {run})." for run, how in late
        )
        say([*now, *ended.unknown, *(["When the recovery's own run ended:"] if then else [])])
        say(then, "  ")
    if tasks := [one for one in view.checklist if not one.is_done]:
        output.say(f"{counted(len(tasks), 'manual task')}. For the details: drengine actions list")
    for task in tasks:
        output.say(f"  ○ {task.id} {task.text if verbose else shorten(one_line(task.text), 85)}")
    show_bundles(session, offers_sealing=unsigned is None)
    if folder := session.bundles.get(view.root_run):
        output.say(f"Page for managers: {folder / 'reports' / 'executive.html'}")
    if view.protection and (folder := session.bundles.get(view.protection.run)):
        output.say(f"Its follow-up, with the protection: {folder / 'reports' / 'executive.html'}")
    if view.protection and not view.protection.is_protected:
        for line in next_steps(session, view.protection):
            output.say(line)


def next_steps(session: Session, protection: Protection) -> list[str]:
    """Return what to do about an estate that isn't protected."""
    again, kit = same_command(), session.request.kit
    if protection.unsigned:
        return [
            f"Next: {protection.unsigned.command}",
            f"Then, to seal the evidence and continue: {again}",
        ]
    comparison = next((item for item in protection.missing if item.is_whole_comparison), None)
    if comparison is None:
        return [f"Next: {again}   # at a terminal, once what is missing is in place"]
    with session.home.open(only_reads=True) as store:
        if kit and inventory_before_loss(kit, store, protection.recovery):
            return [f"Next: {again}   # at a terminal, to compare with the kit's inventory"]
    accepting = command("drengine {}", _words_accepting(comparison.id))
    why = "after you have compared the estate with your own records; an approver must agree"
    with_file = f"If you have an inventory from before the loss: {protection.command}"
    lines = [f"{with_file} --input inventory=FILE"]
    if kit and kit.problem:
        lines.append(f"Without any inventory: {accepting}   # {why}")
        return [*lines, f"Next: {again}   # at a terminal, once the kit with its inventory is back"]
    return [*lines, f"Next: {accepting}   # {why}"]


def _words_accepting(item_id: str) -> list[str]:
    """Return the words of this command, with one more id in the input `accept_missing`."""
    words = [word for word in typed_words() if word != "--new"]
    for index, word in enumerate(words):
        if word.removeprefix("--input=").startswith(f"{ACCEPT_MISSING}="):
            words[index] = f"{word},{item_id}"
            return words
    return [*words, "--input", f"{ACCEPT_MISSING}={item_id}"]


def show_bundles(session: Session, *, offers_sealing: bool = True) -> None:
    """Print where the evidence of each run is, or what is wrong with it.

    Parameters:
        offers_sealing: False while no operator has signed the journal; a seal wouldn't verify.
    """
    names = {one.run: one.runbook for one in session.runs}
    for run, folder in session.bundles.items():
        if folder:
            output.say(f"Sealed and verified ({names.get(run, 'an earlier run')}): {folder}")
        elif session.request.kit and (sealed := bundle_folder(session.home.folder, run)).exists():
            reasons = command("For the reasons: drengine verify {}", sealed)
            output.say(f"✗ The evidence of {run} failed verification. {reasons}")
        elif offers_sealing:
            key = [] if session.request.kit else ["--key", "FILE"]
            words = [run, *key, "--out", f"sealed-{run}"]
            output.say(command("To seal the evidence: drengine evidence seal {}", words))
