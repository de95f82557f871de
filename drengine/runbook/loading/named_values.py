"""Replace each use of a named value with its definition under `values`.

    when: "${values.same_name}"                   the whole value, of any type
    when: "${inputs.x and values.same_name}"      a part of an expression
    before: ["${values.create_rules}", rights]    a list adds its entries to a list
    with: {$include: new_hsm, sku: x}             a mapping adds its keys to a mapping

This is done first, so every later check sees a document in which everything is written out.
Nothing is evaluated.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from drengine.common.errors import ExpressionError, RunbookError
from drengine.runbook.expressions.syntax import (
    Call,
    Compare,
    Logic,
    Node,
    Not,
    Reference,
    Template,
    parse_template,
)
from drengine.runbook.loading.check_expressions import walk_texts
from drengine.runbook.loading.schema import NAME
from drengine.runbook.loading.side_steps import place_side_steps
from drengine.runbook.suggest import did_you_mean, quote_text
from drengine.runbook.yaml import MAX_BYTES, MAX_DEPTH, MAX_NODES, Path, Place, YamlTree, parse_yaml

INCLUDE: Final = "$include"
MAX_CHAIN: Final = 10

# Not ids, order, actions or approvers: a reviewer must find those at the step itself.
_STEP_KEYS: Final = (
    *("when", "irreversible", "with", "guards", "expected"),
    *("foreach", "work", "delivery"),
)
_GATE_KEYS: Final = ("ask", "rules", "facts")
_REFERENCE: Final = re.compile(r"values\s*\.\s*[\w-]+")
_OR, _AND, _COMPARISON, _OPERAND = range(4)
"""How tightly an expression binds, from the loosest to the tightest."""


def parse_runbook(text: str | bytes, file: str) -> YamlTree:
    """Parse a runbook or an extension, and write out its named values wherever they are used.

    What comes from a named value has the line and column of its definition. `text` is unchanged.
    Side steps are put in their places.

    Raises:
        RunbookError: the YAML is refused, or a named value is invalid or wrongly used.
    """
    tree = place_side_steps(parse_yaml(text, file))
    values = tree.value.get("values") if isinstance(tree.value, dict) else None
    if not isinstance(values, dict):
        return tree  # the schema reports a `values` that isn't a mapping
    expansion = _Expansion(tree, values)
    return replace(tree, value=expansion.expand_document(), places=expansion.places)


@dataclass(slots=True)
class _Expansion:
    """Copies a document. `source` is a path in the file, and `target` its path in the copy."""

    tree: YamlTree
    values: Mapping[str, Any]
    places: dict[Path, Place] = field(default_factory=dict)
    chain: list[str] = field(default_factory=list)  # the values that are being written out
    nodes: int = 0
    characters: int = 0

    def expand_document(self) -> Any:
        """Return the copy. It still has `values`, so that unused ones are checked, too."""
        for name in self.values:
            if not re.fullmatch(NAME, name):
                hint = "Use lower-case letters, digits and underscores, with a letter first."
                raise self._error(("values", name), f"{quote_text(name)} is not a valid name", hint)
        for path, text in walk_texts(self.tree.value, ()):
            if "${values." in text.replace("$${", "") and not _takes_values(path):
                raise self._error(path, "a named value can't be used here", "Write the value out.")
            if path[2:] == ("foreach", "as") and text == "values":
                raise self._error(path, "a loop variable can't be called 'values' in this file")
        return self._expand(self.tree.value, (), ())

    def _expand(self, value: Any, source: Path, target: Path) -> Any:
        self._count(value, source, target)
        self.places[target] = self.tree.place(source)
        if isinstance(value, dict):
            return self._expand_mapping(value, source, target)
        if isinstance(value, list):
            return self._expand_list(value, source, target)
        if isinstance(value, str) and "${" in value and _takes_values(source):
            return self._expand_text(value, source, target)
        return value

    def _count(self, value: Any, source: Path, target: Path) -> None:
        """Hold the copy to the limits of a file, because a few short values can multiply."""
        self.nodes += 1
        self.characters += len(value) if isinstance(value, str) else 0
        if self.nodes > MAX_NODES or self.characters > MAX_BYTES or len(target) > MAX_DEPTH:
            message = "the runbook is too large when its named values are written out"
            hint = f"The limits: {MAX_NODES:,} nodes, {MAX_BYTES:,} characters, {MAX_DEPTH} levels."
            raise self._error(source, message, hint)

    def _expand_value(self, name: object, source: Path, target: Path) -> Any:
        """Return the named value that is used at `source`, written out."""
        if not isinstance(name, str) or name not in self.values:
            suggestion = did_you_mean(str(name), self.values)
            message = f"there is no named value {quote_text(str(name))}{suggestion}"
            raise self._error(source, message, "Define it under `values` in this file.")
        if name in self.chain:
            circle = " uses ".join((*self.chain[self.chain.index(name) :], name))
            raise self._error(source, f"named values can't be circular: {circle}")
        if len(self.chain) >= MAX_CHAIN:
            raise self._error(source, f"named values are nested deeper than {MAX_CHAIN} levels")
        place_of_use = self.places[target]
        self.chain.append(name)
        value = self._expand(self.values[name], ("values", name), target)
        self.chain.pop()
        self.places[target] = place_of_use  # a value may be right in one place and wrong in another
        return value

    def _expand_mapping(self, mapping: dict[str, Any], source: Path, target: Path) -> Any:
        """Return a mapping with the keys of those that it includes; no key may come twice."""
        expanded: dict[str, Any] = {}
        for key, value in mapping.items():
            at = (*source, key)
            if key == INCLUDE and _takes_values(source):
                names = value if isinstance(value, list) else [value]
                parts = [self._expand_value(name, at, target) for name in names]
            else:
                parts = [{key: self._expand(value, at, (*target, key))}]
            for part in parts:
                if not isinstance(part, dict):
                    raise self._error(at, f"`{INCLUDE}` takes only named values that are mappings")
                if repeated := expanded.keys() & part.keys():
                    message = f"key {quote_text(min(repeated))} is also in an included value"
                    raise self._error(at, message, "Set it in only one of the two places.")
                expanded |= part
        return expanded

    def _expand_list(self, entries: list[Any], source: Path, target: Path) -> list[Any]:
        """Return a list in which each entry that names a list is replaced with its entries."""
        expanded: list[Any] = []
        for index, entry in enumerate(entries):
            at = (*target, len(expanded))
            value = self._expand(entry, (*source, index), at)
            if isinstance(entry, str) and isinstance(value, list):
                for position, named_entry in enumerate(value):
                    self.places[*target, len(expanded)] = self.places[*at, position]
                    expanded.append(named_entry)
            else:
                expanded.append(value)
        return expanded

    def _expand_text(self, text: str, source: Path, target: Path) -> Any:
        """Return the value that a text names, or the text with those in its expressions."""
        match self._parse(text, source):
            case [Reference(("values", name))]:
                return self._expand_value(name, source, target)
            case _:
                return self._expand_operands(text, source, target)

    def _expand_operands(self, text: str, source: Path, target: Path) -> str:
        template = parse_template(text)
        uses = [use for part in template if not isinstance(part, str) for use in _find_uses(part)]
        for reference, binding in reversed(uses):  # from the right, so that the offsets stay valid
            written = _REFERENCE.match(text, reference.at)
            if written is None or reference.segments[2:]:
                raise self._error(source, "a named value is used whole, as `values.NAME`")
            operand = self._write_operand(str(reference.segments[1]), binding, source, target)
            text = text[: written.start()] + operand + text[written.end() :]
        self._parse(text, source)  # an expression may have become too long
        return text

    def _write_operand(self, name: str, binding: int, source: Path, target: Path) -> str:
        """Return a named value as a part of an expression that binds as tightly as `binding`."""
        value = self._expand_value(name, source, target)
        if value is None or isinstance(value, int):
            return "null" if value is None else str(value).lower()
        match parse_template(value) if isinstance(value, str) else None:
            case []:
                return "''"
            case [str(text)]:
                return "'" + text.replace("'", "''") + "'"
            case [node]:
                expression = str(value).removeprefix("${").removesuffix("}").strip()
                return expression if _binding_of(node) >= binding else f"({expression})"
            case _:
                message = f"`values.{name}` can't be part of an expression or a text"
                hint = "Only one expression, a plain text, a number, true, false or null can."
                raise self._error(source, message, hint)

    def _parse(self, text: str, source: Path) -> Template:
        try:
            return parse_template(text)
        except ExpressionError as error:
            raise self._error(source, str(error)) from None

    def _error(self, source: Path, message: str, hint: str = "") -> RunbookError:
        line, column = self.tree.place(source).value
        return RunbookError(message, file=self.tree.file, line=line, column=column, hint=hint)


def _takes_values(path: Path) -> bool:
    """Return whether a named value can be used at a path of the document."""
    match path:
        case ("values", _, *_) | ("discovery", _, "when" | "with", *_):
            return True
        case ("steps", _, "gate", key, *_):
            return key in _GATE_KEYS
        case ("steps", _, key, *_):
            return key in _STEP_KEYS
        case _:
            return False


def _find_uses(node: Node, binding: int = _OR) -> Iterator[tuple[Reference, int]]:
    """Yield each use of a named value from left to right, with how tightly its operator binds."""
    match node:
        case Reference(("values", *_)):
            yield node, binding
        case Logic(_, operands):
            yield from (use for part in operands for use in _find_uses(part, _binding_of(node)))
        case Call(_, arguments):
            yield from (use for part in arguments for use in _find_uses(part))
        case Not(operand):
            yield from _find_uses(operand, _OPERAND)
        case Compare(_, left, right):
            yield from (*_find_uses(left, _OPERAND), *_find_uses(right, _OPERAND))
        case _:
            pass


def _binding_of(node: Node | str) -> int:
    if isinstance(node, Logic):
        return _OR if node.operator == "or" else _AND
    return _COMPARISON if isinstance(node, (Compare, Not)) else _OPERAND
