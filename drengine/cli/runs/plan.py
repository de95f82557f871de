"""Define the `plan` command; `app/plans/make_plan` does the work."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from drengine.app.estate_tenant import follow_hsm
from drengine.app.home import Home
from drengine.app.kit.options import KitOptions
from drengine.app.sign_in import SignIn
from drengine.cli.kit.options import kit_options
from drengine.cli.options import auth_option, options
from drengine.cli.output import output_option
from drengine.cli.terminal import Terminal
from drengine.model.runbook import RunClass

if TYPE_CHECKING:
    from drengine.azure.auth import AuthKind

CLASSES: Final = click.Choice([str(run_class) for run_class in RunClass])
CLASS_HELP: Final = "What the run is for; every screen and page shows it."
inputs_option = click.option(
    "--inputs",
    "inputs_file",
    type=click.Path(path_type=Path),
    help="A YAML or JSON file of inputs; its paths are relative to it. --input overrides it.",
)
planning_options = options(
    click.option(
        "--out",
        type=click.Path(path_type=Path),
        default=Path("plan.json"),
        show_default=True,
        help="Where to write the plan.",
    ),
    kit_options,
    click.option("--no-kit", is_flag=True, help="Plan without drengine.yaml and the kit."),
    click.option(
        "--shipped-runbook",
        is_flag=True,
        help="Use the runbook that comes with drengine, even if the kit has your own.",
    ),
    auth_option,
    output_option,
)


@click.command("plan")
@click.argument("runbook")
@click.option(
    "--class",
    "run_class",
    type=CLASSES,
    required=True,
    help=f"{CLASS_HELP} Only a daily check or a standby refresh can be routine.",
)
@click.option(
    "--input",
    "inputs",
    multiple=True,
    metavar="NAME=VALUE",
    help="One input of the runbook; secrets only as references (env:NAME, file:PATH).",
)
@inputs_option
@click.option("--reference", default="", help="The number of a ticket or incident, for the report.")
@click.option(
    "--purpose", default="", help="The purpose of the run in your own words, for the report."
)
@click.option(
    "--objectives-by", default="", help="Who set the objectives (RTO and RPO), for the report."
)
@planning_options
def plan_command(
    *,
    runbook: str,
    run_class: str,
    inputs: tuple[str, ...],
    inputs_file: Path | None,
    out: Path,
    kit: KitOptions,
    no_kit: bool,
    shipped_runbook: bool,
    auth: AuthKind,
    output_format: str,
    **about: str,
) -> int:
    """Make a plan from RUNBOOK: read the state in Azure and save all inputs; nothing is changed.

    RUNBOOK is a file, or the name of a shipped runbook (mhsm-full-recovery). The plan contains
    the runbook's text, the inputs, what was found in Azure, and its own digest. It starts
    exactly one run. If an input file changes after that, 'drengine run' refuses the plan.

    With a drengine.yaml or --kit, the kit supplies the inputs that you don't give (the HSM, its
    backups, inventory and security domain), the objectives, and your own signed runbook.

    drengine uses the newest API versions that it was tested with and that the cloud offers.
    DRENGINE_KEYVAULT_API_VERSION, DRENGINE_SQL_API_VERSION and DRENGINE_HSM_API_VERSION select
    other versions, for every command.

    \b
      drengine plan mhsm-full-recovery --class incident --inputs inputs.yaml --out plan.json
      drengine plan mhsm-full-recovery --class drill --input target_hsm=contoso-dr2 ...
    """
    from drengine.app.plans.from_kit import kit_for_planning, with_kit  # noqa: PLC0415
    from drengine.cli.runs.write_plan import typed_request, write_plan  # noqa: PLC0415 - loads Azure's libraries

    home = Home.from_environment()
    asks = output_format != "json"
    sign_in = SignIn(auth)
    kit = replace(kit, uses_joined=False)  # a script that plans without a kit keeps doing so
    with kit_for_planning(home, None if no_kit else kit, sign_in, Terminal(home)) as opened:
        request = typed_request(home, runbook, RunClass(run_class), inputs_file, inputs, asks=asks)
        if opened:
            request = with_kit(opened, request, use_shipped=shipped_runbook)
        estate_hsm = opened.config.hsm if opened and request.kit else ""
    source_hsm = str(request.inputs.get("source_hsm") or "")
    sign_in = follow_hsm(sign_in, source_hsm, Terminal(home), estate_hsm)
    write_plan(home, replace(request, about=about), sign_in, out, output_format)
    return 0
