"""Track corrective actions until they are closed: `drengine actions`.

The actions that a runbook can use are something else; `drengine explain actions` lists those.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final

import click

from drengine.app.home import Home
from drengine.app.kit.options import KitOptions
from drengine.cli import output
from drengine.cli.kit.options import passphrase_option
from drengine.cli.runs.arguments import complete_run, run_argument, run_to_act_on
from drengine.model.ids import RunId
from drengine.shell import command
from drengine.text import one_line

_SCHEMA: Final = "drengine/corrective-actions/v1"


@click.group("actions")
def actions() -> None:
    """Track corrective actions across drills; every sealed bundle contains them.

    \b
      drengine actions add "Store the third key card elsewhere" --owner ada --due 2027-01-31
      drengine actions list
      drengine actions close CA-1 --note "moved to the second vault"
      drengine actions none RUN --by ada --note "read the report: nothing went wrong"
    """


@actions.command("list", short_help="List the corrective actions of this home.")
@click.option("--all", "everything", is_flag=True, help="Also list closed ones.")
@output.output_option
def list_command(*, everything: bool, output_format: str) -> int:
    """List the corrective actions of this home, and the manual tasks of its recoveries.

    What is overdue is marked. Tick a task off with `drengine actions close`.
    """
    from drengine.app.evidence.corrective_actions import list_actions  # noqa: PLC0415 - loads the evidence

    listed = list_actions(Home.from_environment(), include_closed=everything)
    if output_format == "json":
        return output.emit(_SCHEMA, {"actions": listed})
    tasks = [row for row in listed if "command" in row]
    for row in listed[: len(listed) - len(tasks)]:
        due = f", due {row['due']}" if row.get("due") else ""
        late = "  ⚠ overdue" if row["overdue"] else ""
        output.say(
            f"{row['id']:<6} {row['status']:<11} {row['title']}  ({row['owner']}{due}){late}"
        )
    for line in _task_lines(tasks):
        output.say(line)
    if not listed:
        closed = "" if everything else "; '--all' lists closed ones"
        output.say(f"There is no open corrective action in this home{closed}.")
    return 0


def _task_lines(tasks: Sequence[dict[str, Any]]) -> Iterator[str]:
    """Yield the manual tasks by run, each with its command on a line of its own."""
    for run in dict.fromkeys(row["run"] for row in tasks):
        yield output.styled(f"Manual tasks of run {run}", bold=True)
        for row in (row for row in tasks if row["run"] == run):
            what = f"{one_line(row['title'])}  ({one_line(row['owner'])})"
            yield f"{row['id']}  {row['status']:<11} {what}"
            if row["note"] and row["status"] != "open":
                yield f"    {one_line(row['note'])}"
            if row["command"] and row["status"] != "closed":
                yield f"    {one_line(row['command'])}"
    if left := [row["id"] for row in tasks if row["status"] != "closed"]:
        close = command("drengine actions close {} --note TEXT   # when you have done it", left[0])
        yield f"Next: {close}"


@actions.command("show")
@click.argument("name")
@output.output_option
def show_command(*, name: str, output_format: str) -> int:
    """Show action or manual task NAME with its history."""
    from drengine.app.evidence.corrective_actions import get_action  # noqa: PLC0415 - loads the evidence

    return _shown(get_action(Home.from_environment(), name), output_format)


@actions.command("add")
@click.argument("title")
@click.option("--owner", required=True, help="Who is responsible.")
@click.option("--due", default="", help="The due date: YYYY-MM-DD.")
@click.option(
    "--run", default="", shell_complete=complete_run, help="The run in which the problem was found."
)
@click.option("--lesson", default="", help="What was learned.")
@output.output_option
def add_command(
    *, title: str, owner: str, due: str, run: str, lesson: str, output_format: str
) -> int:
    """Open a corrective action: TITLE says what must be corrected."""
    from drengine.app.evidence.corrective_actions import NewAction, add_action  # noqa: PLC0415 - loads the evidence

    home = Home.from_environment()
    action = NewAction(title, owner, due, lesson)
    return _changed([add_action(home, action, _find(home, run) if run else None)], output_format)


def _find(home: Home, run: str) -> RunId:
    with home.open() as store:
        return run_to_act_on(store, run)


@actions.command("none", short_help="Record that a run needs no action.")
@run_argument
@click.option("--by", required=True, help="Who reviewed the run.")
@click.option("--note", required=True, help="What was reviewed.")
@output.output_option
def none_command(*, run: str, by: str, note: str, output_format: str) -> int:
    """Record that RUN was reviewed and needs no corrective action.

    Its evidence then also supports controls that ask for corrective actions. This is refused
    for a run with deviations: each needs an action, even if it only says "none is possible".
    """
    from drengine.app.evidence.corrective_actions import record_no_action  # noqa: PLC0415 - loads the evidence

    home = Home.from_environment()
    found = _find(home, run)
    row = record_no_action(home, found, by, note)
    if output_format == "json":
        output.emit("drengine/review/v1", row)
    else:
        output.say(f"✓ {found} needs no corrective action (reviewed by {by})")
    return 0


def _verb(verb: str, status: str, text: str) -> click.Command:
    @actions.command(verb, help=text)
    @click.argument("names", metavar="NAME...", nargs=-1, required=True)
    @click.option("--note", required=True, help="Why, for the action's history.")
    @output.output_option
    def change(
        *, names: tuple[str, ...], note: str, output_format: str, passphrase: str | None = None
    ) -> int:
        return _change(names, status, note, passphrase, output_format)

    return change


_verb("start", "in progress", "Record that work on actions or tasks has begun.")
passphrase_option(
    _verb(
        "close",
        "closed",
        "Close actions or manual tasks; bundles still contain them.\n\n"
        "If the run has a kit, an operator signs the closure of its tasks.",
    )
)
_verb("reopen", "open", "Open corrective actions or manual tasks again.")


def _change(
    names: Sequence[str], status: str, note: str, passphrase: str | None, output_format: str
) -> int:
    from drengine.app.evidence.corrective_actions import set_statuses  # noqa: PLC0415 - loads the evidence
    from drengine.app.evidence.sign_closure import sign_closure  # noqa: PLC0415 - loads the kit
    from drengine.cli.runs.kit_access import kit_access  # noqa: PLC0415 - as above
    from drengine.cli.terminal import Terminal  # noqa: PLC0415 - not for --help

    home = Home.from_environment()
    access = kit_access(home, KitOptions(), passphrase, output_format)
    sign = partial(sign_closure, home, access, Terminal(home))
    return _changed(set_statuses(home, names, status, note, sign), output_format)


def _changed(rows: list[dict[str, Any]], output_format: str) -> int:
    if output_format == "json":
        return output.emit(_SCHEMA, {"actions": rows})
    for row in rows:
        output.say(f"✓ {row['id']} is {row['status']}")
    return 0


def _shown(row: dict[str, Any], output_format: str) -> int:
    if output_format == "json":
        return output.emit(_SCHEMA, {"actions": [row]})
    for line in _lines(row):
        output.say(line)
    return 0


def _lines(row: dict[str, Any]) -> Iterator[str]:
    yield output.styled(row["id"], bold=True) + f"  {row['title']}"
    for name in ("status", "owner", "due", "run", "lesson", "command", "note"):
        if row.get(name):
            yield f"  {name:<8} {row[name]}"
    for change in row["history"]:
        yield f"  {change['at']}  {change['status']}  {change['note']}".rstrip()
