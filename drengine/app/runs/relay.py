"""Carry a run's calls to people, and their replies back, while a process drives it.

The exchange folder and the kit have a thread each, so that carried files still work while a share
hangs. No failure here stops the run.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from threading import Event, Lock, Thread
from typing import Final

from drengine.app.decisions.deliver import is_ceremony_result
from drengine.app.kit.kit import Kit
from drengine.app.kit.lock import is_lock
from drengine.app.kit.messages import (
    Reply,
    follow_carried_versions,
    is_call_damaged,
    new_replies,
    newest_call,
)
from drengine.app.kit.run_link import CALL_FILE, exchange_folder
from drengine.app.kit.storage import Folder
from drengine.app.reporter import SILENT
from drengine.app.run_versions import add_newer_versions
from drengine.app.runs.calls import announce, call_of, close_ended_calls, contacts_for
from drengine.app.runs.replies import DECISIONS, Replies
from drengine.app.runs.unverified import UnverifiedSender
from drengine.app.status.command_prefix import for_someone_else
from drengine.app.status.view import Follower
from drengine.errors import DrError, KitRefused, KitUnavailable, StoreFailed
from drengine.journal.store import JournalStore
from drengine.kit.call import Call, CeremonyCall
from drengine.model.kit_version import KIT_VERSION
from drengine.model.plan import Plan
from drengine.text import one_line
from drengine.trust.signatures import Signer

_FOLDER_SECONDS: Final = 0.5
_KIT_SECONDS: Final = 1.0
_OUTAGE_SECONDS: Final = 10.0
_CHECK_SECONDS: Final = 15.0
_WAIT_SECONDS: Final = 3.0
_MAX_REFUSALS: Final = 20
_NOT_SENT: Final = (
    "⚠ Without a key, requests don't reach approvers through the kit."
    " Write each one to a file: drengine approval request RUN STEP --out FILE"
)
# Only for runs that don't follow the kit: those of an earlier release, or with --approvers.
_NOBODY_LEFT: Final = (
    "⚠ None of this run's approvers can give the next approval, and people who joined later don't"
    " count. Unless the gate allows break-glass, cancel the run and plan again."
)


_NO_CUSTODIANS: Final = (
    "⚠ Custodians can't be called through the kit, because two people haven't approved a gate for"
    " this key. Have an owner admit you as an operator, and run this command again. Or hold the"
    " ceremony with files: drengine ceremony --help"
)


class Relay:
    """The messages of one root run. Without a key of either kind it only takes replies."""

    def __init__(
        self,
        kit: Kit,
        store: JournalStore,
        plan: Plan,
        signer: Signer | None,
        unverified: UnverifiedSender | None = None,
    ) -> None:
        self._unverified = unverified
        self._store, self._plan, self._signer, self._reporter = store, plan, signer, kit.reporter
        # Each thread needs its own outage state, and the journal's copy uses that of `kit`.
        self._remote = replace(kit, reporter=SILENT, skipped={})
        self._local = replace(self._remote, skipped={}, problem=KitUnavailable("it is not read"))
        self._folder = exchange_folder(kit.home.folder, plan.run_id)
        self._follower = Follower(store, plan.run_id)
        self._replies, self._submitting = Replies(self._local, store, plan.run_id), Lock()
        self._call: Call | None = None
        self._announced: Call | None = None
        self._seen: dict[CeremonyCall | None, set[str]] = {}
        self._opened, self._version, self._next_check, self._is_down = kit, 0, 0.0, False
        self._refusals = 0

    @contextmanager
    def running(self) -> Iterator[None]:
        """Take the replies that are there, relay while the block runs, then send the last call."""
        if signer := self._signer:
            self._try(lambda: close_ended_calls(self._local, self._store, signer))
        elif sender := self._unverified:
            self._try(lambda: sender.close_ended_calls(self._local, self._store))
        self._try(self._take_carried_replies)  # the kit's first round needs the call
        with (
            self._repeating(self.use_kit, self._kit_pause),
            self._repeating(self.use_folder, lambda: _FOLDER_SECONDS),
        ):
            yield

    def use_folder(self) -> None:
        """Take carried replies, and sign a new call if the run needs something else now."""
        call = self._take_carried_replies()
        if call and self._unverified:
            call = self._unverified.with_stage(self._store, self._follower.view, call)
        if call is None or call == self._announced:
            return
        # People take a repeated call as the sign that their answer wasn't accepted.
        if self._has_unread_decisions() and call == self._last_call(call.run):
            return
        if self._signer:
            announce(self._local, call, self._signer)
        elif self._unverified:
            self._unverified.announce(self._local, self._store, self._follower.view, call)
        else:
            return
        self._announced = call
        for line in contacts_for(self._local.content.people, call, self._reporter.is_news):
            self._reporter.notice(line)

    def _last_call(self, run: str) -> Call | None:
        if self._unverified:
            return self._unverified.last_call(self._local, run)
        return newest_call(self._local, run)

    def _take_carried_replies(self) -> Call | None:
        """Submit the replies in the exchange folder; return the call, if the run has started."""
        view, version = self._follower.view, self._local.version.number
        if self._follower.advance():
            self._call = None
        if not view.states:
            return None
        if version != self._version:
            add_newer_versions(self._store, view.root_run, self._local.chain)
            # An answer that was refused may be from a person who is admitted now.
            self._seen.pop(None, None)
            self._call, self._version = None, version
            self._announced = None  # approvers refuse a file that lacks a removal
        self._call = call = self._call or call_of(self._local, self._store, self._plan, view)
        self._warn_if_unanswerable(call)
        if call.is_open and self._folder.is_dir():
            for name in Folder(self._folder).names(""):
                if name != CALL_FILE:
                    self._take_file(self._folder / name, call)
        return call

    def _has_unread_decisions(self) -> bool:
        return any(signal.kind in DECISIONS for signal in self._follower.view.inbox)

    def use_kit(self) -> None:
        """Upload the calls, and take the kit's replies."""
        kit, call = self._remote, self._call
        kit.flush()
        if call is None:
            return
        if time.monotonic() >= self._next_check:
            self._next_check = time.monotonic() + _CHECK_SECONDS
            self._follow_versions()  # also between gates: a revoked key's approval may be unused
            is_damaged = self._unverified.is_call_damaged if self._unverified else is_call_damaged
            if call.is_open and is_damaged(kit, call.run):
                self._reporter.warning(
                    "⚠ The request in the kit was removed or changed. Writing it again."
                )
                self._announced = None
        if not call.is_open:
            return
        for ceremony in (*([None] if call.gates else []), *_waiting(call)):
            kind = Reply.CEREMONY_RESULT if ceremony else Reply.DECISION
            seen = self._seen.setdefault(ceremony, set())
            for name, data in new_replies(kit, call.run, kind, set(seen)):
                self._follow_versions()  # its signer may just have been removed
                self._submit(f"{name} in the kit", data, ceremony)
                seen.add(name)
        self._report_outage()

    def _follow_versions(self) -> None:
        self._remote.refresh()
        if self._remote.version.number > self._local.version.number:
            self._opened.chain = self._local.chain = self._remote.chain

    def _report_outage(self) -> None:
        was_down, self._is_down = self._is_down, self._remote.problem is not None
        if self._is_down and not was_down:
            how = for_someone_else(
                "Approvers run 'drengine approve FILE'; custodians and the combiner run"
                " 'drengine ceremony --file FILE'."
            )
            self._reporter.warning(
                f"⚠ Requests can't pass through the kit. Send {self._folder / CALL_FILE} to the"
                f" people who are needed, and save their answers in the same folder. {how}"
            )
        elif was_down and not self._is_down:
            self._reporter.warning("✓ Requests pass through the kit again.")

    def _kit_pause(self) -> float:
        return _OUTAGE_SECONDS if self._remote.problem else _KIT_SECONDS

    def _take_file(self, path: Path, call: Call) -> None:
        stat = path.lstat()
        version = f"{path}:{stat.st_size}:{stat.st_mtime_ns}"  # it may still be being copied
        for ceremony in (None, *_waiting(call)):
            seen = self._seen.setdefault(ceremony, set())
            if stat.st_size and version not in seen:
                data = Folder(path.parent).read(path.name) or b""
                if is_lock(data):
                    self._take_versions(path)
                elif is_ceremony_result(data) == bool(ceremony):
                    self._submit(str(path), data, ceremony)
                seen.add(version)

    def _take_versions(self, path: Path) -> None:
        known_number = self._local.version.number
        try:
            follow_carried_versions(self._local, path)
        except KitRefused as error:
            self._refuse(str(path), error)
        if self._local.version.number > known_number:
            self._opened.chain = self._local.chain
            self._reporter.warning(
                f"✓ Read version {self._local.version.number} of the kit from {path.name}. Send"
                f" {CALL_FILE} again to those who haven't answered."
            )

    def _submit(self, name: str, data: bytes, ceremony: CeremonyCall | None) -> None:
        try:
            with self._submitting:
                if ceremony:
                    self._replies.submit_result(ceremony, data)
                else:
                    self._replies.submit_decision(data)
        except StoreFailed:
            raise  # the reply may be fine, so the next round tries it again
        except DrError as error:
            self._refuse(name, error)

    def _warn_if_unanswerable(self, call: Call) -> None:
        is_frozen = KIT_VERSION not in self._follower.view.root.first_record
        if is_frozen and any(not gate.people for gate in call.gates):
            self._reporter.warning(_NOBODY_LEFT)
        if self._unverified:
            if _waiting(call) and not self._unverified.can_call_custodians(self._follower.view):
                self._reporter.warning(_NO_CUSTODIANS)
        elif call.gates and not self._signer:
            self._reporter.warning(_NOT_SENT)

    def _refuse(self, name: str, error: DrError) -> None:
        self._refusals += 1
        if self._refusals <= _MAX_REFUSALS:  # anyone who can write to the kit can add files
            self._reporter.warning(one_line(f"⚠ Refused {name}: {error.message}."))

    def _try(self, work: Callable[[], object]) -> None:
        try:
            work()
        except Exception as error:  # noqa: BLE001 - the other commands for decisions still work
            # The text of an error can differ in each round, as with a request id.
            text = one_line(f"⚠ Requests and answers may be delayed: {error}")
            self._reporter.notice_once(f"relay: {type(error)}", text)

    @contextmanager
    def _repeating(self, work: Callable[[], None], pause: Callable[[], float]) -> Iterator[None]:
        """Repeat work on a thread; wait briefly for the first round, and for one after the end."""
        has_begun, has_ended = Event(), Event()

        def repeat() -> None:
            self._try(work)
            has_begun.set()
            while not has_ended.wait(pause()):
                self._try(work)
            self._try(work)

        (thread := Thread(target=repeat, name="relay", daemon=True)).start()
        has_begun.wait(_WAIT_SECONDS)
        try:
            yield
        finally:
            has_ended.set()
            thread.join(_WAIT_SECONDS)


def _waiting(call: Call) -> list[CeremonyCall]:
    return [one for one in call.ceremonies if one.certificate]
