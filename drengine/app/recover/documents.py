"""Find inventories and security domains by their content: in folders, and in earlier runs."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from drengine.actions.lookup.inventory import INVENTORY_SCHEMA, parse_inventory
from drengine.app.connect import MAX_INPUT_BYTES
from drengine.app.plans.choose_inventory import ChosenInventory, as_inventory, read_back_to
from drengine.app.plans.past_run import past_lineage
from drengine.app.recover.backups import Backup
from drengine.app.status.recoveries import KnownRun, attempts_to_recover
from drengine.ceremony.documents.domain import DESCRIPTION_SCHEMA, MAX_DOMAIN_BYTES, describe_domain
from drengine.ceremony.documents.terraform import embedded_domains, is_terraform, preferred
from drengine.ceremony.domain_file import domain_reference, read_input_file, split_reference
from drengine.engine.core.fold import fold
from drengine.errors import DrError, InputFileError
from drengine.evidence.report.readiness import is_check, read_check
from drengine.files import is_litter
from drengine.journal.store import JournalStore
from drengine.model.backup_folders import (
    folder_time_ms,
    primary_url,
)
from drengine.model.canonical import Json, sha256_hex
from drengine.model.first_record import as_first_record
from drengine.model.ids import RunId, root_of
from drengine.model.inventory import SecurityDomainEntry
from drengine.model.lineage import Lineage, backups_for, lineage_of
from drengine.model.run import NEW_INVENTORY

_DEPTH: Final = 3
_MAX_FILES: Final = 10_000
_MAX_RUNS: Final = 200
_HEAD_BYTES: Final = 64
_BEFORE_JSON: Final = b"\xef\xbb\xbf\xff\xfe\0 \t\r\n"
"""Byte-order marks and whitespace. Other files, such as keys of custodians, are not read."""

_ARCHIVES: Final = (".zip", ".7z", ".gz", ".tgz", ".rar")

_SHARES: Final = "SharedKeys"
"""A member that every security domain has."""

_OF_DOMAIN: Final = (_SHARES, DESCRIPTION_SCHEMA)

_FIRST_MEMBERS: Final = ('"canaries"', '"EncData"')
"""Members near the beginning of an inventory and of a security domain."""


@dataclass(frozen=True, slots=True)
class Domain:
    """A security domain in a file.

    Attributes:
        hsm: its HSM in lower case, which only Terraform's state and the kit record.
        is_description: the file has only the public description.
    """

    path: str
    sha256: str
    required: int
    custodians: tuple[str, ...]
    hsm: str = ""
    is_description: bool = False


@dataclass(slots=True)
class Documents:
    """The documents and earlier runs that were found for one HSM, the most reliable first.

    Attributes:
        container_url: the backup container of the kit or of earlier runs; empty if unknown.
        identities: the identities with which they accessed it, the newest first.
        attempts: the runs that recover the HSM, or were meant to.
        unusable: damaged inventories and security domains, each with the reason.
        archives: archive files, which are not searched.
        lineage: its predecessors and restore points, from all inventories and earlier runs.
        reported: container and folder of each backup that a recovery took, and when it had ended.
        unsigned: the inventories of earlier runs that were set aside, because there is a kit.
        in_kit: yields the kit's inventories, the newest first.
    """

    name: str
    inventories: list[ChosenInventory] = field(default_factory=list)
    domains: list[Domain] = field(default_factory=list)
    container_url: str = ""
    container_source: str = "an earlier run"
    identities: list[str] = field(default_factory=list)
    attempts: list[KnownRun] = field(default_factory=list)
    unusable: list[str] = field(default_factory=list)
    archives: list[str] = field(default_factory=list)
    lineage: Lineage = field(default_factory=Lineage)
    reported: list[tuple[str, str, int]] = field(default_factory=list)
    unsigned: list[ChosenInventory] = field(default_factory=list)
    in_kit: Callable[[], Iterable[Path]] = tuple

    def recorded_backups(self, container_url: str) -> list[Backup]:
        """Return the backups that inventories and runs record in a container, the newest first."""
        known = [
            (url, folder, one.taken_ms)
            for one in self.inventories
            for url in one.containers[-1:]
            for folder in one.folders
        ]
        place = primary_url(container_url).rstrip("/").lower()
        latest_first = sorted((*known, *self.reported), key=lambda one: -one[2])
        ended = {folder: at_ms for url, folder, at_ms in latest_first if url.lower() == place}
        return [
            Backup(folder, folder_time_ms(folder) or 0, ended[folder], 0, is_listed=False)
            for folder in backups_for(self.name, ended, self.lineage).usable
        ]

    def cancelled_inputs(self, run: str) -> Mapping[str, Any]:
        """Return the inputs of a cancelled recovery, whose HSM can be reused; else nothing."""
        cancelled = {known.run: known.inputs for known in self.attempts if known.is_cancelled}
        return cancelled.get(RunId(run), {})

    def add_from_kit(self, *times_ms: int | None) -> None:
        """Add the kit's inventories, back to the first that was taken before all these times."""
        for found in read_back_to(self.in_kit(), self.name, times_ms, self._note_unusable):
            if found not in self.inventories:
                self._read(Path(found.path))

    def _note_unusable(self, why: str) -> None:
        if why not in self.unusable:
            self.unusable.append(why)

    def add_folders(self, places: Iterable[Path]) -> None:
        """Add the inventories and security domains in files and folders."""
        for path in _files(places, self.unusable):
            if path.suffix.lower() in _ARCHIVES:
                self.archives.append(str(path))
                continue
            with suppress(DrError):
                self._read(path)

    def add_named(self, given: Mapping[str, Json]) -> None:
        """Add the files that the user named as inputs.

        Raises:
            InputFileError: one cannot be read, or is not the expected document.
            DomainError: a file of Terraform has no security domain for this HSM.
        """
        expected = {
            "sd_file": "a security-domain file",
            "inventory": f"an inventory of {self.name}",
        }
        if isinstance(path := given.get("sd_file"), str):
            domain_reference(path, self.name)  # explains what is wrong with a file of Terraform
        for name, what in expected.items():
            if isinstance(path := given.get(name), str) and not self.add_file(Path(path), name):
                why = f" ({self.unusable.pop()})" if self.unusable else ""
                raise InputFileError(
                    f"input '{name}': {path} is not {what}{why}; nothing was changed"
                )

    def add_file(self, path: Path, name: str) -> bool:
        """Add a file, and return whether it can be an input of this name.

        Raises:
            InputFileError: it cannot be read.
        """
        self._read(path)
        found = self.domains if name == "sd_file" else self.inventories
        return any(one.path == str(path.absolute()) for one in found)

    def add_domain_files(self, places: Iterable[Path], sha256: str) -> None:
        """Add only the copies of one security domain from folders; any, without a digest."""
        nearby = Documents(self.name)
        nearby.add_folders(places)
        self.domains += [domain for domain in nearby.domains if sha256 in ("", domain.sha256)]

    def add_runs(self, store: JournalStore, *, with_inventories: bool = True) -> None:
        """Add the documents and inputs of the HSM's earlier runs.

        If a recovery created this HSM, its security domain, container and identity apply, too.
        """
        named, name = len(self.inventories), self.name.lower()
        self.lineage |= past_lineage(store, self.name)
        self.attempts = attempts_to_recover(store, self.name)
        rows = store.runs()
        roots = [row for row in rows if root_of(row.run) == row.run]
        for row in roots[:_MAX_RUNS]:
            with suppress(DrError):  # `drengine journal verify` names a damaged run
                given = as_first_record(next(store.read(row.run)))["inputs"]
                hsms = ("source_hsm", "target_hsm", "hsm")
                if name in {str(given.get(one)).lower() for one in hsms}:
                    self._add_run(store, row.run, given)
                if name == str(given.get("target_hsm")).lower():
                    runs = (one.run for one in rows if root_of(one.run) == row.run)
                    self._add_closing_inventory(store, runs)
        if not with_inventories:
            self.inventories, self.unsigned = self.inventories[:named], self.inventories[named:]

    def _add_run(self, store: JournalStore, run: RunId, given: Mapping[str, Any]) -> None:
        taken = read_check(store.read(run)).inventory if is_check(store.read(run)) else ""
        for file in ({"sha256": taken}, given.get("inventory"), given.get("sd_file")):
            sha256 = str((file or {}).get("sha256"))
            if store.has_object(sha256):
                self._add(store.get_object(sha256), _path_of(store, file or {}, sha256))
        is_target = str(given.get("target_hsm")).lower() == self.name.lower()
        url = _written_container(given) if is_target else str(given.get("container_url") or "")
        self.container_url = self.container_url or primary_url(url)
        if identity := given.get("storage_identity"):
            self.identities.append(str(identity))

    def _add_closing_inventory(self, store: JournalStore, runs: Iterable[RunId]) -> None:
        """Add the closing inventory and the backups that a recovery or a child run of it took."""
        for run in runs:
            inputs = as_first_record(next(iter(store.read(run))))["inputs"]
            if not inputs.keys().isdisjoint(("group", "consumer")):
                continue  # there can be hundreds of these, and none takes an inventory
            for step in fold(store.read(run)).steps.values():
                if isinstance(taken_ms := step.outputs.get("taken_ms"), int) and taken_ms:
                    folder = str(step.outputs.get("folder"))
                    self.reported.append((_written_container(inputs), folder, taken_ms))
                sha256 = str(step.outputs.get("sha256"))
                if step.outputs.get(NEW_INVENTORY) and store.has_object(sha256):
                    self._add(store.get_object(sha256), store.object_path(sha256))

    def _read(self, path: Path) -> None:
        self._add(read_input_file(path, "the file", max_bytes=MAX_INPUT_BYTES), path.absolute())

    def _add_domain(self, data: bytes, path: str, hsm: str = "") -> None:
        found = describe_domain(data)
        facts = (found["sha256"], found["required"], tuple(found["custodians"]))
        self.domains.append(Domain(path, *facts, hsm, found["sha256"] != sha256_hex(data)))

    def _add_terraform(self, data: bytes, path: Path) -> None:
        """Add each domain; the path alone stands for the one that a plan would choose."""
        found = embedded_domains(data)
        usual = preferred(found, self.name)
        for one in sorted(found, key=lambda one: one is not usual):
            self._add_domain(one.data, str(path) if one is usual else f"{path}#{one.name}", one.hsm)

    def _add(self, data: bytes, path: Path) -> None:
        """Add a document if it is a complete inventory or security domain."""
        try:
            if _contains(data, f'"{INVENTORY_SCHEMA}"'):  # advice in reports has it without quotes
                doc = parse_inventory(data, str(path))
                found = as_inventory(doc, str(path))
                if str(found.hsm.get("name")).lower() == self.name.lower():
                    self.inventories.append(found)
                    self.lineage |= lineage_of(doc)
            elif _contains(data, _SHARES) and is_terraform(data):
                self._add_terraform(data, path)
            elif len(data) <= MAX_DOMAIN_BYTES and any(_contains(data, one) for one in _OF_DOMAIN):
                self._add_domain(data, str(path))
            elif any(_contains(data, text) for text in _FIRST_MEMBERS) and not _is_complete(data):
                self.unusable.append(f"{path}: it was cut off")
        except DrError as error:
            self.unusable.append(f"{path}: {error.message.removeprefix(f'{path}: ')}")


