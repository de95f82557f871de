"""Check what a step with `action: command` runs, before anything runs it."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final

from drengine.errors import ExpressionError
from drengine.model.canonical import Json
from drengine.model.runbook import InputType, Runbook, Step
from drengine.runbook.expressions import references
from drengine.runbook.problems import Problems
from drengine.runbook.schema import NAME
from drengine.runbook.suggest import shown
from drengine.runbook.yaml import Path
from drengine.text import truth_of

_OUTPUT_NAME: Final = re.compile(NAME)
_VARIABLE_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,62}")
_RESERVED_OUTPUTS: Final = ("output", "exit_code")
_FILE_TYPES: Final = (InputType.FILE, InputType.DOCUMENT)
_NON_TEXT_TYPES: Final = (
    *_FILE_TYPES,
    InputType.STRING_LIST,
    InputType.OBJECT,
    InputType.OBJECT_LIST,
)


def check_command(runbook: Runbook, step: Step, path: Path, problems: Problems) -> None:
    """Report problems in the `with` of a command: its arguments, outputs and environment."""
    for name in ("run", "check"):
        if name in step.with_:
            _check_arguments(runbook, step.with_[name], (*path, name), problems)
    _check_outputs(step.with_.get("outputs", []), (*path, "outputs"), problems)
    read_only = truth_of(step.with_.get("read_only", False))
    if not isinstance(read_only, bool):
        problems.add((*path, "read_only"), "expected true or false, without an expression")
    elif read_only and ("check" in step.with_ or step.irreversible):
        problems.add((*path, "read_only"), "a read-only command has no `check` or `irreversible`")
    variables = step.with_.get("environment", {})
    if not isinstance(variables, Mapping):
        problems.add((*path, "environment"), "expected a mapping of names to texts")
        return
    for name, value in variables.items():
        place = (*path, "environment", name)
        if not _VARIABLE_NAME.fullmatch(name):
            problems.add(place, f"{shown(name)} cannot be the name of a variable", at_key=True)
        if name not in step.secrets:
            _check_command_text(runbook, value, place, problems)
        elif step.secrets[name] == runbook.name_of("storage_sas"):
            hint = "Declare another input of type secret for the command."
            problems.add(place, "no command gets the SAS of the backups", hint=hint)


def _check_arguments(runbook: Runbook, arguments: Json, path: Path, problems: Problems) -> None:
    if not isinstance(arguments, list) or not arguments:
        hint = "No shell reads it: write the program and each argument as one entry of the list."
        problems.add(path, "expected a list such as [az, group, show]", hint=hint)
        return
    for index, argument in enumerate(arguments):
        _check_command_text(runbook, argument, (*path, index), problems)
    program = str(arguments[0])
    if "/" in program and not program.startswith(("/", "${")):
        problems.add(
            (*path, 0),
            f"the program {shown(program)} is looked for in an empty folder",
            hint="Name a program on the PATH, a whole path, or ${inputs.NAME.path} of a file.",
        )


def _check_command_text(runbook: Runbook, value: Json, path: Path, problems: Problems) -> None:
    """Check an argument or environment variable: it must give text and contain no secret input."""
    if isinstance(value, (bool, int)):
        return
    if not isinstance(value, str):
        problems.add(path, "expected text")
        return
    if "${" not in value:
        return
    for root, *names in _valid_references(value):
        spec = runbook.inputs.get(names[0]) if root == "inputs" and names else None
        if spec is None:
            continue
        if spec.type is InputType.SECRET:
            problems.add(
                path,
                f"input '{spec.name}' is a secret, which can only be the whole value of a variable",
                hint=f'Write environment: {{TOKEN: "${{inputs.{spec.name}}}"}}, and let the command'
                " read $TOKEN.",
            )
        elif spec.optional and spec.default is None and "coalesce(" not in value:
            hint = f"Write ${{coalesce(inputs.{spec.name}, '')}}, or give the input a default."
            problems.add(path, f"input '{spec.name}' may have no value", hint=hint)
        elif spec.type in _NON_TEXT_TYPES and value == f"${{inputs.{spec.name}}}":
            hint = f"${{inputs.{spec.name}.path}}" if spec.type in _FILE_TYPES else ""
            problems.add(path, f"input '{spec.name}' is no text but {spec.type}", hint=hint)


def _valid_references(text: str) -> Iterable[tuple[str, ...]]:
    try:
        return sorted(references(text))
    except ExpressionError:
        return ()  # `check_expressions` reports the syntax error


def _check_outputs(outputs: Json, path: Path, problems: Problems) -> None:
    if not isinstance(outputs, list):
        problems.add(path, "expected a list of names")
        return
    for index, name in enumerate(outputs):
        if not isinstance(name, str) or not _OUTPUT_NAME.fullmatch(name):
            problems.add((*path, index), "expected a name of lower-case letters and underscores")
        elif name in _RESERVED_OUTPUTS:
            problems.add((*path, index), f"every command has the output '{name}' already")
