"""Define `--framework`, which `coverage` and the report of a period share."""

import click

framework_option = click.option(
    "--framework",
    "frameworks",
    multiple=True,
    metavar="NAME",
    help="Show this framework's controls, such as soc2, dora, iso27001 or all. Repeatable.",
)
