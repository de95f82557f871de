"""Define the commands `run` and `resume`. Both call `drengine.app.runs.drive.drive`.

They do so through `foreground`, which loads Azure's libraries; `--help` doesn't need those.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from drengine.app.runs.options import Start
from drengine.cli.kit.options import kit_options, passphrase_option
from drengine.cli.options import auth_option, options
from drengine.cli.output import output_option, verbose_option
from drengine.cli.runs.arguments import run_or_latest

_wait_option = click.option(
    "--wait",
    is_flag=True,
    help="Keep running while the run waits for a person, instead of stopping with exit code 5.",
)


copying_options = options(
    click.option(
        "--copy-to",
        type=click.Path(path_type=Path, file_okay=False),
        envvar="DRENGINE_COPY_TO",
        help="A folder on another host, created if needed: the journals are copied there before"
        " each request. An incident needs this or a kit; a resume uses the same folder again.",
    ),
    click.option("--no-copy", is_flag=True, help="Run without a copy in a folder or in the kit."),
    click.option(
        "--tsa",
        metavar="URL",
        envvar="DRENGINE_TSA",
        help="A time-stamp authority: it stamps the heads of all journals at gates and before"
        " requests that cannot be undone. The run never waits for it.",
    ),
)
notify_option = click.option(
    "--notify",
    type=click.Path(path_type=Path, dir_okay=False),
    help="A file with webhooks, mail addresses and chat services: they get a message when a"
    " person is needed, after a failure and at the end. A resume uses the same ones again. See"
    " 'drengine explain notifications'.",
)
_driving_options = options(
    kit_options,
    passphrase_option,
    copying_options,
    notify_option,
    auth_option,
    verbose_option,
    output_option,
)
starting_options = options(
    click.option(
        "--initiator", help="Who starts the run, for the journal; by default the current user."
    ),
    click.option(
        "--approvers",
        type=click.Path(path_type=Path, file_okay=False),
        help="A trust folder: the run then accepts only signed decisions of the people in it.",
    ),
    click.option(
        "--standing",
        type=click.Path(path_type=Path, dir_okay=False),
        help="A standing approval ('drengine approval standing'): it answers the gate that it is"
        " for.",
    ),
)


@click.command("run")
@click.argument("plan", type=click.Path(path_type=Path))
@_wait_option
@starting_options
@_driving_options
def run_command(
    *,
    plan: Path,
    initiator: str | None,
    approvers: Path | None,
    standing: Path | None,
    **driving: Any,
) -> int:
    """Start the run of PLAN, or continue it.

    Before it sends anything, it checks the plan's digest and input files, compares the account
    with the plan, and reserves the targets. Every record is saved before the next action.
    Ctrl-C stops the run cleanly and shows how to continue. A closed terminal or pipe does not
    stop it: 'drengine watch' shows it in another terminal.

    With a drengine.yaml or --kit, the approvers and notifications come from the kit, and the
    journals are copied there, signed with your key. More: drengine explain kit-runs

    Exit codes: 0 recovered, 10 finished but late or not recovered (the last lines say which), 4 a
    step failed, 5 waiting for a person, 8 refused and nothing sent, 12 an outcome is unknown.
    """
    from drengine.cli.runs.foreground import start_plan  # noqa: PLC0415 - loads Azure's libraries

    return start_plan(plan, Start(initiator, approvers, standing), **driving)


@click.command("resume")
@run_or_latest
@_wait_option
@_driving_options
def resume_command(*, run: str, **driving: Any) -> int:
    """Continue RUN after a stop; @latest, the default, is the newest run.

    Failed and refused steps start again. Operations that are still running in Azure are found
    with the journal. If the answer to a request was lost, drengine checks its effect and does
    not repeat it; if that is not possible, a person answers with 'drengine resolve'. A closed
    terminal or pipe does not stop the run: 'drengine watch' shows it in another terminal.
    Without --auth it signs in as at the start of the run. It finds the run's kit from any folder.
    """
    from drengine.cli.runs.foreground import resume_run  # noqa: PLC0415 - loads Azure's libraries

    if click.get_current_context().get_parameter_source("auth") is ParameterSource.DEFAULT:
        driving["auth"] = None  # as the run was started
    return resume_run(run, **driving)
