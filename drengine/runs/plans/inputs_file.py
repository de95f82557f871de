"""Read a file of inputs, and find the files and folders that inputs name.

A relative path counts from the file that has it. The current folder is searched, too, because
existing scripts rely on it.
"""

import filecmp
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from drengine.ceremony.domain_file import split_reference
from drengine.common.canonical_json import Json
from drengine.common.errors import InputError, InputFileError
from drengine.common.files import read_file
from drengine.host.ambiguous_yaml import warn_of_ambiguities
from drengine.host.reporter import Reporter
from drengine.runbook.input_types import MistypedInput, require_unit
from drengine.runbook.inputs import FILES
from drengine.runbook.types.known_inputs import KNOWN_INPUTS
from drengine.runbook.types.runbook import InputSpec, InputType, Runbook
from drengine.runbook.yaml import YamlTree, parse_yaml

_MAX_BYTES: Final = 256 * 1024
_SECRET_FILE: Final = "file:"  # noqa: S105 - the prefix of a reference
_FREE_TEXTS: Final = (InputType.STRING, InputType.STRING_LIST, *FILES)
_STRING_PATHS: Final = ("register", "terraform")
"""These inputs are paths, but have the type string, because a run must not store their content."""


def read_inputs(
    file: Path | None,
    typed: Mapping[str, Json],
    runbook: Runbook | None = None,
    *,
    warn: Reporter | None = None,
) -> dict[str, Json]:
    """Return the inputs of a file, overridden by the typed ones, with their paths resolved.

    Parameters:
        runbook: says which inputs are paths. Without one, the standard inputs are assumed.
        warn: if set, ambiguous YAML is reported to it and then read, instead of being refused.

    Raises:
        InputError: the file is invalid, or a path in it is ambiguous.
    """
    if file is None:
        return with_paths(typed, None, runbook)
    file = Path(locate(str(file), None))
    text = read_file(file, "inputs", max_bytes=_MAX_BYTES, allow_pipe=True)
    tree = parse_yaml(text, str(file))
    if not isinstance(tree.value, dict):
        raise InputFileError(f"{file}: expected an object of inputs, NAME: VALUE")
    used = {name: value for name, value in tree.value.items() if name not in typed}
    refuse_ambiguous(used, runbook, tree, warn=warn)
    return with_paths(used, file, runbook) | with_paths(typed, None, runbook)


def refuse_ambiguous(
    inputs: Mapping[str, Json],
    runbook: Runbook | None,
    tree: YamlTree,
    *at: str | int,
    warn: Reporter | None = None,
) -> None:
    """Refuse inputs in a YAML file that were probably meant differently than they are read.

    Parameters:
        at: the path of keys and indexes to the inputs in `tree`; empty for the top level.
        warn: if set, ambiguous YAML is reported to it instead of being refused.

    Raises:
        RunbookError: the YAML of a text or file input is ambiguous.
        InputError: a duration is a number without a unit.
    """
    depth = len(at)
    errors = {
        place[depth]: error for place, error in tree.ambiguous.items() if place[:-1][:depth] == at
    }
    for name, value in inputs.items():
        spec = runbook.inputs.get(runbook.name_of(name)) if runbook else KNOWN_INPUTS.get(name)
        if spec:
            input_type = spec.type
        elif name == "soak":
            # `recover` has no runbook yet, and this is its only duration that isn't a known input.
            input_type = InputType.DURATION
        else:
            input_type = InputType.STRING
        if name in errors and input_type in _FREE_TEXTS:
            if warn is None:
                raise errors[name]
            warn_of_ambiguities([errors[name]], warn)
        try:
            require_unit(InputSpec(name, input_type), value, strict=True)
        except MistypedInput as error:
            line = tree.place((*at, name)).value[0]
            raise InputError(f"{tree.file}:{line}: input '{name}': {error}") from None


def with_paths(
    inputs: Mapping[str, Json],
    file: Path | None,
    runbook: Runbook | None,
    *,
    for_workers: bool = False,
) -> dict[str, Json]:
    """Return the inputs with each relative path resolved against the folder of `file`.

    This covers files, secrets given as `file:PATH`, and the inputs `register` and `terraform`. A
    path that exists only in the current folder is resolved against that.

    Parameters:
        file: the file that has the inputs; None if they were typed.
        for_workers: the inputs are for fleet workers, so a secret's path doesn't stay relative to
            the current folder.

    Raises:
        InputError: both folders have a path, with different content.
    """
    resolved = dict(inputs)
    for name, value in inputs.items():
        declared = runbook.inputs.get(runbook.name_of(name)) if runbook else None
        spec = declared or KNOWN_INPUTS.get(name)
        if spec is None:
            continue
        if spec.type in FILES and isinstance(value, Mapping) and "path" in value:
            resolved[name] = {**value, "path": locate(str(value["path"]), file)}
        elif not isinstance(value, str):
            continue
        elif spec.type in FILES:
            resolved[name] = locate(value, file)
        elif spec.type is InputType.SECRET and value.strip().startswith(_SECRET_FILE):
            path = value.strip().removeprefix(_SECRET_FILE)
            located = locate(path, file, may_be_absent=True)
            # A secret is not stored with the run, so a path that works on any machine is kept.
            is_here = not for_workers and Path(located) == Path(path).absolute()
            is_portable = is_here or path.startswith("~")
            resolved[name] = _SECRET_FILE + (path if is_portable else located)
        elif ((declared and declared.means) or name) in _STRING_PATHS:
            resolved[name] = locate(value, file, may_be_absent=True)
    return resolved


def locate(text: str, file: Path | None, *, may_be_absent: bool = False) -> str:
    """Return the path that `text` means in `file`, or on the command line if that is None.

    A relative path in a file is looked up in that file's folder, and then in the current folder.

    Parameters:
        may_be_absent: leave a path unchanged if it is in neither folder; it is read later.

    Raises:
        InputError: the file's folder and the current folder both have it, with different content.
    """
    text = os.path.expanduser(text.strip())  # noqa: PTH111 - doesn't raise for an unknown user
    if not text or file is None or not file.is_file() or Path(text).is_absolute():
        return text  # a pipe is in no folder
    beside_file = file.absolute().parent / text
    in_current = Path(text).absolute()
    found_beside = _path_if_exists(beside_file)
    found_here = _path_if_exists(in_current)
    if found_beside and found_here and not _has_same_content(found_beside, found_here):
        raise InputError(
            f"'{text}' in {file} can mean {found_beside} or {found_here}, and they differ",
            hint="Write the absolute path of the one that you mean.",
        )
    if found_beside:
        return str(beside_file)
    if found_here:
        return str(in_current)
    return text if may_be_absent else str(beside_file)


def _path_if_exists(reference: Path) -> Path | None:
    """Return the path of a reference, without any `#NAME` suffix; None if it doesn't exist."""
    path, _ = split_reference(reference)
    return path if os.path.exists(path) else None  # noqa: PTH110 - never raises


def _has_same_content(first: Path, second: Path) -> bool:
    """Return whether two files, or two folders at every depth, are equal; false on a read error."""
    try:
        if first.samefile(second):
            return True
        if first.is_dir() and second.is_dir():
            names = {child.name for folder in (first, second) for child in folder.iterdir()}
            return all(_has_same_content(first / name, second / name) for name in names)
        return filecmp.cmp(first, second, shallow=False)
    except OSError:
        return False
