"""Find what would fail later in a runbook that is valid by itself.

That is what its sub-runbooks do not get, and what a drill would leave behind.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from drengine.errors import InputError, RunbookError
from drengine.model.canonical import Json
from drengine.model.catalogue import COMMANDS, Catalogue
from drengine.model.runbook import InputSpec, InputType, Position, Runbook, Step, StepKind
from drengine.runbook.input_types import MistypedInput, require_unit, typed_value
from drengine.runbook.suggest import did_you_mean, shown

Load = Callable[[str], Runbook]

MAX_NESTING: Final = 5
MAX_PARTS: Final = 200
TOO_MANY: Final = f"a plan holds at most {MAX_PARTS} sub-runbooks, nested {MAX_NESTING} deep"
USE_FEWER: Final = "Repeat a sub-runbook with `foreach`, or move its steps into its parent."

_TYPE_GROUPS: Final = {
    InputType.BOOL: "true or false",
    InputType.SECRET: "a secret",
    InputType.FILE: "a file",
    InputType.DOCUMENT: "a file",
    InputType.STRING_LIST: "a list of texts",
    InputType.OBJECT: "an object",
    InputType.OBJECT_LIST: "a list of objects",
}
"""Types of one group accept each other's values. Types that aren't listed are text or numbers."""


def check_children(runbook: Runbook, load: Load) -> Iterator[RunbookError]:
    """Yield the errors that would keep the child runbooks from being planned, at every depth."""
    errors = list(_check_calls(runbook, load, (), set()))
    if errors:
        yield from errors
    else:
        yield from _check_limits(runbook, load)


def _check_limits(runbook: Runbook, load: Load) -> Iterator[RunbookError]:
    """Yield an error at the first step that takes every plan beyond the limits on child runbooks.

    A step with `when` doesn't count, because a plan may skip it.
    """
    parts = [(runbook, 0)]
    for parent, depth in parts:  # the list grows during the loop
        for step in parent.steps:
            if not step.runbook or step.when is not None:
                continue
            if depth == MAX_NESTING or len(parts) == MAX_PARTS:
                yield error_at(step.position, TOO_MANY, USE_FEWER)
                return
            parts.append((load(step.runbook), depth + 1))


def _check_calls(
    runbook: Runbook, load: Load, callers: tuple[str, ...], checked: set[str]
) -> Iterator[RunbookError]:
    """Yield an error for each child that calls a caller, doesn't load, or gets unfit inputs."""
    callers = (*callers, runbook.name)
    for step in runbook.steps:
        if step.kind is not StepKind.RUNBOOK:
            continue
        if step.runbook in callers:
            circle = " -> ".join((*callers, step.runbook))
            yield error_at(step.position, f"sub-runbooks call each other in a circle: {circle}")
            continue
        try:
            child = load(step.runbook)
        except RunbookError as error:
            yield error
            continue
        except InputError as error:
            yield error_at(step.position, error.message, error.hint)
            continue
        for problem in unfit_inputs(runbook, step, child):
            yield error_at(step.position, f"step '{step.id}': {problem}")
        if step.runbook not in checked and len(callers) < MAX_PARTS:
            checked.add(step.runbook)
            yield from _check_calls(child, load, callers, checked)


def unfit_inputs(runbook: Runbook, step: Step, child: Runbook) -> Iterator[str]:
    """Yield a message for each input of a child runbook that is unknown, mistyped or missing."""
    for name in step.with_:
        if name not in child.inputs:
            suggestion = did_you_mean(name, child.inputs)
            yield f"runbook '{child.name}' has no input {shown(name)}{suggestion}"
    for name, spec in child.inputs.items():
        if name in step.with_:
            if mismatch := _type_mismatch(runbook, spec, step.with_[name]):
                yield f"input '{name}' of runbook '{child.name}': {mismatch}"
        elif not (spec.optional or spec.has_default):
            yield f"runbook '{child.name}' needs the input '{name}' in `with`"


def _type_mismatch(runbook: Runbook, spec: InputSpec, value: Json) -> str:
    """Return why a value from a parent's `with` can't fit an input of the child; empty if it can.

    Of expressions, only a plain reference to an input of the parent is checked.
    """
    if isinstance(value, str) and "${" in value:
        by_reference = {f"${{inputs.{other.name}}}": other for other in runbook.inputs.values()}
        parent_input = by_reference.get(value)
        if parent_input is None:
            return ""
        expected = _TYPE_GROUPS.get(spec.type, "text or a number")
        actual = _TYPE_GROUPS.get(parent_input.type, "text or a number")
        if expected == actual:
            return ""
        return f"expected {expected}, but input '{parent_input.name}' is {actual}"
    if (
        value is None
        or not isinstance(value, (str, int))
        or _TYPE_GROUPS.get(spec.type) == "a file"
    ):
        return ""
    try:
        require_unit(spec, value, strict=True)
        typed_value(spec, value, now="2000-01-01T00:00:00Z", allow_lab_names=True)
    except MistypedInput as error:
        return str(error)
    return ""


def check_drill(runbook: Runbook, catalogue: Catalogue) -> Iterator[RunbookError]:
    """If no step cleans up, yield an error at the first step that may create a resource."""
    if any(step.clean_up for step in runbook.steps):
        return
    for step in runbook.steps:
        spec = catalogue.actions.get(step.action)
        if step.action in COMMANDS or (spec and spec.creates):  # a command may create anything
            yield error_at(
                step.position,
                f"a drill would leave what step '{step.id}' makes: no step has `clean_up: true`",
            )
            return


def error_at(at: Position | None, message: str, hint: str = "") -> RunbookError:
    """Return an error at a place in a runbook."""
    at = at or Position("", 0, 0)
    return RunbookError(message, file=at.file, line=at.line, column=at.column, hint=hint)
