"""Define the RUN argument of commands, and find the run or step that it names."""

from __future__ import annotations

import click
from click.shell_completion import CompletionItem

from drengine.app.home import Home
from drengine.app.store import LATEST, find_run
from drengine.cli.runs.latest import latest_to_act_on
from drengine.journal.store import JournalStore
from drengine.model.ids import RunId


def run_to_act_on(store: JournalStore, text: str) -> RunId:
    """Return the run that a command changes; `@latest` is refused where it is ambiguous.

    Raises:
        InputError: no run matches, or several do.
    """
    if text.partition("/")[0] == LATEST:
        resumes = typed_command().endswith(" resume")
        text = latest_to_act_on(store, resumes=resumes).run + text.removeprefix(LATEST)
    return find_run(store, text)


def find_step(store: JournalStore, run: str, step: str) -> tuple[RunId, str]:
    """Return the run and the step that the arguments name.

    A step of a child run can be given as `STEP/…/STEP` below its root run, as `status` shows it.

    Raises:
        InputError: no run matches, or several do; or the step belongs to a child run.
    """
    from drengine.app.decisions.steps import locate_step  # noqa: PLC0415 - few commands name a step

    return locate_step(store, run_to_act_on(store, run), step, typed_command())


def typed_command() -> str:
    """Return the command that this process runs, without its arguments."""
    context = click.get_current_context(silent=True)
    return context.command_path if context else "drengine COMMAND"


def complete_run(
    ctx: click.Context, param: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Return the runs of the state directory that begin with `incomplete`, for the shell."""
    del ctx, param
    home = Home.from_environment()
    if not home.has_runs():
        return []
    with home.open(only_reads=True) as store:
        rows = store.roots(routine=False) + store.roots(routine=True, limit=5)
    names = [(LATEST, "the newest run"), *((row.run, f"{row.title}, {row.status}") for row in rows)]
    return [CompletionItem(name, help=text) for name, text in names if name.startswith(incomplete)]


run_argument = click.argument("run", metavar="RUN", shell_complete=complete_run)
run_or_latest = click.argument(
    "run", metavar="[RUN]", default=LATEST, required=False, shell_complete=complete_run
)
