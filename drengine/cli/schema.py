"""Print JSON Schemas: `drengine schema`."""

import json
from typing import Final

import click

lazy from drengine.cli.output_schemas import output_schema
lazy from drengine.host.runbooks.editor_schema import build_editor_schema
lazy from drengine.lab.estate_schema import build_estate_schema

COMMANDS: Final = (
    *("plan", "run", "resume", "status", "check", "scan", "verify"),
    *("drill", "report", "trends", "coverage", "actions", "validate"),
)
NAMES: Final = ("runbook", "extension", "estate", *COMMANDS)


@click.command("schema")
@click.argument(
    "name", type=click.Choice(NAMES, case_sensitive=False), default="runbook", metavar="[NAME]"
)
def schema_command(name: str) -> int:
    """Print the JSON Schema of runbooks, of estate files, or of a command's output.

    NAME is runbook (the default, which also covers extensions), extension, estate, or one of the
    commands plan, run, resume, status, check, scan, verify, drill, report, trends, coverage,
    actions and validate. The schema of a command describes what it prints with -o json, including
    errors. Later releases may add keys. More: drengine explain pipelines

    \b
      drengine schema status > status.schema.json
      drengine schema > drengine.schema.json
      # first line of a runbook:  # yaml-language-server: $schema=drengine.schema.json
    """
    if name in ("runbook", "extension"):
        schema = build_editor_schema(only_extension=name == "extension")
    elif name == "estate":
        schema = build_estate_schema()
    else:
        schema = output_schema(name)
    click.echo(json.dumps(schema, indent=2))
    return 0
