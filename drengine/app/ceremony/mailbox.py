"""Receive and send one person's ceremony messages, through the kit or as carried files."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from threading import Thread
from typing import Final, NamedTuple

from drengine.app.kit.kit import Kit
from drengine.app.kit.messages import (
    Reply,
    new_replies,
    newest_call,
    open_calls,
    read_call_file,
    send_reply,
)
from drengine.ceremony.crypto.certificates import thumbprint_of
from drengine.ceremony.crypto.recover import load_exchange_certificate
from drengine.ceremony.documents.contribution import SHARE_TYPE
from drengine.ceremony.documents.request import REQUEST_TYPE
from drengine.ceremony.documents.result import type_of
from drengine.errors import CeremonyError, DrError, InputFileError
from drengine.files import UNFINISHED, is_litter, read_file, replace_file
from drengine.kit.call import MAX_CALL_FILE_BYTES
from drengine.kit.config import OFFLINE
from drengine.model.times import HOUR_MS
from drengine.system import CARRIED_MODE, FOLDER_MODE, O_NONBLOCK
from drengine.text import utf8_bytes

_KINDS: Final = {REQUEST_TYPE: Reply.CEREMONY_REQUEST, SHARE_TYPE: Reply.SHARE}
_OUTDATED_MS: Final = 24 * HOUR_MS
_POLLS_PER_RETRY: Final = 10


class Need(NamedTuple):
    """A `CeremonyCall`, with what its `Call` says about the root run."""

    root: str
    run_class: str
    operator: str
    run: str
    step: str
    target: str
    domain: str
    certificate: str
    rejected: str = ""
    at_ms: int = 0

    @property
    def exchange(self) -> str:
        """The thumbprint, computed from the certificate itself; empty until there is one."""
        pem = self.certificate.encode()
        return thumbprint_of(load_exchange_certificate(pem)) if pem else ""


class Message(NamedTuple):
    """An unverified request or share."""

    name: str
    data: bytes
    is_carried: bool


@dataclass(slots=True)
class Mailbox:
    """Follows the call for one ceremony; `need` is None until one is known."""

    kit: Kit
    need: Need | None = None
    _carried: dict[Reply, list[Message]] = field(default_factory=dict)
    _carried_run: str = ""
    _seen: set[str] = field(default_factory=set)
    _retry: Thread | None = None
    _failed_polls: int = 0

    def __post_init__(self) -> None:
        for folder in (self.inbox, self.folder / "out"):
            try:
                folder.mkdir(mode=FOLDER_MODE, parents=True, exist_ok=True)
            except OSError as error:
                hint = "Check the permissions and the free space there."
                raise InputFileError(f"creating {folder}: {error.strerror}", hint=hint) from None
        self._new_files()  # those of earlier ceremonies must not choose the run

    @property
    def folder(self) -> Path:
        """This person's folder for ceremonies."""
        return self.kit.home.folder.absolute() / "ceremony"

    @property
    def inbox(self) -> Path:
        """Where carried files can be saved while the command runs."""
        return self.folder / "in"

    @property
    def channel(self) -> str:
        """The kind of ceremony that the owner signed."""
        return self.kit.content.config.ceremony or OFFLINE

    @property
    def domain(self) -> str:
        """The SHA-256 of the security domain."""
        return self.need.domain if self.need else str(self.kit.content.domain["sha256"])

    def needs(self) -> list[Need]:
        """Return the ceremonies that runs call for, the newest first."""
        kit, own = self.kit, self.kit.content.domain["sha256"]
        # Without the kit, this machine may never have seen the end of an earlier run.
        since_ms = kit.home.clock().now_ms() - _OUTDATED_MS
        known = self._carried_run or (self.need and self.need.root)
        calls = [newest_call(kit, known)] if known else open_calls(kit)
        return [
            Need(
                call.run,
                call.run_class,
                call.operator,
                one.run,
                one.step,
                one.target,
                one.domain or own,
                one.certificate,
                one.rejected,
                call.at_ms,
            )
            for call in calls
            if call and (kit.problem is None or call.at_ms > since_ms or known)
            for one in call.ceremonies
        ]

    def refresh(self) -> Need | None:
        """Read new files and the current call.

        Raises:
            CeremonyError: the run no longer calls for this ceremony.
        """
        self._failed_polls = self._failed_polls + 1 if self.kit.problem else 0
        is_due = self._failed_polls % _POLLS_PER_RETRY == 1
        # In the background, because a kit that hangs must not delay carried files.
        if is_due and not (self._retry and self._retry.is_alive()):
            self._retry = Thread(target=self.kit.is_reachable, daemon=True)
            self._retry.start()
        for path in self._new_files():
            self.carry(path)
        before, found = self.need, self.needs()
        if before and self._carried_run in ("", before.root):
            found = [one for one in found if (one.root, one.target) == (before.root, before.target)]
            if not found:
                raise CeremonyError(
                    f"the recovery of {before.target} no longer needs this ceremony",
                    hint=f"It has its restore blob, or it has ended. Ask {before.operator}.",
                )
        self.need = next(iter(found), None)
        return self.need

    def carry(self, path: Path) -> None:
        """Take a carried call, request or share. Any other file is named and skipped."""
        try:
            data = utf8_bytes(read_file(path, "the file", max_bytes=MAX_CALL_FILE_BYTES)).strip()
            if kind := _KINDS.get(type_of(data)):
                self._carried.setdefault(kind, []).append(Message(str(path), data, is_carried=True))
            elif (call := read_call_file(self.kit, path)).ceremonies:
                self._carried_run = call.run
            elif call.needs_code:
                why = (
                    "its sender is unverified, so two people must first approve it with"
                    " 'drengine approve FILE'. Then ask for the new request.json"
                )
                self.skip(str(path), why)
            else:
                self.skip(str(path), "it doesn't ask for a ceremony")
        except DrError as error:
            self.skip(str(path), error.message.replace(str(path), "it"))

    def receive(self, kind: Reply, *, from_kit: bool = True) -> Iterator[Message]:
        """Yield each new message of a kind, once."""
        yield from self._carried.pop(kind, ())
        if from_kit and self.need:
            for name, data in new_replies(self.kit, self.need.root, kind, self._seen):
                yield Message(f"{name} in the kit", data, is_carried=False)

    def send(self, kind: Reply, data: bytes) -> bool:
        """Write a message to the kit; return False if it must be carried."""
        need = None if self.kit.problem else self.need
        return need is not None and send_reply(self.kit, need.root, kind, data)

    def save(self, name: str, data: bytes) -> Path:
        """Write a message as a file to carry."""
        replace_file(
            path := self.folder / "out" / name, data, "the file to carry", mode=CARRIED_MODE
        )
        return path

    def skip(self, name: str, why: str) -> None:
        """Name a bad message. Unlike `Kit.skip`, many of them don't disable the kit."""
        self.kit.reporter.notice(f"⚠ Skipped {name}: {why}.")

    def _new_files(self) -> list[Path]:
        found = []
        for path in sorted(self.inbox.glob("*")):
            with suppress(OSError):
                # A file that was still being copied is read again. Windows sets the size first, its
                # ctime is the time of creation, and the file can't be opened until it is complete.
                status = path.stat()
                mark = f"{path} {status.st_size} {status.st_ctime_ns} {status.st_mtime_ns}"
                mark += f" {_can_open(path)}"
                if not (mark in self._seen or is_litter(path) or path.name.startswith(UNFINISHED)):
                    self._seen.add(mark)
                    found.append(path)
        return found


def _can_open(path: Path) -> bool:
    with suppress(OSError):
        os.close(os.open(path, os.O_RDONLY | O_NONBLOCK))
        return True
    return False
