"""Read a file of inputs, and find the files and folders that inputs name.

A relative path counts from the file that has it. The current folder is searched, too, because
existing scripts rely on it.
"""

from __future__ import annotations

import filecmp
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from drengine.app.ambiguous_yaml import warn_of_ambiguities
from drengine.app.reporter import Reporter
from drengine.ceremony.domain_file import split_reference
from drengine.errors import InputError, InputFileError
from drengine.files import read_file
from drengine.model.canonical import Json
from drengine.model.known_inputs import KNOWN_INPUTS
from drengine.model.runbook import InputSpec, InputType, Runbook
from drengine.runbook.input_types import MistypedInput, require_unit
from drengine.runbook.inputs import FILES
from drengine.runbook.yaml import Tree, parse_yaml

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
        warn: is told of ambiguous YAML, which is then read and not refused.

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
    tree: Tree,
    *at: str | int,
    warn: Reporter | None = None,
) -> None:
    """Refuse values that were probably meant differently; `at` is their place in the file."""
    errors = {p[len(at)]: error for p, error in tree.ambiguous.items() if p[:-1][: len(at)] == at}
    for name, value in inputs.items():
        known = runbook.inputs.get(runbook.name_of(name)) if runbook else KNOWN_INPUTS.get(name)
        # `recover` has no runbook yet; `soak` is the only duration of its ways that isn't known.
        kind = known.type if known else InputType.DURATION if name == "soak" else InputType.STRING
        if name in errors and kind in _FREE_TEXTS:
            if warn is None:
                raise errors[name]
            warn_of_ambiguities([errors[name]], warn)
        try:
            require_unit(InputSpec(name, kind), value, strict=True)
        except MistypedInput as wrong:
            line = tree.place((*at, name)).value[0]
            raise InputError(f"{tree.file}:{line}: input '{name}': {wrong}") from None


def with_paths(
    inputs: Mapping[str, Json],
    file: Path | None,
    runbook: Runbook | None,
    *,
    for_workers: bool = False,
) -> dict[str, Json]:
    """Return the inputs that `file` has, with each path as `locate` finds it."""
    found = dict(inputs)
    for name, value in inputs.items():
        own = runbook.inputs.get(runbook.name_of(name)) if runbook else None
        if (spec := own or KNOWN_INPUTS.get(name)) is None:
            continue
        if spec.type in FILES and isinstance(value, Mapping) and "path" in value:
            found[name] = {**value, "path": locate(str(value["path"]), file)}
        elif not isinstance(value, str):
            continue
        elif spec.type in FILES:
            found[name] = locate(value, file)
        elif spec.type is InputType.SECRET and value.strip().startswith(_SECRET_FILE):
            path = value.strip().removeprefix(_SECRET_FILE)
            located = locate(path, file, may_be_absent=True)
            # A secret is not stored with the run, so a path that works on any machine is kept.
            is_here = not for_workers and Path(located) == Path(path).absolute()
            found[name] = _SECRET_FILE + (path if is_here or path.startswith("~") else located)
        elif ((own and own.means) or name) in _STRING_PATHS:
            found[name] = locate(value, file, may_be_absent=True)
    return found


def locate(text: str, file: Path | None, *, may_be_absent: bool = False) -> str:
    """Return the path that `text` means in `file`, or on the command line if that is None.

    Parameters:
        may_be_absent: leave a path unchanged if it is in neither folder; it is read later.

    Raises:
        InputError: both folders have it, with different content.
    """
    text = os.path.expanduser(text.strip())  # noqa: PTH111 - doesn't raise for an unknown user
    if not text or file is None or not file.is_file() or Path(text).is_absolute():
        return text  # a pipe is in no folder
    beside, here = file.absolute().parent / text, Path(text).absolute()
    first, second = _existing(beside), _existing(here)
    if first and second and not _is_same(first, second):
        raise InputError(
            f"'{text}' in {file} can mean {first} or {second}, and they differ",
            hint="Write the absolute path of the one that you mean.",
        )
    if first or second:
        return str(beside if first else here)
    return text if may_be_absent else str(beside)


def _existing(reference: Path) -> Path | None:
    path, _ = split_reference(reference)
    return path if os.path.exists(path) else None  # noqa: PTH110 - never raises


def _is_same(one: Path, other: Path) -> bool:
    try:
        if one.samefile(other):
            return True
        if one.is_dir() and other.is_dir():
            names = {each.name for folder in (one, other) for each in folder.iterdir()}
            return all(_is_same(one / name, other / name) for name in names)
        return filecmp.cmp(one, other, shallow=False)
    except OSError:
        return False
