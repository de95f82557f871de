"""Hold the state of each runbook while a plan is made.

An expression that needs a value which only the run will know is called late. It stays in the plan
unevaluated.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from drengine.common.canonical_json import Json, JsonObject
from drengine.common.errors import ExpressionError, InputError
from drengine.common.text import parse_boolean
from drengine.runbook.expressions.evaluate import references_in, resolve
from drengine.runbook.irreversible import IrreversibleAction
from drengine.runbook.types.plan import DerivedStep, PlanPart
from drengine.runbook.types.runbook import MOST, Runbook, Step


@dataclass(slots=True)
class Branch:
    """One runbook of the plan with everything known of it before the run.

    Attributes:
        deferred: inputs that only a running parent knows.
        scope: what expressions see at plan time.
        children: step id -> the branch of the sub-runbook it runs.
        items: step id -> the frozen items of its `foreach`.
        skipped: ids of steps whose `when` is already false.
        item_inputs: the deferred inputs that each item of the parent's `foreach` already fixes;
            None if there is no such `foreach`.
        irreversible: step id -> why its action can't be undone.
        derived: what the plan says about steps in addition to the runbook's text.
        chosen: the inputs that were given, or whose default an extension has set.
        ceremony: the kit's kind of ceremony; empty without a kit.
        unclear: the conditions that `validate` refuses, and that are neither true nor false here.
    """

    runbook: Runbook
    inputs: JsonObject
    deferred: frozenset[str]
    scope: dict[str, Json]
    discovery: dict[str, Json] = field(default_factory=dict)
    children: dict[str, Branch] = field(default_factory=dict)
    items: dict[str, tuple[JsonObject, ...]] = field(default_factory=dict)
    skipped: set[str] = field(default_factory=set)
    item_inputs: list[dict[str, Json]] | None = None
    irreversible: dict[str, IrreversibleAction] = field(default_factory=dict)
    derived: tuple[DerivedStep, ...] = ()
    chosen: frozenset[str] = frozenset()
    ceremony: str = ""
    unclear: set[str] = field(default_factory=set)

    def to_part(self) -> PlanPart:
        """Return the branch and its children in the form that the plan stores."""
        return PlanPart(
            runbook_name=self.runbook.name,
            runbook_text=self.runbook.text,
            runbook_sha256=self.runbook.sha256,
            inputs=self.inputs,
            discovery=self.discovery,
            deferred=tuple(sorted(self.deferred)),
            children={step: branch.to_part() for step, branch in self.children.items()},
            derived=self.derived,
        )

    def is_late(self, value: Json, variable: str = "") -> bool:
        """Return whether `value` refers to something that only the run will know.

        This is decided by the names alone, without evaluating: a `coalesce` must not fall back to
        its second argument only because the first isn't known yet.

        Parameters:
            variable: a loop variable whose item is not fixed yet.
        """
        if isinstance(value, str) and value in self.unclear:
            return True  # the run asks at such a gate, and stops only at such a step
        return any(self._is_late_name(path, variable) for path in references_in(value))

    def _is_late_name(self, path: tuple[str, ...], variable: str) -> bool:
        """Return whether only the run will know the value at a path.

        That applies to step outputs, the run's id, deferred inputs and the loop variable
        `variable`.
        """
        match path:
            case ("steps", *_) | ("run", "id", *_):
                return True
            case ("inputs", name, *_):
                return name in self.deferred
            case _:
                return bool(variable) and path[0] == variable

    def uses_default(self, value: Json) -> bool:
        """Return whether `value` refers to an input that no one has chosen."""
        names = {path[1] for path in references_in(value) if path[0] == "inputs" and path[1:]}
        return not {self.runbook.name_of(name) for name in names} <= self.chosen

    def value(self, value: Json, where: str, extra: Mapping[str, Json] | None = None) -> Json:
        """Evaluate the expressions in `value` at plan time.

        Parameters:
            where: names the value in the error message.
            extra: further names for the scope, such as a loop variable.

        Raises:
            InputError: an expression can't be evaluated.
        """
        try:
            return resolve(value, {**self.scope, **(extra or {})})
        except ExpressionError as error:
            raise InputError(
                f"{where} of runbook '{self.runbook.name}' cannot be planned: {error}"
            ) from error

    def truth(self, text: str, where: str) -> bool:
        """Evaluate a condition at plan time; raise InputError unless it is true or false."""
        outcome = self.value(text, where)
        if not isinstance(outcome, bool):
            raise InputError(
                f"{where} of runbook '{self.runbook.name}' must be true or false: {text}"
            )
        return outcome

    def known_truth(self, value: Json) -> bool | None:
        """Return a value as a boolean if that can be decided at plan time; otherwise None.

        A value that depends on the item of the parent's `foreach` is evaluated for each item, and
        is known if all items agree. None also means that an expression can't be evaluated.
        """
        if self.is_late(value):
            if self.item_inputs is None:
                return None
            outcomes = {self._for_item(inputs).known_truth(value) for inputs in self.item_inputs}
            if not outcomes:
                return False  # the `foreach` has no items, so no child runs
            if len(outcomes) > 1:
                return None
            return outcomes.pop()
        try:
            return bool(parse_boolean(resolve(value, self.scope)))
        except ExpressionError:
            return None  # the step reports that, if it runs

    def _for_item(self, inputs: Mapping[str, Json]) -> Branch:
        """Return the branch as one child run of a `foreach` sees it, with that item's inputs."""
        scope = {**self.scope, "inputs": {**self.inputs, **inputs}}
        return replace(self, deferred=self.deferred - {*inputs}, scope=scope, item_inputs=None)

    def count(self, count: int | str, where: str) -> int:
        """Evaluate a count at plan time; raise InputError unless it is from 1 to `MOST`."""
        number = self.value(count, where)
        if isinstance(number, int) and not isinstance(number, bool) and 1 <= number <= MOST:
            return number
        raise InputError(
            f"{where} of runbook '{self.runbook.name}' must be a whole number from 1 to {MOST:,}:"
            f" {count} is {number}",
            hint="Give the input that it names another value, and plan again.",
        )

    def is_skipped(self, step: Step) -> bool:
        """Return whether it is certain at plan time that `step` will not run.

        Raises:
            InputError: its `when` is neither true nor false.
        """
        if step.when is None or self.is_late(step.when):
            return False
        return not self.truth(step.when, f"`when` of step '{step.id}'")
