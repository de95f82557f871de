"""Recover an HSM in the local Azure: `drengine drill`."""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from drengine.cli import output
from drengine.cli.asking import ask_yes, can_ask
from drengine.cli.kit.options import config_option
from drengine.cli.lab.settings import parse_settings
from drengine.cli.options import (
    about_options,
    named_values,
    option_ms,
    record_answers_option,
    test_every_option,
)
from drengine.cli.serve import require_web_packages
from drengine.common.clock import Clock
from drengine.common.errors import StepFailed, VerificationError
from drengine.common.system import discard_input
from drengine.common.text import one_line
from drengine.drills.situations import FULL_RECOVERY, SITUATIONS, list_drills
from drengine.engine.state.records import Record
from drengine.engine.state.run import RunState
from drengine.host.home import Home
from drengine.runbook.types.people_times import ASSUMPTION
from drengine.runs.status.view import RunView
lazy from drengine.cli.crash import crashes_in
lazy from drengine.cli.lab.drill_all import format_result, show_start
lazy from drengine.cli.lab.drill_screen import DrillScreen
lazy from drengine.cli.terminal import Terminal
lazy from drengine.drills import drill
lazy from drengine.drills.choose import DrillOptions, choose_request
lazy from drengine.drills.keep_result import WAS_INTERRUPTED, keep_result
lazy from drengine.drills.losses.files import to_json, write_files
lazy from drengine.drills.losses.play_all import AllRequest, AllResult, choose_all, play_all
lazy from drengine.drills.processes import Terminated, raise_on_termination
lazy from drengine.drills.refusal import PlanRefused
lazy from drengine.drills.request import JUNIT, PACKAGE, DrillDisplay
lazy from drengine.drills.result import DrillResult
lazy from drengine.evidence.facts.types import ObjectiveFacts

_HELP: Final = f"""Try a runbook in a local Azure, and prove what it did.

NAME is one of:

\b
{list_drills()}

Needs no account, no network and no root. HTTPS, keys, quorum and journal are real; time
and people are simulated. The exit code is that of the recovery.

The lab's clock stops while programs work, and skips the waits for Azure and for people. So a busy
machine doesn't lengthen the recovery. {ASSUMPTION}

The rebuild starts when the probe would report the loss. In the sample, creating the HSM takes 7
minutes. With --set create_hsm=900 it misses Azure's auto-heal window, and reseeds the secondary
databases.

After a recovery, the drill runs mhsm-protect-again, which makes the estate as safe as before.

Beside a drengine.yaml, the drill plays your own estate from its newest inventory, with your
objectives, team and runbooks, and with the durations of the daily check's forecast. NAME can also
be your own runbook file. Its commands really run on this machine, so the drill lists them and asks
first.

With --all it plays a deletion, a purge, the loss of the HSM's region and a removed role, through
any geo-restore. It prints one table, and exits with 10 if a loss ends badly.

With --serve you can follow the recovery in a browser. It then runs slowly enough to watch, and
each approval waits for your decision there, until you leave the rest to simulated people.

With --realtime every service takes as long as it was recorded in Azure, in total half an
hour or more. Only the wait until the databases lose access to their keys is skipped.
"""

_INTERRUPTED: Final = "Interrupted; everything that the drill started was ended, too."
_OPTIONS_OF_ONE_DRILL: Final = frozendict({
    "name": "NAME",
    "serve": "--serve",
    "keep": "--keep",
    "crash": "--crash",
    "recover_only": "--recover-only",
    "speed": "--speed",
    "realtime": "--realtime",
    "verbose": "--verbose",
})


