"""Check the text of runbooks, without Azure: `drengine validate`, `lint`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from drengine.app.home import Home
from drengine.cli import output
from drengine.errors import RunbookError

_runbooks_argument = click.argument("files", nargs=-1, required=True, metavar="RUNBOOK...")


def _error_json(error: RunbookError) -> dict[str, Any]:
    return {
        "file": error.file,
        "line": error.line,
        "column": error.column,
        "message": error.message,
        "hint": error.hint,
    }


@click.command("validate")
@_runbooks_argument
@click.option(
    "--approvers",
    type=click.Path(path_type=Path, file_okay=False),
    help="Also check that people in this trust folder can pass each gate.",
)
@click.option("--drill", is_flag=True, help="Also check that a drill would clean up.")
@output.output_option
def validate_command(
    *, files: tuple[str, ...], approvers: Path | None, drill: bool, output_format: str
) -> int:
    """Check each RUNBOOK (a file or the name of a shipped one) and list all errors.

    Exits with 0 if all are valid, otherwise with 3. Every error is shown with file, line and
    column, also those of the runbooks that it runs as children. It needs no inputs and no
    sign-in.
    """
    from drengine.app.runbooks.validate import validate  # noqa: PLC0415 - loads the document model

    home = Home.from_environment()
    problems: list[RunbookError] = []
    valid_files: list[str] = []
    for runbook in files:
        file, errors = validate(home, runbook, approvers, drill=drill)
        problems += errors
        if not errors:
            valid_files.append(file)
    if output_format == "json":
        document = {"good": valid_files, "problems": [_error_json(error) for error in problems]}
        output.emit("drengine/validation/v1", document)
        return RunbookError.exit_code if problems else 0
    for file in valid_files:
        output.say(f"✓ {file}")
    for error in problems:
        output.say(f"✗ {error.message}" + (f" ({error.hint})" if error.hint else ""))
    return RunbookError.exit_code if problems else 0


@click.command("lint")
@_runbooks_argument
@click.option("--strict", is_flag=True, help="Exit with 3 if there is advice.")
@output.output_option
def lint_command(*, files: tuple[str, ...], strict: bool, output_format: str) -> int:
    """Advise how to improve each RUNBOOK: durations, gates, unused inputs, outdated copies."""
    from drengine.app.library import Library, catalogue, find_document, shipped  # noqa: PLC0415 - loads the document model
    from drengine.runbook.lint import lint  # noqa: PLC0415 - as above

    library = Library(catalogue())
    advice_by_file = {}
    for name in files:
        document = find_document(name)
        runbook = library.load(document)
        original = library.shipped(runbook.origin) if runbook.origin in shipped() else None
        advice_by_file[document.file] = [
            str(suggestion) for suggestion in lint(runbook, catalogue(), original)
        ]
    if output_format == "json":
        output.emit("drengine/lint/v1", {"advice": advice_by_file})
    else:
        for file, advice in advice_by_file.items():
            for line in advice or [f"✓ {file}: no advice"]:
                output.say(line)
    return RunbookError.exit_code if strict and any(advice_by_file.values()) else 0
