"""Build the JSON Schemas of `-o json` from `templates/output-schemas.yaml`.

That file explains its notation. Enumerations, and the types of dataclasses that are printed as
they are, come from the code.
"""

from typing import Any, Final, get_args, get_origin, get_type_hints

from drengine.common.installation import template_folder
from drengine.drills.crash import Crash
from drengine.drills.result import KeysBack
from drengine.drills.shortfalls import ShortfallKind
from drengine.engine.core.commands import StopReason
from drengine.engine.state.run import RunStatus, StepStatus, UndoStatus
from drengine.estate.recovery.outcome import Reached, Verdict
from drengine.evidence.event.identity import EventRole
from drengine.evidence.event.roster import RowKind, RowState
from drengine.evidence.event.stated_start import StartStatement
from drengine.evidence.period.checks import BackupDay
from drengine.evidence.period.events import EventCategory, EventEnd, EventScope
from drengine.runbook.types.findings import Severity
from drengine.runbook.types.plan import CloudIdentity
from drengine.runbook.types.runbook import RunClass
from drengine.runbook.yaml import parse_yaml
from drengine.runs.drive.fleet_holds import Hold
from drengine.runs.status.board import Phase
from drengine.runs.status.undelivered import Unreached

_JSON_TYPES: Final = frozendict({
    str: "string",
    int: "integer",
    bool: "boolean",
    type(None): "null",
})
_ENUMS: Final = frozendict({
    enum_type.__name__: [str(member) for member in enum_type if member]
    for enum_type in (
        BackupDay,
        EventCategory,
        EventEnd,
        EventRole,
        EventScope,
        Reached,
        RowKind,
        RowState,
        RunClass,
        RunStatus,
        Severity,
        ShortfallKind,
        StepStatus,
        StopReason,
        UndoStatus,
        Verdict,
    )
})
_DATACLASSES: Final = frozendict({
    dataclass_type.__name__: dataclass_type
    for dataclass_type in (CloudIdentity, Crash, Hold, KeysBack, Phase, StartStatement, Unreached)
})


def output_schema(command: str) -> dict[str, Any]:
    """Return the schema of everything that a command prints with `-o json`, errors included."""
    path = template_folder() / "output-schemas.yaml"
    data: Any = parse_yaml(path.read_bytes(), path.name).value
    builder = _SchemaBuilder(data["objects"])
    formats = {"drengine/error/v1": "Error", **data["commands"][command]}
    selector = {"enum": [*formats], "description": "The format, which determines the other keys."}
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": f"drengine {command} -o json",
        "description": data["description"],
        "type": "object",
        "required": ["schema"],
        "properties": {"schema": selector},
        # With oneOf, validators would only report that no format matches, and not name the key.
        "allOf": [
            {"if": {"properties": {"schema": {"const": name}}}, "then": builder.type_of(kind)}
            for name, kind in formats.items()
        ],
        "$defs": dict(sorted(builder.used.items())),
    }


class _SchemaBuilder:
    """Translates the type notation of `output-schemas.yaml` to JSON Schema.

    Attributes:
        used: the schema of each named object that a translated type refers to.
    """

    def __init__(self, objects: dict[str, dict[str, str]]) -> None:
        self._objects = objects
        self.used: dict[str, Any] = {}

    def type_of(self, text: str) -> dict[str, Any]:
        """Return the JSON Schema for a type in the notation of `output-schemas.yaml`.

        `A|B` is a union, `A[]` an array, `A{}` an object with values of type A, and `=x` a
        constant. A named object becomes a reference, and its schema is added to `used`.
        """
        if "|" in text:
            return {"anyOf": [self.type_of(part) for part in text.split("|")]}
        if text.endswith("[]"):
            return {"type": "array", "items": self.type_of(text[:-2])}
        if text.endswith("{}"):
            return {"type": "object", "additionalProperties": self.type_of(text[:-2])}
        if text in _ENUMS:
            return {"type": "string", "enum": _ENUMS[text]}
        if text in self._objects:
            self.used[text] = self._object_schema(text)
            return {"$ref": f"#/$defs/{text}"}
        return {"const": text[1:]} if text.startswith("=") else {"type": text}

    def _object_schema(self, name: str) -> dict[str, Any]:
        """Return the JSON Schema of a named object. A key that ends in `?` is optional."""
        keys, properties = self._key_lines(name), {}
        for key, line in keys.items():
            kind, _, text = line.partition(" - ")
            properties[key.removesuffix("?")] = {"description": text, **self.type_of(kind)}
        required = [key for key in keys if not key.endswith("?")]
        return {"type": "object", "required": required, "properties": properties}

    def _key_lines(self, name: str) -> dict[str, str]:
        """Return `TYPE - description` for each key of an object, including inherited keys."""
        own_keys = dict(self._objects[name])
        if name in _DATACLASSES:
            hints = get_type_hints(_DATACLASSES[name])
            return {key: f"{_notation(hints[key])} - {text}" for key, text in own_keys.items()}
        included = own_keys.pop("includes", "").split()
        return {
            key: line
            for included_name in included
            for key, line in self._key_lines(included_name).items()
        } | own_keys


def _notation(hint: Any) -> str:
    """Return a Python type hint in the notation of `output-schemas.yaml`, such as `string|null`."""
    if isinstance(hint, str):  # a value of a Literal
        return f"={hint}"
    parts = get_args(hint)
    if get_origin(hint) is tuple:
        return f"{_notation(parts[0])}[]"
    return "|".join(map(_notation, parts)) or _JSON_TYPES[hint]
