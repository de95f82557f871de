"""Turn the arguments of `plan` and `recover` into a plan file, and show the plan."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from drengine.app.home import Home
from drengine.app.library import find_document, shipped
from drengine.app.plans.incident import typed_incident, with_utc_date
from drengine.app.plans.inputs_file import read_inputs
from drengine.app.plans.make_plan import PlanRequest, lacks_incident_time, load_runbook, make_plan
from drengine.app.reporter import Reporter
from drengine.app.sign_in import USUAL_AUTH, SignIn
from drengine.cli import output
from drengine.cli.options import named_values
from drengine.cli.runs.arguments import run_to_act_on
from drengine.cli.runs.show_plan import plan_json, show_plan
from drengine.cli.terminal import Terminal
from drengine.errors import InputError
from drengine.files import replace_file
from drengine.model.canonical import Json, JsonObject, canonical
from drengine.model.plan import Plan
from drengine.model.runbook import Runbook, RunClass
from drengine.model.times import utc_seconds
from drengine.runbook.inputs import with_own_names


def write_plan(
    home: Home,
    request: PlanRequest,
    sign_in: SignIn,
    out: Path,
    output_format: str,
    proposal: JsonObject | None = None,
) -> None:
    """Create the plan, write it to `out`, and show it.

    Parameters:
        proposal: what `recover` found, for the JSON output.
    """
    planned = make_plan(home, replace(request, find_run=run_to_act_on), sign_in, Terminal(home))
    save_plan(planned.plan, out)
    auth, now_ms = sign_in.kind or USUAL_AUTH, home.clock().now_ms()
    if output_format == "json":
        facts = plan_json(planned, out, auth, now_ms)
        if proposal:
            facts["proposal"] = proposal
        output.emit("drengine/plan-made/v1", facts)
    else:
        show_plan(planned, out, auth, now_ms)


def save_plan(plan: Plan, out: Path) -> None:
    """Write a plan to a file."""
    replace_file(out, canonical(plan.to_json()) + b"\n", "the plan")


def typed_request(
    home: Home,
    name: str,
    run_class: RunClass,
    file: Path | None,
    pairs: Sequence[str],
    *,
    asks: bool,
) -> PlanRequest:
    """Return the request for a runbook, with the inputs of the command line.

    Parameters:
        asks: ask at a terminal for the time of the incident, if it is missing.
    """
    document = find_document(name)  # read only once: it may be a pipe
    runbook, _ = load_runbook(document)
    inputs = given_inputs(file, pairs, runbook)
    asks = asks and run_class is not RunClass.TABLETOP
    if asks and lacks_incident_time(runbook, inputs):
        incident_at = ask_incident(home.clock().now_ms())
        if incident_at:
            inputs = with_own_names(runbook, inputs) | {runbook.name_of("incident_at"): incident_at}
    source = name if name in shipped() else document  # a kit may have its own for that name
    return PlanRequest(source, run_class, inputs, find_run=run_to_act_on)


def given_inputs(
    file: Path | None,
    pairs: Sequence[str],
    runbook: Runbook | None = None,
    *,
    warn: Reporter | None = None,
) -> dict[str, Json]:
    """Return the inputs of a file and of `--input NAME=VALUE`, which override it.

    Raises:
        InputError: the file or an argument is malformed.
    """
    return read_inputs(file, named_values("--input", pairs), runbook, warn=warn)


def ask_incident(now_ms: int) -> str:
    """Ask at a terminal when the incident began; empty without a terminal, or if unknown."""
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        return ""
    now = utc_seconds(now_ms)
    while True:
        typed: str = click.prompt(
            f"When did the incident begin, in UTC? Such as {now[11:16]} or {now}; Enter if unknown",
            default="",
            show_default=False,
            err=True,
        )
        if not typed.strip():
            return ""
        try:
            return typed_incident(with_utc_date(typed, now_ms), now_ms)
        except InputError as error:
            output.talk(f"✗ {error.message}")