def _written_container(inputs: Mapping[str, Any]) -> str:
    """Return the container to which a run has backed up its target."""
    return str(inputs.get("target_container_url") or inputs.get("container_url") or "").rstrip("/")


def _files(places: Iterable[Path], unusable: list[str]) -> Iterator[Path]:
    """Yield files that may hold JSON, no deeper than three folders; hidden folders are left out.

    Parameters:
        unusable: notes where the search ended early, because there are too many files.
    """
    left = _MAX_FILES
    for place in places:
        if split_reference(place)[0].is_file():
            yield place
        for folder, below, names in os.walk(place):
            depth = len(Path(folder).relative_to(place).parts)
            below[:] = sorted(one for one in below if one[0] != "." and depth < _DEPTH)
            for path in (Path(folder) / name for name in sorted(names)):
                if not left:
                    more = f"{path} and what follows: only {_MAX_FILES:,} files are looked at"
                    unusable.append(more)
                    return
                left -= 1
                if path.suffix.lower() in _ARCHIVES or _may_be_json(path):
                    yield path


def _may_be_json(path: Path) -> bool:
    with suppress(OSError):
        found = path.stat()
        if stat.S_ISREG(found.st_mode) and found.st_size <= MAX_INPUT_BYTES and not is_litter(path):
            with path.open("rb") as stream:
                head = stream.read(_HEAD_BYTES).lstrip(_BEFORE_JSON).replace(b"\0", b"")
            return head.startswith((b"{", b'"{'))  # `terraform output -json NAME` writes a string
    return False


