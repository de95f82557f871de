"""Run an open ceremony in the combiner's terminal until its blob is made.

Other commands reach it through a socket; see `ceremony/session/socket`. An error in one message
never ends the ceremony, because the one-time key would be lost with it.
"""

from __future__ import annotations

import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from drengine.ceremony.documents.encoding import decode_base64, encode_base64
from drengine.ceremony.documents.fields import require_text
from drengine.ceremony.documents.request import CeremonyRequest
from drengine.ceremony.documents.transcript import Draft, Made, entries_of, remark, sentence_of
from drengine.ceremony.session.contributions import Contributions, TranscriptWriter
from drengine.ceremony.session.socket import (
    BLOB_NAME,
    REQUEST_NAME,
    SOCKET_NAME,
    bind_in,
    is_own_user,
    receive,
    reply,
)
from drengine.ceremony.workers.channel import place_of
from drengine.ceremony.workers.keeper import KeyProcess
from drengine.ceremony.workers.messages import JoinOrder
from drengine.errors import CeremonyError, DrError, InternalError, QuorumError
from drengine.files import replace_file, write_new
from drengine.shell import command

_UNNOTED_CHANGE_MS: Final = 5 * 60_000
"""A change of this machine's clock up to this size isn't noted in the transcript."""

_NAP_SECONDS: Final = 0.5
_CLIENT_SECONDS: Final = 10.0
_NEW_ONE: Final = "Open a new one: drengine ceremony open --session NEW_FOLDER …"
SWAP_TEXT: Final = (
    "the one-time key's memory could not be locked while swap is active on this machine: parts "
    "of it may be written to the swap device"
)
_ALWAYS: Final = ("status", "combine", "cancel")
"""What is answered though the transcript has room for the end only."""
_NOTE_THEMSELVES: Final = ("add", "combine")
_Act = Callable[[dict[str, Any], int], dict[str, Any]]


