"""Read the list of SQL Server instances that get their keys from an HSM through an EKM provider."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, StepContext
from drengine.errors import InputFileError, RunbookError
from drengine.model.catalogue import Parameter
from drengine.model.shapes.documents import SqlServerInstance, SqlServerInstances
from drengine.runbook.suggest import did_you_mean
from drengine.runbook.yaml import parse_yaml
from drengine.text import UnknownEncoding, decode_text

SECONDARY: Final = "secondary"
PRIMARY: Final = "primary"
CLUSTER: Final = "failover-cluster"
KINDS: Final = ("standalone", CLUSTER, SECONDARY, PRIMARY)
COLUMNS: Final = ("instance", "kind", "credential", "key")

_EXAMPLE: Final = (
    r"One row a credential, in CSV: instance,kind,credential,key and below it"
    r" SQL01\PROD,standalone,sysadmin_ekm_cred,tde-key; as YAML, a list with these names. See"
    " drengine explain sqlserver-ekm-repoint"
)
_DELIMITER: Final = re.compile("[,;\t]")
_PADDING: Final = ' ",;\t\xa0'
_MAX_CHARACTERS: Final = 128
_CONTROL: Final = re.compile("[\x00-\x1f\x7f-\x9f\u2028\u2029]")
_NAME_PATTERNS: Final = {
    "instance": re.compile(r"[\w.-]+(\\[\w$#-]+)?"),
    "key": re.compile(r"[A-Za-z0-9-]+(/[0-9a-f]{32})?"),
}


_NAME_EXAMPLES: Final = {
    "instance": r"an instance, such as SQL01 or SQL01\PROD",
    "key": "a key in an HSM, such as tde-key or tde-key/VERSION",
}


async def discover_instances(ctx: StepContext) -> SqlServerInstances:
    """Return the file's instances: secondary replicas under `first`, all others under `then`.

    Raises:
        InputFileError: the file can't be parsed, has no row, or has invalid rows.
    """
    file = ctx.values["file"]
    path = str(file["path"])
    instances = group_by_instance(
        _parse_rows(ctx.objects.get_object(str(file["sha256"])), path), path
    )
    return {
        "first": [instance for instance in instances if instance["kind"] == SECONDARY],
        "then": [instance for instance in instances if instance["kind"] != SECONDARY],
    }


def _parse_rows(data: bytes, path: str) -> list[Any]:
    """Return the rows of a CSV file, or the list in a YAML or JSON file.

    Raises:
        InputFileError: the file has none of these formats.
    """
    try:
        text = decode_text(data)
    except UnknownEncoding as error:  # a workbook, or what Excel saves as plain CSV
        raise InputFileError(
            f"the list of instances {path}: {error}", hint=f"Save it as CSV UTF-8. {_EXAMPLE}"
        ) from None
    lines = [line for line in text.splitlines() if line.strip(_PADDING)]
    cells = ([cell.strip(_PADDING).lower() for cell in _DELIMITER.split(line)] for line in lines)
    header_index = next(
        (index for index, row in enumerate(cells) if "instance" in row and row[1:]), None
    )
    try:
        if header_index is not None:  # people and spreadsheets put titles above the header
            delimiter = _DELIMITER.findall(lines[header_index])[0]
            return list(csv.DictReader(lines[header_index:], delimiter=delimiter))
        rows = parse_yaml(text, path).value
    except (RunbookError, csv.Error) as error:
        problem = error.message if isinstance(error, RunbookError) else f"{path}: {error}"
        hint = r"In YAML, write SQL01\PROD without quotes. " + _EXAMPLE
        raise InputFileError(f"the list of instances: {problem}", hint=hint) from None
    if not isinstance(rows, list) or not rows:
        raise InputFileError(f"{path} is not a list of instances", hint=_EXAMPLE)
    return rows


def group_by_instance(rows: Iterable[Any], path: str) -> list[SqlServerInstance]:
    """Combine the rows into instances, each with all its credentials and keys.

    Raises:
        InputFileError: there is no row, or rows are invalid. The message names the first 20.
    """
    instances: dict[str, SqlServerInstance] = {}
    problems: list[str] = []
    for number, row in enumerate(rows, 1):
        columns = _read_columns(row)
        if problem := _find_surplus_cells(row) or _find_problem(columns):
            problems.append(f"row {number}: {problem}")
            continue
        server, kind = columns["instance"], columns["kind"]
        name = re.sub(r"[^A-Za-z0-9._-]", "-", server)
        first_entry: SqlServerInstance = {
            "name": name,
            "instance": server,
            "kind": kind,
            "credentials": [],
            "keys": [],
        }
        instance = instances.setdefault(name.lower(), first_entry)
        if instance["instance"].lower() != server.lower() or instance["kind"] != kind:
            problems.append(
                f"row {number}: {server} ({kind}) does not go with the earlier row of"
                f" {instance['instance']} ({instance['kind']})"
            )
        if columns["credential"] not in instance["credentials"]:
            instance["credentials"].append(columns["credential"])
        if columns["key"] not in instance["keys"]:
            instance["keys"].append(columns["key"])
    if problems or not instances:
        summary = "; ".join(problems[:20]) or "it has no row"
        raise InputFileError(f"the list of instances {path}: {summary}", hint=_EXAMPLE)
    return list(instances.values())


def _find_surplus_cells(row: object) -> str:
    """Return a problem if a CSV row has cells under no column: the others may have shifted."""
    if isinstance(row, Mapping) and any(cell.strip(_PADDING) for cell in row.get(None, ())):
        return "it has more cells than the header (put a value with a comma in double quotes)"
    return ""


def _read_columns(row: object) -> dict[str, str]:
    """Return the cells of a row by column name, normalized. Other columns are ignored."""
    cells = row if isinstance(row, Mapping) else {}
    by_column = {str(name).strip().lower(): cell for name, cell in cells.items()}
    columns = {name: str(by_column.get(name) or "").strip() for name in COLUMNS}
    return {**columns, "kind": columns["kind"].lower().replace(" ", "-")}


def _find_problem(columns: Mapping[str, str]) -> str:
    """Return what is wrong with a row; empty if it is valid."""
    if missing := [name for name in COLUMNS if not columns[name]]:
        return f"{', '.join(missing)} missing"
    if columns["kind"] not in KINDS:
        suggestion = did_you_mean(columns["kind"], KINDS)
        return f"kind is {columns['kind']!r}, expected {', '.join(KINDS)}{suggestion}"
    for name, cell in columns.items():
        pattern = _NAME_PATTERNS.get(name)
        if _CONTROL.search(cell) or len(cell) > _MAX_CHARACTERS:
            return f"{name} holds a control character or is too long"
        if pattern and not pattern.fullmatch(cell):
            return f"{name} is {cell!r}, which is no name of {_NAME_EXAMPLES[name]}"
    return ""


DISCOVERIES: Final = (
    DiscoverySpec(
        "sqlserver.instances",
        discover_instances,
        (Parameter("file", "the list of instances", type="object"),),
    ),
)
