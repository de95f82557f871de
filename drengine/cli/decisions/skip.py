"""Act in place of the engine: `drengine skip`, `mark-done`, `rollback`, `take-over`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import click

from drengine.app.decisions.control import roll_back, take_over
from drengine.app.decisions.override import SkipImpact, mark_done, read_evidence, skip
from drengine.app.decisions.submit import Person
from drengine.app.home import Home
from drengine.app.status.next_commands import after_signal, resume_command
from drengine.cli import output
from drengine.cli.decisions.sent import show_sent
from drengine.cli.runs.arguments import find_step, run_argument, run_to_act_on
from drengine.cli.terminal import Terminal

_reporter_option = click.option(
    "--as", "name", help="Who reports this; by default the current user."
)


@click.command("skip")
@run_argument
@click.argument("step")
@click.option(
    "--reason", required=True, help="Why, for the report; it is listed there as a deviation."
)
@_reporter_option
@output.output_option
def skip_command(*, run: str, step: str, reason: str, name: str | None, output_format: str) -> int:
    """Skip STEP of RUN. It must not have started, or must have failed or been refused.

    Steps that depend on it continue as if it were done. Gates and deliveries cannot be skipped,
    nor a step whose request may have taken effect.
    """
    home = Home.from_environment()
    with home.open() as store:
        run_id, step = find_step(store, run, step)
        sent, impact = skip(home, store, run_id, step, Person(name or home.user), reason)
    next_command = after_signal(sent.view)
    if impact is None:
        return show_sent(sent, next_command, output_format)
    facts = {
        "behind": [dependent.id for dependent in impact.dependents],
        "read_by": [reader.id for reader in impact.readers],
    }
    return show_sent(sent, next_command, output_format, notes=[*_impact_lines(impact)], facts=facts)


def _impact_lines(impact: SkipImpact) -> Iterator[str]:
    if impact.took_effect:
        yield f"It took effect, but the result will not be checked: {impact.title}"
    else:
        yield f"This run will not do: {impact.title}"
    if impact.dependents:
        listed = ", ".join(
            f"{step.id} ({step.title})" if step.title else step.id for step in impact.dependents
        )
        yield f"These steps continue as if it were done: {listed}"
    if impact.readers:
        listed = ", ".join(step.id for step in impact.readers)
        yield f"⚠ These steps need its outputs and will fail: {listed}"


@click.command("mark-done")
@run_argument
@click.argument("step")
@click.option(
    "--evidence",
    type=click.Path(path_type=Path),
    required=True,
    help="A file that shows it, such as a transcript or a screenshot; it is stored with the"
    " journal.",
)
@click.option("--reason", default="", help="Why it was done manually.")
@_reporter_option
@output.output_option
def mark_done_command(
    *, run: str, step: str, evidence: Path, reason: str, name: str | None, output_format: str
) -> int:
    """Report that STEP of RUN was done manually.

    drengine checks the result in Azure, as it does for its own steps. If it cannot check it,
    the step fails. Then a second person gives the same command with the same evidence, and the
    step is accepted as attested by two people.

    For a script that drengine has written (see 'drengine request'), the evidence is its output.
    Output that does not show that the step is done is refused, and not stored.
    """
    file = read_evidence(evidence)
    home = Home.from_environment()
    with home.open() as store:
        run_id, step = find_step(store, run, step)
        sent = mark_done(home, store, run_id, step, file, Person(name or home.user), reason)
    return show_sent(sent, after_signal(sent.view), output_format, kind="mark-done")


@click.command("rollback")
@run_argument
@click.option("--reason", required=True, help="Why, for the report.")
@_reporter_option
@output.output_option
def rollback_command(*, run: str, reason: str, name: str | None, output_format: str) -> int:
    """Undo what RUN has done, as far as possible, and end it.

    Steps that may have taken effect are undone, the last one first, and each result is checked.
    The HSM that the run created is soft-deleted, unless an instance uses one of its keys. Only
    the copy of a rehearsal is purged, too. The output lists what stays, and why.
    """
    home = Home.from_environment()
    with home.open() as store:
        run_id = run_to_act_on(store, run)
        sent, to_undo = roll_back(home, store, run_id, Person(name or home.user), reason)
    notes = tuple(f"Will be undone, if possible: {change}" for change in to_undo)
    facts = {"to_undo": [change.to_json() for change in to_undo]}
    next_command = after_signal(sent.view)
    return show_sent(sent, next_command, output_format, notes=notes, facts=facts)


@click.command("take-over")
@run_argument
@click.option("--reason", required=True, help="Why, for the report.")
@output.output_option
def take_over_command(*, run: str, reason: str, output_format: str) -> int:
    """End the process that has locked RUN, so that you can resume the run here.

    A request of the old process may still take effect, so 'resume' checks Azure before it sends
    anything. If it cannot find out, the outcome is unknown and a person decides. A run that was
    handed over to another host but never imported there can be taken back with this command.
    """
    home = Home.from_environment()
    with home.open() as store:
        run_id = run_to_act_on(store, run)
        takeover = take_over(home, store, run_id, Person(home.user), reason, Terminal(home))
    ended_process = takeover.ended
    next_command = resume_command(takeover.view).text
    facts = {
        "run": run_id,
        "ended": ended_process,
        "taken_back_from": takeover.taken_back_from or None,
        "next": next_command,
    }
    summary = "ended " + ended_process if ended_process else "no process had locked it"
    lines = [f"✓ {run_id}: {summary}"]
    if takeover.taken_back_from:
        lines.append(f"  Taken back from {takeover.taken_back_from}")
    lines.append(f"Next: {next_command}")
    return output.result(output_format, "drengine/take-over/v1", facts, *lines)
