"""Record the times of an incident after its recovery was planned: `drengine incident-time`."""

from __future__ import annotations

import click

from drengine.app.decisions.incident_time import describe_times, record_incident_times
from drengine.app.decisions.submit import Person
from drengine.app.home import Home
from drengine.cli import output
from drengine.cli.decisions.approve import reason_option
from drengine.cli.decisions.sent import after_note, show_sent
from drengine.cli.runs.arguments import run_argument, run_to_act_on
from drengine.cli.terminal import Terminal
from drengine.model.ids import root_of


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
    change each time until the run is sealed; the last value is used.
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
        person = Person(name or home.user)
        sent, times = record_incident_times(
            home, store, run_id, typed_times, person, reason, Terminal(home)
        )
    next_command = after_note(sent.view)
    how = f"({describe_times(times)})"
    return show_sent(sent, next_command, output_format, kind="incident-time", how=how, facts=times)
