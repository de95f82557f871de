"""Find and load runbooks, by path or by the name of a shipped one.

A sub-runbook is searched for in the folder of the runbook that uses it, then among the shipped
ones.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Final

from drengine.errors import InputFileError
from drengine.installation import runbook_folder
from drengine.model.catalogue import Catalogue
from drengine.model.ids import STEP_ID
from drengine.model.plan import PlanPart
from drengine.model.runbook import Runbook
from drengine.runbook.loader import load_planned, load_runbook
from drengine.runbook.suggest import did_you_mean

MAX_RUNBOOK_BYTES: Final = 256 * 1024
_SUFFIXES: Final = (".yaml", ".yml")
_MOST_CACHED: Final = 128


@dataclass(frozen=True, slots=True)
class Document:
    """The contents of a runbook file, its path, and the child runbooks that were chosen for it."""

    file: str
    text: bytes
    children: Mapping[str, Document] = field(default_factory=dict)

    @property
    def is_shipped(self) -> bool:
        """Whether it comes with drengine."""
        return Path(self.file).is_relative_to(runbook_folder())


def catalogue() -> Catalogue:
    """Return the actions, rules, facts and discoveries that runbooks can use."""
    from drengine.actions.registry import CATALOGUE  # noqa: PLC0415 - not needed to find files

    return CATALOGUE


def is_path(named: str) -> bool:
    """Return whether a runbook is given as a file, and not by its name."""
    path = Path(named)
    return path.suffix in _SUFFIXES or len(path.parts) > 1 or path.is_file()


def find_document(named: str, beside: Path | None = None) -> Document:
    """Read a runbook by its path or name; the folder `beside` is searched before the shipped ones.

    Raises:
        InputFileError: it doesn't exist, or cannot be read.
    """
    if is_path(named):
        return _read(Path(named))
    if beside is not None and (found := _find_in(beside, named)):
        return found
    return find_shipped(named)


def find_shipped(named: str) -> Document:
    """Return a shipped runbook.

    Raises:
        InputFileError: there is none of that name.
    """
    if STEP_ID.fullmatch(named) and (found := _find_in(runbook_folder(), named)):
        return found
    known = shipped()
    raise InputFileError(
        f"there is no runbook '{named}'{did_you_mean(named, known)}",
        hint=f"Give the path of a file, or one of: {', '.join(known)}",
    )


def _find_in(folder: Path, named: str) -> Document | None:
    for place in (folder / f"{named}.yaml", folder / named / "runbook.yaml"):
        if place.is_file():
            return _read(place)
    return None


def shipped() -> tuple[str, ...]:
    """Return the names of the shipped runbooks."""
    return tuple(
        sorted({path.stem if path.stem != "runbook" else path.parent.name for path in _files()})
    )


def _files() -> list[Path]:
    folder = runbook_folder()
    return sorted((*folder.glob("*.yaml"), *folder.glob("*/runbook.yaml")))


def roles_of_gates() -> tuple[str, ...]:
    """Return every role that a gate of a shipped runbook asks for."""
    known = Library(catalogue())
    gates = [step.gate for file in _files() for step in known.load(_read(file)).steps]
    return tuple(sorted({role for gate in gates if gate for role in gate.roles}))


def _read(path: Path) -> Document:
    try:
        with path.open("rb") as stream:
            text = stream.read(MAX_RUNBOOK_BYTES + 1)
    except OSError as error:
        raise InputFileError(
            f"reading runbook {path}: {error.strerror}", hint="Check the path."
        ) from None
    return Document(str(path), text)


# One daily check asks for the same few runbooks hundreds of times.
_load_shipped = lru_cache(maxsize=_MOST_CACHED)(load_runbook)
_load_planned = lru_cache(maxsize=_MOST_CACHED)(load_planned)


class Library:
    """Loads runbooks, and finds their children."""

    def __init__(
        self,
        known: Catalogue,
        beside: Path | None = None,
        children: Mapping[str, Document] | None = None,
    ) -> None:
        self._children = children or {}
        self._renamed: dict[str, Runbook] = {}
        self._catalogue = known
        self._beside = beside
        self._own: dict[bytes, Runbook] = {}

    def load(self, document: Document) -> Runbook:
        """Return the runbook in `document`.

        Raises:
            RunbookError: it is invalid; the error has line and column.
        """
        text, file = document.text, document.file
        if document.is_shipped:
            return _load_shipped(text, file, self._catalogue)
        if text not in self._own:  # an extension also depends on the runbook that it extends
            self._own[text] = load_runbook(text, file, self._catalogue, self.shipped)
        return self._own[text]

    def shipped(self, name: str) -> Runbook:
        """Return a shipped runbook, never a file of the same name.

        Raises:
            InputFileError: there is none of that name.
        """
        return self.load(find_shipped(name))

    def from_part(self, part: PlanPart) -> Runbook:
        """Return the runbook of a part of a plan, as it was approved."""
        return _load_planned(part.runbook_text, part.derived, self._catalogue)

    def by_name(self, name: str) -> Runbook:
        """Return a child runbook by its name.

        Raises:
            InputFileError: there is none of that name.
        """
        if name in self._renamed:
            return self._renamed[name]
        found = self.load(self._children.get(name) or self.find_child(name, self._beside))
        if found.name != name and found.name not in shipped():
            self._renamed[found.name] = found  # a plan knows the child by this name
        return found

    def find_child(self, name: str, beside: Path | None) -> Document:
        """Find a child. A file that replaces a shipped runbook and runs it isn't its own child."""
        found = find_document(name, beside)
        runs_itself = any(step.runbook == name for step in self.load(found).steps)
        return find_shipped(name) if runs_itself and name in shipped() else found
