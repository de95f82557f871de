"""Read the list of SQL Server instances that get their keys from an HSM through an EKM provider."""

import csv
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, StepContext
from drengine.common.errors import InputError, InputFileError, RunbookError
from drengine.common.text import UnknownEncoding, decode_text, format_names
from drengine.estate.consumers.sql_servers import (
    MANAGED_IDENTITY,
    PRIMARY,
    REQUIRED_COLUMNS,
    SECONDARY,
    RowProblem,
    find_header_problem,
    parse_servers,
)
from drengine.estate.document_shapes import SqlServerInstance, SqlServerInstances
from drengine.runbook.types.catalogue import Parameter
from drengine.runbook.yaml import parse_yaml

_EXAMPLE: Final = (
    r"One row a credential, in CSV: instance,kind,credential,key and below it"
    r" SQL01\PROD,standalone,sysadmin_ekm_cred,tde-key; as YAML, a list with these names. See"
    " drengine explain sqlserver-ekm-repoint"
)
_DELIMITER: Final = re.compile("[,;\t]")
_PADDING: Final = ' ",;\t\xa0'
_SURPLUS_CELLS: Final = RowProblem(
    "it has more cells than the header (put a value with a comma in double quotes)"
)


class _CsvRow(dict[str, str]):
    """The cells of a CSV row by heading, and the line of the file in which it begins."""

    def __init__(self, header: Sequence[str], cells: Sequence[str], line: int) -> None:
        super().__init__(zip(header, cells, strict=False))
        self.line = line
        # If cells are under no column, the others may have shifted.
        self.has_surplus_cells = any(cell.strip(_PADDING) for cell in cells[len(header) :])


async def discover_instances(ctx: StepContext) -> SqlServerInstances:
    """Return the listed instances: secondary replicas under `first`, all others under `then`.

    Without a file, the list is that of the signed `drengine.yaml`.

    Raises:
        InputError: there is no list, a name isn't in it, or it is unknown how an instance signs in.
        InputFileError: the list can't be parsed, has no row, or has invalid rows.
    """
    file = ctx.values.get("file")
    if file:
        path = str(file["path"])
        rows = _parse_rows(ctx.objects.get_object(str(file["sha256"])), path)
        instances = group_by_instance(rows, path)
    else:
        instances = list(ctx.signed.sql_servers)
    if not instances:
        raise InputError(
            "the input 'instances' is missing, and no kit names SQL Servers for this HSM",
            hint="Plan in the folder of drengine.yaml, or give a file with --input instances=FILE."
            f" {_EXAMPLE}",
        )
    secondaries = [instance for instance in instances if instance["kind"] == SECONDARY]
    if names := ctx.values.get("servers"):
        instances = _select(instances, names)
    # A runbook that passes only the file gives its client ID directly to the action.
    if "client_id" in ctx.values and not ctx.values["client_id"]:
        _require_sign_ins(instances)
    planned: SqlServerInstances = {
        "first": [instance for instance in instances if instance["kind"] == SECONDARY],
        "then": [instance for instance in instances if instance["kind"] != SECONDARY],
    }
    left_out = [secondary["instance"] for secondary in secondaries if secondary not in instances]
    if left_out and any(instance["kind"] == PRIMARY for instance in instances):
        planned["other_secondaries"] = left_out
    return planned


def _select(
    instances: Sequence[SqlServerInstance], names: Sequence[str]
) -> list[SqlServerInstance]:
    """Return the instances with these names; raise `InputError` if one isn't listed."""
    listed = [instance["instance"] for instance in instances]
    known = {name.lower() for name in listed}
    if unknown := [name for name in names if name.lower() not in known]:
        raise InputError(
            f"the input 'servers' has {format_names(unknown)}, which the list of instances lacks",
            hint=f"It has {format_names(listed)}. In a shell, quote a name with a backslash.",
        )
    wanted = {name.lower() for name in names}
    return [instance for instance in instances if instance["instance"].lower() in wanted]


def _require_sign_ins(instances: Sequence[SqlServerInstance]) -> None:
    if unknown := [instance["instance"] for instance in instances if "sign_in" not in instance]:
        raise InputError(
            f"the list doesn't say how the connector signs in on {format_names(unknown)}",
            hint="Give its application with --input client_id=ID, or add the column sign_in with a"
            f" client ID or {MANAGED_IDENTITY}.",
        )


