"""Decide on a gate from another machine: `approval request`, `sign`, `import`, `withdraw`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from drengine import system
from drengine.app.decisions.approve import Answer, withdraw
from drengine.app.decisions.offline import (
    check_offline_answer,
    export_request,
    read_request,
    read_signed,
    sign_request,
)
from drengine.app.decisions.question import read_question
from drengine.app.decisions.signed import submit_signed
from drengine.app.decisions.submit import Person
from drengine.app.home import Home
from drengine.app.status.next_commands import after_signal
from drengine.app.status.view import read_run
from drengine.cli import output
from drengine.cli.decisions.approve import reason_option
from drengine.cli.decisions.request_text import details_option, request_text
from drengine.cli.decisions.sent import NOT_ACCEPTED
from drengine.cli.decisions.show import show_command
from drengine.cli.decisions.signer import (
    DEFAULT_VALID,
    check_keys,
    signer_of,
    signer_options,
    with_own_key,
)
from drengine.cli.decisions.standing import standing_command
from drengine.cli.options import option_ms
from drengine.cli.runs.arguments import find_step, run_argument
from drengine.cli.terminal import Terminal
from drengine.errors import InputError
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId
from drengine.model.run import TO_KIT
from drengine.shell import command

_out_option = click.option(
    "--out",
    type=click.Path(path_type=Path),
    required=True,
    help="The file to write; it must not exist.",
)


@click.group("approval")
def approval() -> None:
    """Sign a decision on another machine, or for many runs; withdraw an approval."""


approval.add_command(standing_command)
approval.add_command(show_command)


@approval.command("request", short_help="Write the request of a gate to a file.")
@run_argument
@click.argument("step")
@_out_option
@output.output_option
def request_command(*, run: str, step: str, out: Path, output_format: str) -> int:
    """Write the request of gate STEP in RUN to a file, for approvers on other machines."""
    home = Home.from_environment()
    with home.open() as store:
        question = read_question(home, store, *find_step(store, run, step))
        asked = export_request(home, store, question, out).asked
    gate = question.gate
    role = ["--role", gate.roles[0]] if gate and gate.roles else []
    if question.view.root.copies_to.startswith(TO_KIT):  # people who joined have a name and a key
        next_command = command(
            "drengine approval sign {} --out {}", out, [f"signed-{out.name}", *role]
        )
    else:
        next_command = command(
            "drengine approval sign {} --key FILE --out FILE {}", out, ["--as", "NAME", *role]
        )
    facts = {"file": str(out), "run": asked.run, "step": asked.step, "digest": asked.digest}
    return _show_result(f"{out}", facts, "on the machine with the key", next_command, output_format)


def _show_result(
    message: str, facts: dict[str, Any], where: str, next_command: str, output_format: str
) -> int:
    """Print a success and the next command; `where` names the machine for it, if it is another."""
    label = f"Next, {where}" if where else "Next"
    return output.result(
        output_format,
        "drengine/approval/v1",
        {**facts, "next": next_command},
        f"✓ {message}",
        f"{label}: {next_command}",
    )


@approval.command("sign")
@click.argument("request", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--as", "name", help="Who decides; by default the current user.")
@click.option("--role", default="", help="The approver's role; by default the gate's only one.")
@reason_option
@click.option("--reject", is_flag=True, help="Reject instead of approving.")
@click.option("--break-glass", is_flag=True, help="Emergency: one approval is enough, in any role.")
@click.option(
    "--valid", default=DEFAULT_VALID, show_default=True, help="How long the decision can be used."
)
@click.option(
    "--at", "at", metavar="UTC", help="The run's time, if it differs from this machine's time."
)
@details_option
@signer_options
@_out_option
@output.output_option
def sign_command(
    *,
    request: Path,
    name: str | None,
    role: str,
    reason: str,
    reject: bool,
    break_glass: bool,
    valid: str,
    at: str | None,
    details: bool,
    out: Path,
    output_format: str,
    **keys: Any,
) -> int:
    """Show the REQUEST file and sign a decision on it. Works without a network."""
    check_keys(**keys)
    home = Home.from_environment()
    request_file = read_request(request)
    output.say_wrapped(request_text(request_file, details=details), err=True)

    name, keys = with_own_key(home, name, keys)
    if not (role or break_glass):
        gate_roles = request_file.shown.get("roles", ())
        if len(gate_roles) == 1:
            role = gate_roles[0]  # the run checks that the signer has it
    kind = "reject" if reject else "approve"
    by = name or home.user
    answer = Answer(kind, Person(by, role), reason, break_glass)
    check_offline_answer(request_file, answer)

    signer = signer_of(**keys)
    if signer is None:
        raise InputError("a decision on another machine must be signed", hint="Give --key FILE.")
    at_ms = _signing_time_ms(home, at)
    valid_ms = option_ms("--valid", valid)
    sign_request(request_file, answer, signer, out, at_ms=at_ms, valid_ms=valid_ms)

    asked = request_file.asked
    facts = {"file": str(out), "run": asked.run, "step": asked.step, "digest": asked.digest}
    facts |= {"decision": kind, "by": by, "keyid": signer.keyid}
    message = f"{out}: {kind} by {by}"
    # The run is on Linux, where a Windows path means nothing.
    next_command = command("drengine approval import {}", out.name if system.IS_WINDOWS else out)
    return _show_result(message, facts, "on the machine with the run", next_command, output_format)


def _signing_time_ms(home: Home, at: str | None) -> int:
    from drengine.model.times import typed_ms, typed_time  # noqa: PLC0415 - on this path only

    if at is None:
        return home.clock().now_ms()
    try:
        return typed_ms(typed_time(at))
    except ValueError as error:
        raise InputError(f"--at {at[:40]!r}: {error}") from None


@approval.command("import")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@output.output_option
def import_command(*, file: Path, output_format: str) -> int:
    """Submit a signed decision FILE to its run.

    A decision that will not be accepted is submitted, too, because the journal records every
    attempt. The exit code is then 8.
    """
    envelope, signed = read_signed(file)
    home = Home.from_environment()
    with home.open() as store:
        imported = submit_signed(home, store, envelope, signed, Terminal(home))
        next_command = _next_command(home, store, imported.run)
    refusal = imported.why
    if output_format == "text" and refusal:
        output.talk(f"⚠ it will not be accepted: {refusal}")
        output.say("· submitted anyway: the journal records every attempt")
        output.say(f"Next: {next_command}")
    elif output_format == "text" and imported.is_repeated:
        output.talk(f"⚠ this {signed.decision} was already submitted: it changes nothing")
        output.say(f"Next: {next_command}")
    else:
        facts = {
            "run": imported.run,
            "step": signed.asked.step,
            "decision": signed.decision,
            "by": signed.by,
            "counts": not refusal,
            "repeated": imported.is_repeated,
            "why": refusal or None,
        }
        message = (
            f"{signed.decision} of {imported.run} {signed.asked.step} by {signed.by} submitted"
        )
        _show_result(message, facts, "", next_command, output_format)
    return NOT_ACCEPTED if refusal else 0


def _next_command(home: Home, store: JournalStore, run: RunId) -> str:
    return after_signal(read_run(store, run, home.clock()))


@approval.command("withdraw", short_help="Withdraw your approval before it is used.")
@run_argument
@click.argument("step")
@click.option("--reason", required=True, help="Why, for the journal and the report.")
@click.option("--as", "name", help="Who withdraws; by default the current user.")
@signer_options
@output.output_option
def withdraw_command(
    *, run: str, step: str, reason: str, name: str | None, output_format: str, **keys: Any
) -> int:
    """Withdraw your approval of gate STEP in RUN, if it has not been used yet."""
    home = Home.from_environment()
    check_keys(**keys)
    with home.open() as store:
        run_id, step = find_step(store, run, step)
        question = read_question(home, store, run_id, step)
        if question.state.first_record.get("approvers"):
            name, keys = with_own_key(home, name, keys)
        person = Person(name or home.user)
        sent = withdraw(home, store, question, person, reason, lambda: signer_of(**keys))
        next_command = _next_command(home, store, run_id)
    facts = {"run": run_id, "step": step, "decision": "withdraw", "by": person.name}
    message = f"withdrawal of {run_id} {step} sent as {sent.signal.actor}"
    return _show_result(message, facts, "", next_command, output_format)