@click.command("drill", help=_HELP)
@click.argument(
    "name",
    default=FULL_RECOVERY,
    required=False,
    shell_complete=lambda _ctx, _param, typed: [
        name for name in SITUATIONS if name.startswith(typed)
    ],
)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    help="The folder for the report, the sealed bundles and their trust folder, which must not"
    " exist; by default drengine-drill-<time>.",
)
@click.option(
    "--all",
    "plays_all",
    is_flag=True,
    help="Play every loss of the estate, each with the option that recover would recommend.",
)
@click.option("--serve", is_flag=True, help="Show the recovery as a page in a browser.")
@click.option("--keep", is_flag=True, help="Keep the lab running, and show where it is.")
@click.option(
    "--crash",
    is_flag=True,
    help="Kill the engine during the restore, and resume the run in a new process.",
)
@click.option("--recover-only", is_flag=True, help="Stop after the recovery.")
@click.option(
    "--speed",
    type=click.FloatRange(min=1),
    help="Don't skip the waits, but let them pass this many times as fast as real time. The"
    " simulated times stay the same.",
)
@click.option(
    "--realtime",
    is_flag=True,
    help="Run at normal speed: the recovery takes as long as a real one.",
)
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="NAME=VALUE",
    help="A setting of the lab. strict=true applies the strictest reading of Microsoft's"
    " documentation.",
)
@click.option(
    "--estate",
    default="",
    metavar="NAME|FILE",
    type=click.Path(dir_okay=False),
    help="What to play: an estate file, an inventory, sample or landing-zone. Beside a"
    " drengine.yaml, the default is the newest inventory of its kit.",
)
@click.option(
    "--input", "inputs", multiple=True, metavar="NAME=VALUE", help="An input of your runbook."
)
@click.option("--run-commands", is_flag=True, help="Run your runbook's commands without asking.")
@click.option("--shipped-runbook", is_flag=True, help="Ignore the runbooks in drengine.yaml.")
@click.option(
    "--working-copy",
    is_flag=True,
    help="Use the local files of the runbooks in drengine.yaml, and not their signed copies.",
)
@config_option
@about_options
@test_every_option
@record_answers_option
@click.option(
    "--tsa",
    metavar="URL",
    envvar="DRENGINE_TSA",
    help="A time-stamp authority, for time stamps during the run; by default there is none.",
)
@click.option("--verbose", is_flag=True, help="Show every step and every manual task.")
@output.output_option
def drill_command(
    *,
    name: str,
    out: Path | None,
    plays_all: bool,
    serve: bool,
    keep: bool,
    crash: bool,
    recover_only: bool,
    speed: float | None,
    realtime: bool,
    settings: tuple[str, ...],
    estate: str,
    inputs: tuple[str, ...],
    run_commands: bool,
    shipped_runbook: bool,
    working_copy: bool,
    config: Path | None,
    about: dict[str, str],
    test_every: str | None,
    tsa: str | None,
    verbose: bool,
    output_format: str,
) -> int:
    """Hold one drill and print how it ended."""
    if realtime and speed is not None:
        raise click.UsageError("Give either --realtime or --speed, not both.")
    if plays_all:
        _refuse_options_of_one_drill()
    if serve:
        require_web_packages()
    options = DrillOptions(
        name,
        out,
        estate,
        config,
        parse_settings(settings) or {},
        named_values("--input", inputs),
        shipped_runbook=shipped_runbook,
        working_copy=working_copy,
        is_attended=can_ask(output_format),
        recover_only=recover_only,
        crashes=crash,
        keep=keep,
        serve=serve,
        speed=1.0 if realtime else speed,
        tsa=tsa,
        about=about,
        test_every_ms=option_ms("--test-every", test_every) if test_every else None,
    )
    agrees = partial(_ask_for_consent, output_format=output_format, run_commands=run_commands)
    reporter = Terminal(Home.from_environment())
    if plays_all:
        return _play_all(
            choose_all(options, agrees=agrees, reporter=reporter), output_format, reporter
        )
    request = choose_request(options, agrees=agrees, reporter=reporter)
    quiet = output_format == "json"
    screen = DrillScreen(
        verbose=verbose,
        rebuilt=request.lab_estate if request.runbook == FULL_RECOVERY else None,
        creates_quickly=request.creates_quickly,
        typed_estate=request.typed_estate,
    )
    if quiet:
        watching = DrillDisplay(
            say=lambda _: None, detail=lambda _: None, follow=follow_silently, pause=_wait_for_enter
        )
    else:
        watching = DrillDisplay(
            say=screen.say, detail=screen.detail, follow=screen.follow, pause=_wait_for_enter
        )
    try:
        with crashes_in(request.out), raise_on_termination():
            result = drill.run_drill(request, watching)
    except Terminated as interruption:
        keep_result(request, None, WAS_INTERRUPTED, reporter)
        output.say_to_stderr(_INTERRUPTED)
        return interruption.exit_code
    except (PlanRefused, StepFailed, VerificationError) as error:  # bad input is no result
        keep_result(request, None, error.message, reporter)
        raise
    code = result.final_code
    keep_result(request, result.row, f"exit code {code}" if code else "", reporter)
    if quiet:
        written = result.evidence.parent
        files = {"package": str(written / PACKAGE), "junit": str(written / JUNIT)}
        output.emit("drengine/drill/v1", _drill_json(result, code) | files)
    else:
        screen.print_result(result, code, name)
    return code