def _contains(data: bytes, text: str) -> bool:
    """Return whether a text appears in a file that is encoded as UTF-8 or UTF-16."""
    return any(text.encode(encoding) in data for encoding in ("utf-8", "utf-16-le", "utf-16-be"))


def _is_complete(data: bytes) -> bool:
    return data.rstrip(_BEFORE_JSON).endswith(b"}")


def _path_of(store: JournalStore, file: Mapping[str, Any], sha256: str) -> Path:
    """Return the file that a run was given if it is unchanged, else the stored copy."""
    with suppress(DrError):
        path = Path(str(file.get("path") or ""))
        if sha256_hex(read_input_file(path, "the file", max_bytes=MAX_INPUT_BYTES)) == sha256:
            return path
    return store.object_path(sha256)


def choose_domain(
    found: Sequence[Domain], inventory: ChosenInventory | None, name: str
) -> Domain | None:
    """Return the security domain of an HSM; None if it cannot be distinguished from others.

    It is identified by the inventory, by Terraform's state or by its file name. The
    custodians are not enough: they may hold the security domains of several HSMs.
    """
    recorded: SecurityDomainEntry = inventory.domain if inventory else {}
    found = sorted(found, key=lambda one: one.is_description)
    if recorded:
        if same := [one for one in found if one.sha256 == recorded.get("sha256")]:
            return same[0]
        custodians = (recorded.get("required"), recorded.get("custodians"))
        found = [one for one in found if (one.required, list(one.custodians)) == custodians]
    own = [one for one in found if one.hsm == name.lower()]
    foreign = {one.sha256 for one in found if one.hsm}
    found = own or [one for one in found if one.sha256 not in foreign]
    known = {one.sha256: one for one in reversed(found)}
    pattern = re.compile(rf"(?<![a-z0-9]){re.escape(name)}(?![a-z0-9])", re.IGNORECASE)
    named = {key: one for key, one in known.items() if pattern.search(Path(one.path).name)}
    only = list((named or known).values())
    return only[0] if len(only) == 1 else None