class Session:
    """A ceremony that is open.

    Parameters:
        folder: an existing folder of the combiner's own; request, transcript and blob go there.
        key_process: keeps the one-time key whose public half the request names.
        now_ms: a clock that no one sets: the time of the opening and what passed since.
        listener: called with every entry of the transcript, for the combiner's screen.
        shown_ms: what the machine's own clock shows where it was set since; None if it was not.
        swap_accepted: whether someone accepted memory that may be swapped out.
        channel: `offline` or `connected`, for the transcript; empty if that is not known.
    """

    def __init__(
        self,
        folder: Path,
        request: CeremonyRequest,
        key_process: KeyProcess,
        *,
        domain: bytes,
        exchange_certificate: bytes,
        now_ms: Callable[[], int],
        listener: Callable[[str, str], None],
        shown_ms: Callable[[], int | None] = lambda: None,
        swap_accepted: bool = False,
        channel: str = "",
    ) -> None:
        self.request = request
        self._folder = folder
        self._key_process = key_process
        self._domain = domain
        self._exchange = exchange_certificate
        self._now_ms = now_ms
        self._shown_ms = shown_ms
        self._set_by_ms = 0
        self._transcript = TranscriptWriter(folder, listener)
        self._contributions = Contributions(folder, request, self._transcript)
        self._closed = ""
        self._because = ""
        self._acts: dict[str, _Act] = {
            "status": self._status,
            "add": self._add,
            "combine": self._combine,
            "deviation": self._deviation,
            "drop": self._drop,
            "cancel": self._cancel,
        }
        write_new(folder / REQUEST_NAME, request.to_bytes(), "the ceremony request")
        self._open(channel, swap_accepted=swap_accepted)

    @property
    def outcome(self) -> str:
        """Why the ceremony is closed; empty while it is open."""
        return self._closed

    @property
    def blob_path(self) -> Path:
        """Where the blob is once it is made."""
        return self._folder / BLOB_NAME

    @property
    def may_be_swapped(self) -> bool:
        """Whether the one-time key may be written to a swap device."""
        return self._key_process.swap_active and not self._key_process.memory_locked

    @property
    def memory(self) -> dict[str, bool]:
        """What the process with the one-time key reports about its memory."""
        return {
            "memory_locked": self._key_process.memory_locked,
            "swap_active": self._key_process.swap_active,
        }

    def _open(self, channel: str, *, swap_accepted: bool) -> None:
        opened = {"request": self.request.to_json(), "digest": self.request.digest, **self.memory}
        opened |= {"channel": channel} if channel else {}
        drafts = [Draft("opened", self.request.combiner, opened)]
        if self.may_be_swapped:
            how = "by the combiner" if channel else "with --accept-swap"
            accepted = f"; accepted {how}" if swap_accepted else ""
            drafts.append(remark(f"{SWAP_TEXT}{accepted}"))
        self._transcript.note(*drafts, at_ms=self._now_ms())

    def serve(
        self, announce: Callable[[], None] = lambda: None, poll: Callable[[], None] = lambda: None
    ) -> str:
        """Answer until the ceremony is closed; return why it was.

        `announce` announces the ceremony, once it can be reached. `poll` runs between messages.
        """
        with bind_in(self._folder) as listening:
            listening.settimeout(_NAP_SECONDS)
            try:
                announce()
                while not self._closed:
                    self._close_if_over(self._now_ms())
                    self._answer_one(listening)
                    if not self._closed:
                        poll()
            finally:
                self.end()
                (self._folder / SOCKET_NAME).unlink(missing_ok=True)
        return self._closed

    def end(self) -> None:
        """Let the key go and note it, if the ceremony is open still."""
        self._close("interrupted", "the session was ended", self._now_ms())

    def _close_if_over(self, now_ms: int) -> None:
        """Close the ceremony when its time or its key is gone."""
        self._note_clock_change(now_ms)
        if now_ms >= self.request.expires_ms:
            self._close("expired", "the request's time is over", now_ms)
        elif not self._key_process.is_alive:
            how = self._key_process.how_it_ended()
            reason = (
                f"the process that keeps the one-time key {how}: the key is gone, and a new "
                "ceremony is needed"
            )
            self._close("interrupted", reason, now_ms)

    def _note_clock_change(self, now_ms: int) -> None:
        """Note that someone set this machine's clock: the ceremony's own time continues."""
        if self._closed:
            return
        shown_ms = self._shown_ms()
        set_by_ms = 0 if shown_ms is None else shown_ms - now_ms
        if abs(set_by_ms - self._set_by_ms) <= _UNNOTED_CHANGE_MS:
            return
        self._set_by_ms = set_by_ms
        noted = remark(
            f"this machine's clock was set: it shows {abs(set_by_ms) // 60_000} minutes "
            f"{'less' if set_by_ms < 0 else 'more'} than have passed since the ceremony was "
            "opened; the request's time goes by what has passed"
        )
        try:
            self._transcript.note(noted, at_ms=now_ms)
        except CeremonyError as unwritten:
            self._transcript.show("warning", f"{noted.body['text']}; {unwritten.message}")

    def _answer_one(self, listening: socket.socket) -> None:
        try:
            connection, _ = listening.accept()
        except TimeoutError:
            return
        except OSError:  # out of descriptors, say: the key is worth waiting for
            time.sleep(_NAP_SECONDS)
            return
        with connection:
            try:
                connection.settimeout(_CLIENT_SECONDS)
                if not is_own_user(connection):
                    return
                message = receive(connection)
            except Exception:  # noqa: BLE001 - whatever it is, it is not a valid message
                return
            answer = self._answer_or_refuse(message)
            try:
                reply(connection, answer)
            except OSError:
                if "blob" in answer:
                    self._transcript.show(
                        "warning", "who asked for the blob went away before it came"
                    )

    def _answer_or_refuse(self, message: dict[str, Any]) -> dict[str, Any]:
        try:
            return self.answer(message)
        except DrError as error:
            refusal = error
        except Exception as error:  # noqa: BLE001 - no message may end the ceremony
            refusal = self._unforeseen(message, error)
        return {
            "error": {
                "kind": type(refusal).__name__,
                "message": refusal.message,
                "hint": refusal.hint,
            }
        }

    def _unforeseen(self, message: dict[str, Any], error: Exception) -> DrError:
        """Note an exception that no one expected: its type and place, not its text."""
        asked = message.get("do")
        what = asked if isinstance(asked, str) and asked in self._acts else "a message"
        refusal = InternalError(
            f"answering {what!r}: the session failed with {type(error).__name__} at "
            f"{place_of(error)}; what was asked for was refused, and the ceremony is open still",
            hint="Continue without this one, and report this place.",
        )
        self._transcript.refuse(what, refusal, at_ms=self._now_ms())
        return refusal

    # The time is read once, before the message is checked, and goes into the transcript: what was
    # in time then must be in time for every later reader. Each event is in the transcript before
    # its answer is sent.
    def answer(self, message: dict[str, Any]) -> dict[str, Any]:
        """Do what one message asks for, or raise the refusal."""
        now_ms = self._now_ms()
        self._close_if_over(now_ms)
        asked = str(message["do"])
        if self._closed:
            raise self._is_closed()
        if asked not in self._acts:
            raise CeremonyError("the session was asked for something that it does not know")
        if asked not in _ALWAYS and self._transcript.is_full:
            raise CeremonyError(
                "the transcript is full; nothing more can be noted but the end",
                hint="Combine with those who contributed, or cancel and open a new ceremony.",
            )
        try:
            return self._acts[asked](message, now_ms)
        except DrError as error:
            if asked not in _NOTE_THEMSELVES:
                self._transcript.refuse(asked, error, at_ms=now_ms)
            raise

    def _is_closed(self) -> CeremonyError:
        made = self._closed == "combined"
        return CeremonyError(
            f"the ceremony is closed: {self._closed} ({self._because})",
            hint=f"The blob is in {self.blob_path}." if made else _NEW_ONE,
        )

    def _status(self, message: dict[str, Any], now_ms: int) -> dict[str, Any]:
        del message, now_ms
        return self._progress()

    def _progress(self) -> dict[str, Any]:
        return {
            "ceremony": self.request.ceremony,
            "contributed": self._contributions.thumbprints,
            "required": self.request.required,
            "head": self._transcript.head,
        }

    def _add(self, message: dict[str, Any], now_ms: int) -> dict[str, Any]:
        again = self._contributions.add(decode_base64(message["contribution"]), now_ms)
        return {**self._progress(), "again": again} if again else self._progress()

    def _drop(self, message: dict[str, Any], now_ms: int) -> dict[str, Any]:
        by = require_text(str(message["by"]), "the name")
        reason = require_text(str(message["reason"]), "the reason")
        dropped = self._contributions.drop(str(message["custodian"]), by, reason, now_ms)
        who = {"custodian": dropped.custodian, "x5t_256": dropped.x5t_256}
        return {**self._progress(), "dropped": who}

    # A refused attempt leaves the ceremony open, so that one more custodian can contribute.
    def _combine(self, message: dict[str, Any], now_ms: int) -> dict[str, Any]:
        del message
        try:
            self._require_quorum()
            made = self._key_process.combine(self._order(now_ms))
            # What begins here is finished, even after Ctrl-C.
            with _uninterrupted():
                return self._finish(*made, now_ms)
        except DrError as error:
            self._transcript.refuse("combine", error, at_ms=now_ms)
            self._close_if_over(now_ms)
            if self._closed:  # the key process died of it: do not try again
                raise self._is_closed() from None
            raise

    def _order(self, now_ms: int) -> JoinOrder:
        return JoinOrder(
            request=self.request.to_bytes(),
            domain=self._domain,
            exchange_certificate=self._exchange,
            contributions=self._contributions.messages,
            now_ms=now_ms,
            folder=str(self._folder),
            head=self._transcript.head,
        )

    def _finish(self, blob: bytes, made: Made, signature: bytes, now_ms: int) -> dict[str, Any]:
        """Keep the blob, note it, let the key go: in this order."""
        try:
            if not replace_file(self.blob_path, blob):
                self._transcript.show(
                    "warning", f"{self.blob_path} could not be synced to its disk: copy it now"
                )
            self._transcript.note(*entries_of(made, signature, self.request), at_ms=now_ms)
        except DrError as error:
            with suppress(OSError):
                self.blob_path.unlink(missing_ok=True)
            raise CeremonyError(
                f"keeping the blob: {error.message}; no blob was returned, the ceremony is open "
                "still, and so is its one-time key",
                hint=f"Make room in {self._folder}, then combine again: "
                + command("drengine ceremony combine --session {} --out BLOB", self._folder),
            ) from None
        self._close("combined", "the blob is made", now_ms)
        self._transcript.show("combined", f"the blob is in {self.blob_path}")
        return {
            **made.to_json(),
            "sentence": sentence_of(made, self.request),
            "blob": encode_base64(blob),
            "kept": str(self.blob_path),
            "head": self._transcript.head,
        }

    def _require_quorum(self) -> None:
        missing = self.request.required - self._contributions.count
        if missing > 0:
            raise QuorumError(
                f"this ceremony needs {self.request.required} of its "
                f"{len(self.request.custodians)} custodians; {self._contributions.count} "
                "contributed",
                hint=f"Wait for {missing} more. The ceremony stays open.",
            )

    def _deviation(self, message: dict[str, Any], now_ms: int) -> dict[str, Any]:
        text = require_text(str(message["text"]), "the deviation")
        by = require_text(str(message["by"]), "the name")
        self._transcript.note(Draft("deviation", by, {"text": text}), at_ms=now_ms)
        return self._progress()

    def _cancel(self, message: dict[str, Any], now_ms: int) -> dict[str, Any]:
        reason = require_text(str(message["reason"]), "the reason")
        by = require_text(str(message["by"]), "the name")
        noted = self._close("cancelled", reason, now_ms, actor=by)
        return {"head": self._transcript.head, "noted": noted}

    def _close(self, why: str, reason: str, now_ms: int, *, actor: str = "") -> bool:
        """Delete the key and note it; return whether it could be noted."""
        if self._closed:
            return True
        self._closed, self._because = why, reason
        with suppress(OSError, ValueError):  # of its pipes; killed it is before
            self._key_process.close()
        body = {"why": why, "reason": reason, "one_time_key": "gone with its process"}
        try:
            self._transcript.note(
                Draft("closed", actor or self.request.combiner, body), at_ms=now_ms
            )
        except CeremonyError as unwritten:
            self._transcript.show("closed", reason)
            self._transcript.show("warning", unwritten.message)
            return False
        return True


@contextmanager
def _uninterrupted() -> Iterator[None]:
    """Hold back what would end this process, until the work inside is done.

    By handlers and not by a mask: a mask holds for one thread, and the kernel gives a signal
    to whichever thread takes it.
    """
    came: list[int] = []
    before = {
        number: signal.signal(number, lambda taken, _: came.append(taken))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
        for delayed in dict.fromkeys(came):
            signal.raise_signal(delayed)
