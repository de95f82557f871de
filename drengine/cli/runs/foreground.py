"""Drive a run in this process, for `run` and `resume`.

This adds to `app.runs.drive` what only a terminal has: `@latest`, signals, output and exit codes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from drengine.app.home import Home
from drengine.app.kit.options import KitOptions
from drengine.app.plans.routine import is_scheduled_plan
from drengine.app.runs.create import read_plan_file
from drengine.app.runs.drive import drive
from drengine.app.runs.options import Outputs, Start
from drengine.app.sign_in import SignIn
from drengine.app.status.view import read_run
from drengine.azure.ports import AuthKind
from drengine.cli.runs.arguments import run_to_act_on
from drengine.cli.runs.kit_access import kit_access
from drengine.cli.runs.latest import note_run
from drengine.cli.runs.show_result import exit_code, show_result
from drengine.cli.runs.signals import StopOnSignals
from drengine.cli.terminal import Terminal, typed_words
from drengine.errors import DrError
from drengine.model.ids import RunId
from drengine.model.plan import Plan


def start_plan(path: Path, start: Start, **options: Any) -> int:
    """Start or continue the run of a plan file; return the exit code."""
    home = home_for_driving()
    words = typed_words() or ["run", str(path)]
    try:
        plan = read_plan_file(path)
    except DrError:
        note_run(home.folder, "", words)
        raise
    with home.open() as store:  # creates the folder for the note
        note_run(store.home, plan.run_id, words, is_scheduled=is_scheduled_plan(plan))
    return _drive(home, plan, start, **options)


def resume_run(argument: str, **options: Any) -> int:
    """Continue the run that an argument names; return the exit code."""
    home = home_for_driving()
    with home.open() as store:
        run = run_to_act_on(store, argument)
        if "/" not in run and not read_run(store, run).root.status.is_over:
            note_run(store.home, run, ["resume", run])
    return _drive(home, run, None, **options)


def home_for_driving() -> Home:
    """Return the state directory, set up so that the commands of runbooks also work in a lab."""
    return replace(Home.from_environment(), lab_variables=lab_variables)


def lab_variables(lab: Path, own: Mapping[str, str]) -> Mapping[str, str]:
    """Return the environment for a runbook's command in a lab.

    The lab's variables override the command's `own`, except for PATH. Variables that could lead
    out of the lab are removed.
    """
    from drengine.lab.commands import env, to_unset  # noqa: PLC0415 - only in a lab

    overrides = dict(env(lab))
    if "PATH" in own:
        overrides["PATH"] = own["PATH"]
    unsafe = to_unset(own, overrides)
    return {name: text for name, text in {**own, **overrides}.items() if name not in unsafe}


def _drive(
    home: Home,
    run: Plan | RunId,
    start: Start | None,
    *,
    auth: AuthKind | None,
    kit: KitOptions,
    passphrase: str | None,
    wait: bool,
    verbose: bool,
    output_format: str,
    **outputs: Any,
) -> int:
    """Drive a run until it stops, print how it ended, and return the exit code."""
    stop = StopOnSignals()
    result = drive(
        home,
        run,
        SignIn(auth),
        Outputs(**outputs),
        start=start,
        kit=kit_access(home, kit, passphrase, output_format),
        wait=wait,
        stop=stop,
        reporter=Terminal(home, quiet=output_format == "json", stays=wait, verbose=verbose),
    )
    code = exit_code(result, stop.exit_code)
    with home.open(only_reads=True) as store:
        show_result(store, result, code, output_format)
    return code