def _refuse_options_of_one_drill() -> None:
    context = click.get_current_context()
    for name, typed in _OPTIONS_OF_ONE_DRILL.items():
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"Give either --all or {typed}, not both.")


def _play_all(request: AllRequest, output_format: str, reporter: Terminal) -> int:
    """Play every loss, print the table, and return the exit code."""
    try:
        with raise_on_termination():
            result = play_all(request, show_start(request), reporter)
    except Terminated as interruption:
        output.say_to_stderr(_INTERRUPTED)
        return interruption.exit_code
    write_files(result)
    document = {**to_json(result), "estate": _estate_json(result)}
    output.print_result(output_format, "drengine/drill-all/v1", document, *format_result(result))
    return result.exit_code


def _ask_for_consent(commands: Sequence[str], *, output_format: str, run_commands: bool) -> bool:
    """List the commands of the company's runbooks, and return whether they may really run."""
    output.say_to_stderr("These commands aren't simulated. A drill runs them on this machine:")
    for line in commands:
        output.say_to_stderr(f"  {one_line(line)}")
    output.say_to_stderr(
        "They get the lab's proxy and AZURE_* variables, so az and curl reach only the lab.\n"
        "Other hosts answer 403. A program that ignores the proxy reaches your real systems."
    )
    return run_commands or (can_ask(output_format) and ask_yes("Run them?"))


def _wait_for_enter() -> None:
    discard_input()  # an Enter from during the run must not end the drill
    output.say_to_stderr(
        "The run has ended. Finish on the page; Enter here seals the evidence and ends the drill."
    )
    sys.stdin.readline()


def _drill_json(result: DrillResult, code: int) -> dict[str, Any]:
    """Return a drill's result as JSON, with that of its follow-up run if there was one."""
    run_seconds = None if result.run_seconds is None else round(result.run_seconds, 1)
    judgement = result.judgement
    key_count = judgement.key_count
    document: dict[str, Any] = {
        "run": result.run,
        "verdict": result.verdict,
        "judgement": judgement.to_json(),
        "consumers": key_count.to_json() if key_count else None,
        "recovered_after_ms": judgement.recovery_ms,
        "rto": _objective_json(judgement.rto) if judgement.rto else None,
        "rpo": _objective_json(judgement.rpo) if judgement.rpo else None,
        "outcome": list(result.outcome),
        "reasons": list(result.reasons),
        "evidence": str(result.evidence),
        "report": str(result.report) if result.report else None,
        "problems": list(result.problems),
        "lab": str(result.lab) if result.lab else None,
        "seconds": round(result.seconds, 1),
        "run_seconds": run_seconds,
        "keys_back": asdict(result.keys_back) if result.keys_back else None,
        "crash": asdict(result.crash) if result.crash else None,
        "exit_code": code,
        "shortfalls": [asdict(shortfall) for shortfall in result.shortfalls],
        "estate": _estate_json(result),
        "protection": None,
        "follow_up": None,
    }
    if follow_up := result.follow_up:
        document["protection"] = follow_up.protection
        document["follow_up"] = _drill_json(follow_up, follow_up.exit_code)
    return document


def _estate_json(result: DrillResult | AllResult) -> dict[str, Any] | None:
    """Return what a company's drill has played, assumed and left out; None for other drills."""
    terms = result.terms
    if terms is None:
        return None
    return {
        "played": terms.estate,
        "file": str(result.estate_file) if result.estate_file else None,
        "inventory_taken_at": terms.inventory_at or None,
        "names": [name._asdict() for name in terms.names],
        "left_out": list(terms.left_out),
        "not_tested": list(terms.not_tested),
        "assumptions": list(terms.assumptions),
    }


def _objective_json(objective: ObjectiveFacts) -> dict[str, Any]:
    return {
        "target_ms": objective.target_ms,
        "actual_ms": objective.actual_ms,
        "reached": str(objective.reached),
        "why": objective.why,
    }


@contextmanager
def follow_silently(view: RunView, clock: Clock) -> Iterator[Callable[[RunState, Record], None]]:
    """Yield a listener that ignores every record, for a drill that shows no progress."""
    del view, clock
    yield lambda _state, _record: None
