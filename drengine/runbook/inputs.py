"""Assign given values to the inputs of a runbook, and report all problems at once."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final

from drengine.common.canonical_json import Json, JsonObject
from drengine.common.errors import InputError
from drengine.runbook.input_types import MistypedInput, require_unit, typed_value
from drengine.runbook.suggest import did_you_mean, quote_text
from drengine.runbook.types.plan import PlanPart
from drengine.runbook.types.runbook import InputSpec, InputType, Runbook

ReadFile = Callable[[str], JsonObject]

FILES: Final = (InputType.FILE, InputType.DOCUMENT)
_MAX_LISTED: Final = 50


@dataclass(frozen=True, slots=True)
class _InputReader:
    read_file: ReadFile | None
    now: str
    allow_lab_names: bool

    def value(self, spec: InputSpec, given: Json) -> Json:
        """Convert the given value of an input to the form that the plan stores.

        With `read_file`, a file input is read and becomes `{path, sha256, size}`.

        Raises:
            MistypedInput: `given` doesn't fit the input's type, or its file can't be read.
        """
        if spec.type in FILES and self.read_file is not None:
            return self._read_file_input(spec, given, self.read_file)
        return typed_value(spec, given, now=self.now, allow_lab_names=self.allow_lab_names)

    def _read_file_input(self, spec: InputSpec, given: Json, read_file: ReadFile) -> Json:
        """Read the file of an input and return its `{path, sha256, size}`.

        `given` is a path, or such an object. Raise MistypedInput if the file can't be read or
        doesn't match that object.
        """
        expected = None
        if isinstance(given, str):
            path = given
        else:
            expected = typed_value(spec, given, now=self.now, allow_lab_names=False)
            path = str(expected["path"]) if isinstance(expected, Mapping) else ""
        try:
            file = read_file(path)
        except InputError as error:
            raise MistypedInput(error.message) from error
        actual = typed_value(spec, file, now=self.now, allow_lab_names=False)
        if expected is not None and actual != expected:
            raise MistypedInput(f"file {quote_text(path)} is not the one that was named by digest")
        return actual


def resolve_inputs(
    runbook: Runbook,
    given: Mapping[str, Json],
    *,
    read_file: ReadFile | None,
    now: str,
    allow_lab_names: bool = False,
    deferred: Collection[str] = (),
    written: Collection[str] = (),
) -> dict[str, Json]:
    """Return the value that the plan stores for each input, by name.

    Null means no value: the default is used, or an optional input stays null. If a file is given
    with a digest, the file must have that digest.

    Parameters:
        given: text as from `--input name=value`, or JSON of the input's type.
        read_file: path -> {path, sha256, size}; without it, files must come in that form.
        now: what `now` means for an input of type time.
        allow_lab_names: whether to accept HSM names that are valid only in the lab.
        deferred: inputs that only a running parent knows; they are left out of the result.
        written: the names in `given` whose values a person wrote literally. These values, and
            defaults, are checked for a duration that lacks its unit.

    Raises:
        InputError: names every input that is missing, unknown or mistyped.
    """
    reader = _InputReader(read_file, now, allow_lab_names)
    values: dict[str, Json] = {}
    problems = [
        f"unknown input {quote_text(name)}{did_you_mean(name, runbook.inputs)}"
        for name in (*given, *deferred)
        if name not in runbook.inputs
    ]
    for name, spec in runbook.inputs.items():
        if name in deferred:
            continue
        try:
            value = given.get(name)
            if value is None or name in written:
                require_unit(spec, spec.default if value is None else value)
            values[name] = _value_or_default(spec, value, reader)
        except MistypedInput as error:
            problems.append(f"input '{name}' ({spec.type}): {error}")
    if problems:
        raise _inputs_error(runbook, problems)
    return _with_known_names(runbook, values)


def _with_known_names(runbook: Runbook, values: dict[str, Json]) -> dict[str, Json]:
    """Return `values`, with each input that has `means` also under that standard name."""
    specs = [runbook.inputs[name] for name in values]
    return values | {spec.means: values[spec.name] for spec in specs if spec.means}


def with_own_names(runbook: Runbook, given: Mapping[str, Json]) -> dict[str, Json]:
    """Return `given` with standard input names replaced by the runbook's own names for them.

    Raises:
        InputError: an input is given under both of its names.
    """
    named = {runbook.name_of(name) or name: value for name, value in given.items()}
    if len(named) < len(given):
        alias = next(name for name in given if runbook.name_of(name) not in ("", name))
        raise InputError(
            f"input '{runbook.name_of(alias)}' was given twice: it is also called '{alias}'",
            hint="Give it once.",
        )
    return named


def typed_inputs(
    runbook: Runbook, values: Mapping[str, Json], *, now: str = "", allow_lab_names: bool = False
) -> dict[str, Json]:
    """Convert the given inputs to their types. Inputs that are not in `values` are left out.

    Raises:
        InputError: names every value that does not fit.
    """
    reader = _InputReader(None, now, allow_lab_names)
    typed: dict[str, Json] = {}
    problems: list[str] = []
    for name, value in values.items():
        spec = runbook.inputs.get(name)
        if spec is None:
            problems.append(f"unknown input {quote_text(name)}{did_you_mean(name, runbook.inputs)}")
            continue
        try:
            typed[name] = _value_or_default(spec, value, reader)
        except MistypedInput as error:
            problems.append(f"input '{name}' ({spec.type}): {error}")
    if problems:
        raise _inputs_error(runbook, problems)
    return _with_known_names(runbook, typed)


def bind_child_inputs(
    part: PlanPart, runbook: Runbook, values: Mapping[str, Json], *, allow_lab_names: bool = False
) -> JsonObject:
    """Return all inputs of a child run: those of its plan part and the deferred ones.

    Raises:
        InputError: `values` lacks a deferred input, has an input that is not deferred, or has a
            value that does not fit.
    """
    missing = sorted(set(part.deferred) - values.keys())
    unexpected = sorted(values.keys() - set(part.deferred))
    if missing or unexpected:
        problems = [f"input '{name}' was deferred and is not there now" for name in missing]
        problems += [
            f"input {quote_text(name)} is already fixed by the plan" for name in unexpected
        ]
        raise _inputs_error(runbook, problems)
    bound = typed_inputs(runbook, values, allow_lab_names=allow_lab_names)
    return {**part.inputs, **bound}


def _value_or_default(spec: InputSpec, given: Json, reader: _InputReader) -> Json:
    """Return the typed value of an input, or its default if `given` is None.

    The result is None for an optional input without a value. Raise MistypedInput if a required
    input is missing, or if the value doesn't fit.
    """
    if given is not None:
        return reader.value(spec, given)
    if spec.default is not None:
        return reader.value(spec, spec.default)
    if spec.optional or spec.has_default:
        return None
    description = f": {spec.description}" if spec.description else ""
    raise MistypedInput(f"is missing{description}")


def _inputs_error(runbook: Runbook, problems: list[str]) -> InputError:
    count = len(problems)
    of_runbook = f" of runbook '{runbook.name}'" if runbook.name else ""
    if count == 1:
        message = f"an input{of_runbook} does not fit: {problems[0]}"
        return InputError(message, hint="Give it with --input NAME=VALUE.")
    text = "".join(f"\n  {line}" for line in problems[:_MAX_LISTED])
    message = f"{count} inputs{of_runbook} do not fit:{text}"
    return InputError(message, hint="Give each with --input NAME=VALUE.")
