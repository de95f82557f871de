"""Record what people report about a run: `drengine note` and `incident-time`."""

from pathlib import Path
from typing import Final

import click

from drengine.actions.deliveries import MAX_FILE_BYTES
from drengine.cli import output
from drengine.cli.decisions.sent import command_after_note, show_sent
from drengine.cli.options import reason_option
from drengine.cli.runs.arguments import run_argument, run_to_act_on
from drengine.cli.terminal import Terminal
from drengine.common.files import read_file
from drengine.common.ids import root_of
from drengine.common.shell import command
from drengine.engine.state.notes import SEALED
from drengine.host.home import Home
from drengine.runs.decisions.note import (
    add_late_note,
    add_note,
    describe_times,
    join_events,
    record_incident_times,
    state_start,
)
from drengine.runs.decisions.submit import ActingPerson, SubmitResult
from drengine.runs.status.view import read_run

_IS_SEALED: Final = "The run is sealed."
_ONLY_IN_RECORD: Final = (
    "This is only in the record. With a kit, an operator's next 'drengine report' here shares it."
    " No existing package or sign-off has it: write a new package, and have that signed off."
)


@click.command("note")
@run_argument
@click.argument("text")
@click.option(
    "--attach",
    "file",
    metavar="FILE",
    type=click.Path(path_type=Path, dir_okay=False),
    help="A file that belongs to it, such as a screenshot; at most 16 MiB.",
)
@click.option(
    "--event",
    metavar="ID",
    help="Join the event of RUN with this one, which began apart; TEXT says why.",
)
@click.option("--as", "name", help="Who notes this; by default the current user.")
@output.output_option
def note_command(
    *,
    run: str,
    text: str,
    file: Path | None,
    event: str | None,
    name: str | None,
    output_format: str,
) -> int:
    """Record TEXT, what people saw or did during RUN, for its timeline and evidence.

    For example: drengine note @latest "Payments are back, says the service desk"

    TEXT has at most 2,000 characters; put it in quotation marks. A note changes nothing in the
    run, and no one waits for it. You cannot change or remove notes. Once the run is sealed, they
    go into its record, without a file. Write no secrets: everyone who gets the evidence reads the
    notes and the attached files.
    """
    if event is not None and file is not None:
        raise click.UsageError("--event takes no --attach.")
    attached = None
    if file is not None:
        content = read_file(file, "the attached file", max_bytes=MAX_FILE_BYTES, allow_pipe=True)
        attached = (file.name, content)
    home = Home.from_environment()
    with home.open() as store:
        run_id = root_of(run_to_act_on(store, run))
        person = ActingPerson(name or home.user)
        if event is not None or (attached is None and SEALED in store.documents(run_id)):
            if event is None:
                note, effect = add_late_note(home, run_id, person, text), _IS_SEALED
            else:
                other = root_of(run_to_act_on(store, event))
                note, event_id = join_events(home, store, (run_id, other), person, text)
                effect = f"Both are shown as the event {event_id} now."
            return show_sent(
                SubmitResult(note, read_run(store, run_id)),
                command(t"drengine report {run_id}"),
                output_format,
                notes=[f"{effect} {_ONLY_IN_RECORD}"],
                facts={"text": note.body["text"], "sha256": None},
            )
        sent = add_note(home, store, run_id, person, text, attached, Terminal(home))
    body = sent.signal.body
    notes = [f"Attached: {file}, SHA-256 {body['sha256']}"] if file is not None else []
    facts = {"text": body["text"], "sha256": body.get("sha256")}
    return show_sent(sent, command_after_note(sent.view), output_format, notes=notes, facts=facts)


@click.command("incident-time")
@run_argument
@click.argument("time", required=False)
@click.option("--detected", metavar="TIME", help="When it was detected.")
@click.option(
    "--declared",
    metavar="TIME",
    help="When it was declared; by default when the first gate was approved.",
)
@click.option("--normal-again", metavar="TIME", help="When normal operation was restored.")
@click.option("--as", "name", help="Who reports this; by default the current user.")
@reason_option
@output.output_option
def incident_time_command(
    *,
    run: str,
    time: str | None,
    detected: str | None,
    declared: str | None,
    normal_again: str | None,
    name: str | None,
    reason: str,
    output_format: str,
) -> int:
    """Record when the incident of RUN began, if the plan does not say it.

    The recovery time starts at TIME, such as 2026-11-22T03:00Z; the report shows who recorded
    it, and when. The options record other times of the incident, with or without TIME. You can
    change each time until the run is sealed; the last value is used. After that, you can still
    state a start that is unknown. The record keeps its sealed figures, and shows beside them what
    follows from your statement.
    """
    by_field = {
        "incident_at": time,
        "detected_at": detected,
        "declared_at": declared,
        "normal_at": normal_again,
    }
    typed_times = {field: text for field, text in by_field.items() if text}
    if not typed_times:
        raise click.UsageError("Name a TIME, or one of --detected, --declared, --normal-again.")
    home = Home.from_environment()
    with home.open() as store:
        run_id = root_of(run_to_act_on(store, run))
        person = ActingPerson(name or home.user)
        if time and len(typed_times) == 1 and SEALED in store.documents(run_id):
            sent, times = state_start(home, store, run_id, time, person, reason)
            next_command = command(t"drengine report {run_id}")
            notes = [f"{_IS_SEALED} {_ONLY_IN_RECORD}"]
        else:
            sent, times = record_incident_times(
                home, store, run_id, typed_times, person, reason, Terminal(home)
            )
            next_command, notes = command_after_note(sent.view), []
    how = f"({describe_times(times)})"
    return show_sent(
        sent, next_command, output_format, kind="incident-time", how=how, notes=notes, facts=times
    )
