"""Find the ceremony that waits, and this person's part in it."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from drengine.app.ceremony.combiner import words_to_approve
from drengine.app.ceremony.custodian import is_custodian
from drengine.app.ceremony.mailbox import Mailbox, Need
from drengine.app.decisions.waiting import OpenGate, open_gates
from drengine.app.home import Home
from drengine.app.kit.carried import open_with_files
from drengine.app.kit.identity import read_identity
from drengine.app.kit.options import KitOptions
from drengine.app.sign_in import SignIn
from drengine.ceremony.workers.hardening import require_linux_to_combine
from drengine.cli import output
from drengine.cli.ceremony.guided.combiner import guide_combiner
from drengine.cli.ceremony.guided.custodian import guide_custodian
from drengine.cli.ceremony.prompts import warn_of_tracing
from drengine.cli.kit.options import can_ask
from drengine.cli.terminal import Terminal
from drengine.errors import KitUnavailable, UsageError
from drengine.evidence.text import utc

if TYPE_CHECKING:
    from drengine.azure.ports import AuthKind

_LISTED: Final = ("run", "step", "target", "operator")


def guide(
    *,
    kit: KitOptions,
    auth: AuthKind,
    files: tuple[Path, ...],
    offline: bool,
    again: bool,
    output_format: str,
) -> int:
    """Guide the person at this terminal. Without one, only list the ceremonies that wait."""
    home = Home.from_environment()
    me = read_identity(home)
    if me is None:
        raise UsageError(
            "you haven't joined a kit on this machine",
            hint="Run 'drengine join KIT'. For a ceremony without a kit: drengine ceremony --help",
        )
    with open_with_files(home, kit, SignIn(auth), Terminal(home), files, offline=offline) as opened:
        box = Mailbox(opened)
        for file in files:
            box.carry(file)
        needs, part = box.needs(), "custodian" if is_custodian(box, me.name) else "combiner"
        if not (can_ask(output_format) and (needs or files or box.kit.problem)):
            listed = [{key: getattr(one, key) for key in _LISTED} for one in needs]
            words = {} if needs else words_to_approve(box)
            unconfirmed = [] if needs else _unconfirmed_gates(box)
            facts = {
                "part": part,
                "channel": box.channel,
                "waiting": listed,
                "kit_reachable": box.kit.problem is None,
                "blob_words": words,
                "unverified_run_waits": bool(unconfirmed),
            }
            last = (
                "Next: run 'drengine ceremony' in a terminal."
                if needs or box.kit.problem
                else "No ceremony is waiting. If you have a file: drengine ceremony --file FILE"
            )
            if unconfirmed:
                last = _before_first_approval(unconfirmed, me.name)
            lines = [_title(box, one) for one in needs]
            for target, spoken in words.items():
                lines += [
                    f"The words of your restore blob for {target}, for the approver:",
                    f"  {spoken}",
                ]
            return output.result(output_format, "drengine/ceremonies/v1", facts, *lines, last)
        if part == "combiner":
            require_linux_to_combine()
        box.need = _choose(box, needs)
        role = "a custodian" if part == "custodian" else "the combiner"
        output.talk(f"{me.name}, you are {role} in this {box.channel} ceremony.")
        warn_of_tracing()
        if part == "custodian":
            try:
                return guide_custodian(box, me.name)
            except (click.Abort, KeyboardInterrupt):
                output.talk("\nTo send your share, repeat this command.")
                raise
        return guide_combiner(box, me.name, again=again)


def _unconfirmed_gates(box: Mailbox) -> list[OpenGate]:
    """Return the first gates of unverified people's runs, which can't call a ceremony yet."""
    try:
        gates, _ = open_gates(box.kit, None)
    except KitUnavailable:
        return []
    return [gate for gate in gates if gate.needs_code]


def _before_first_approval(gates: list[OpenGate], name: str) -> str:
    """Return what to do meanwhile. It shows nothing of a request, which anyone could have added."""
    lines = [
        "⏸ Someone without an operator's key asks for the first approval of a run.",
        "  It needs an approver and a second person. No ceremony can start before that.",
    ]
    if any(name in gate.people for gate in gates):
        lines += [
            "  You can be one of the two. If you know the caller, have them read their code aloud.",
            "  To type the code and see the request, run: drengine approve",
        ]
    return "\n".join([*lines, "  After that approval, run again: drengine ceremony"])


def _title(box: Mailbox, need: Need) -> str:
    banner = output.banner(need.run_class, lab=box.kit.home.lab is not None)
    text = f"{banner}  {need.operator} needs a restore blob for {need.target} (run {need.root})."
    if need.rejected:
        text += f"\n  The last blob was rejected. Ask {need.operator} whether a new one is wanted."
    if box.kit.problem:
        text += f"\n  That was at {utc(need.at_ms)}. Ask {need.operator} whether it still applies."
    return text


def _choose(box: Mailbox, needs: list[Need]) -> Need | None:
    for number, need in enumerate(needs, 1):
        output.talk(f"{f'{number}. ' if needs[1:] else ''}{_title(box, need)}")
    if not needs[1:]:
        return next(iter(needs), None)
    return needs[
        int(click.prompt("Which one", 1, type=click.IntRange(1, len(needs)), err=True)) - 1
    ]