def _parse_rows(data: bytes, path: str) -> list[Any]:
    """Return the rows of a CSV file, or the list in a YAML or JSON file.

    Raises:
        InputFileError: the file has none of these formats, or its header is wrong.
    """
    try:
        text = decode_text(data)
    except UnknownEncoding as error:  # a workbook, or what Excel saves as plain CSV
        raise InputFileError(
            f"the list of instances {path}: {error}", hint=f"Save it as CSV UTF-8. {_EXAMPLE}"
        ) from None
    # With their ends, two lines in a quoted cell stay apart.
    lines = text.splitlines(keepends=True)
    header_index = _find_header(lines, path)
    try:
        if header_index is not None:  # people and spreadsheets put titles above the header
            return list(_read_csv(lines, header_index, path))
        rows = parse_yaml(text, path).value
    except (RunbookError, csv.Error) as error:
        problem = error.message if isinstance(error, RunbookError) else f"{path}: {error}"
        hint = r"In YAML, write SQL01\PROD without quotes. " + _EXAMPLE
        raise InputFileError(f"the list of instances: {problem}", hint=hint) from None
    if not isinstance(rows, list) or not rows:
        raise InputFileError(f"{path} is not a list of instances", hint=_EXAMPLE)
    return rows


def _find_header(lines: Sequence[str], path: str) -> int | None:
    """Return the index of the first line that names two columns or more; None if it isn't CSV.

    Raises:
        InputFileError: that line lacks a required column.
    """
    for index, line in enumerate(lines):
        names = {cell.strip().strip(_PADDING).lower() for cell in _DELIMITER.split(line)}
        if len(names.intersection(REQUIRED_COLUMNS)) <= 1:
            continue
        if missing := [name for name in REQUIRED_COLUMNS if name not in names]:
            problem = f"the header in line {index + 1} has no column {', '.join(missing)}"
            raise InputFileError(f"the list of instances {path}: {problem}", hint=_EXAMPLE)
        return index
    return None


def _read_csv(lines: Sequence[str], header_index: int, path: str) -> Iterator[_CsvRow]:
    """Yield the rows below the header that aren't blank.

    Raises:
        InputFileError: the values of a column would be lost.
    """
    delimiter = _DELIMITER.findall(lines[header_index])[0]
    reader = csv.reader(lines[header_index:], delimiter=delimiter)
    header = [cell.strip(_PADDING) for cell in next(reader)]
    if problem := find_header_problem(header):
        text = f"the list of instances {path}: the header in line {header_index + 1} {problem}"
        raise InputFileError(text, hint=_EXAMPLE)
    lines_read = reader.line_num
    for cells in reader:
        if any(cell.strip(_PADDING) for cell in cells):
            yield _CsvRow(header, cells, header_index + lines_read + 1)
        lines_read = reader.line_num


def group_by_instance(rows: Sequence[Any], origin: str) -> list[SqlServerInstance]:
    """Combine the rows into instances, each with all its credentials and keys.

    Raises:
        InputFileError: there is no row, or rows are invalid. The message names the first 20.
    """
    instances, problems = parse_servers(rows)
    for number, row in enumerate(rows, 1):
        if isinstance(row, _CsvRow) and row.has_surplus_cells:
            problems[number] = _SURPLUS_CELLS
    if problems or not instances:
        listed = [
            f"{_locate_row(rows[number - 1], number)}: {problems[number].text}"
            for number in sorted(problems)[:20]
        ]
        summary = "; ".join(listed) or "it has no row"
        raise InputFileError(f"the list of instances {origin}: {summary}", hint=_EXAMPLE)
    return instances


def _locate_row(row: object, number: int) -> str:
    return f"line {row.line}" if isinstance(row, _CsvRow) else f"row {number}"


DISCOVERIES: Final = (
    DiscoverySpec(
        "sqlserver.instances",
        discover_instances,
        (
            Parameter("file", "the list of instances", required=False, type="object"),
            Parameter(
                "servers", "the names of the instances to keep", required=False, type="string_list"
            ),
            Parameter(
                "client_id",
                "the application of rows without `sign_in`",
                required=False,
                type="string",
            ),
        ),
    ),
)
