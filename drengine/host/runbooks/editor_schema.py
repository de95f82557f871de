"""Build the JSON Schema with which an editor checks runbooks and extensions."""

from typing import Any, Final

from drengine.host.runbooks.library import Library, catalogue, shipped_runbook_names
from drengine.runbook.loading.extension import DATABASES_ONLINE
from drengine.runbook.loading.schema import json_schema
from drengine.runbook.types.runbook import Runbook

_SHARED_KEYS: Final = ("$schema", "$id", "$defs")


def build_editor_schema(*, only_extension: bool = False) -> dict[str, Any]:
    """Return the schema of a runbook file, which is an extension if it has `extends`."""
    library = Library(catalogue())
    extension = json_schema(extension=True)
    bases = map(library.load_shipped, shipped_runbook_names())
    extension["allOf"] = [_describe_places(base) for base in bases]
    if only_extension:
        return extension
    runbook = json_schema()
    steps = {"anyOf": [schema["properties"]["steps"] for schema in (runbook, extension)]}
    return {
        "$schema": runbook["$schema"],
        "$id": runbook["$id"],
        "$defs": runbook["$defs"] | extension["$defs"],
        "title": runbook["title"],
        "type": "object",
        "properties": runbook["properties"] | {"steps": steps},
        "if": {"required": ["extends"]},
        "then": {key: value for key, value in extension.items() if key not in _SHARED_KEYS},
        "else": {key: value for key, value in runbook.items() if key not in _SHARED_KEYS},
    }


def _describe_places(base: Runbook) -> dict[str, Any]:
    """Return the schema of `before` and `after` in the extensions of one shipped runbook.

    They may also name an added step. A schema can tell that from a misspelled phase only if the ids
    of all added steps begin with `our-`.
    """
    places = dict.fromkeys((*base.phases, DATABASES_ONLINE, *(step.id for step in base.steps)))
    place = {"anyOf": [{"enum": [*places]}, {"pattern": r"^(our-|step/|\$\{)"}]}
    own_steps = {"items": {"properties": {"id": {"pattern": "^our-"}}}}
    placed_steps = {"items": {"properties": {"before": place, "after": place}}}
    return {
        "if": {"properties": {"extends": {"const": base.name}, "steps": own_steps}},
        "then": {"properties": {"steps": placed_steps}},
    }
