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

_POLL_SECONDS: Final = 0.5
_CLIENT_SECONDS: Final = 10.0
_OPEN_ANOTHER_HINT: Final = "Open a new one: drengine ceremony open --session NEW_FOLDER …"
SWAP_TEXT: Final = (
    "the one-time key's memory could not be locked while swap is active on this machine: parts "
    "of it may be written to the swap device"
)
_ALLOWED_WHEN_FULL: Final = ("status", "combine", "cancel")
"""The messages that are answered even if the transcript has room only for the closing entries."""
_RECORD_OWN_REFUSALS: Final = ("add", "combine")
"""The messages whose handlers record their refusals in the transcript themselves."""
_Handler = Callable[[dict[str, Any], int], dict[str, Any]]


class Session:
    """An open ceremony.

    Parameters:
        folder: the combiner's own, existing folder for the request, transcript and blob.
        key_process: keeps the one-time key whose public half the request names.
        now_ms: a clock that can't be set: the time of the opening plus the time elapsed since.
        listener: called with every entry of the transcript, for the combiner's screen.
        shown_ms: the machine's own clock if it has been set since the opening; otherwise None.
        swap_accepted: whether someone accepted that memory may be swapped out.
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
        self._clock_offset_ms = 0
        self._transcript = TranscriptWriter(folder, listener)
        self._contributions = Contributions(folder, request, self._transcript)
        self._outcome = ""
        self._close_reason = ""
        self._handlers: dict[str, _Handler] = {
            "status": self._status,
            "add": self._add,
            "combine": self._combine,
            "deviation": self._record_deviation,
            "drop": self._drop,
            "cancel": self._cancel,
        }
        write_new(folder / REQUEST_NAME, request.to_bytes(), "the ceremony request")
        self._record_opening(channel, swap_accepted=swap_accepted)

    @property
    def outcome(self) -> str:
        """Why the ceremony is closed; empty while it is open."""
        return self._outcome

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
        """Whether the key process has locked its memory, and whether swap is active."""
        return {
            "memory_locked": self._key_process.memory_locked,
            "swap_active": self._key_process.swap_active,
        }

    def _record_opening(self, channel: str, *, swap_accepted: bool) -> None:
        body = {"request": self.request.to_json(), "digest": self.request.digest, **self.memory}
        if channel:
            body["channel"] = channel
        drafts = [Draft("opened", self.request.combiner, body)]
        if self.may_be_swapped:
            how = "by the combiner" if channel else "with --accept-swap"
            accepted = f"; accepted {how}" if swap_accepted else ""
            drafts.append(remark(f"{SWAP_TEXT}{accepted}"))
        self._transcript.note(*drafts, at_ms=self._now_ms())

    def serve(
        self, announce: Callable[[], None] = lambda: None, poll: Callable[[], None] = lambda: None
    ) -> str:
        """Answer messages until the ceremony is closed; return its outcome.

        `announce` is called as soon as the socket is listening. `poll` is called between messages.
        """
        with bind_in(self._folder) as listening:
            listening.settimeout(_POLL_SECONDS)
            try:
                announce()
                while not self._outcome:
                    self._close_if_over(self._now_ms())
                    self._answer_one(listening)
                    if not self._outcome:
                        poll()
            finally:
                self.end()
                (self._folder / SOCKET_NAME).unlink(missing_ok=True)
        return self._outcome

    def end(self) -> None:
        """Destroy the one-time key and record the interruption, unless the ceremony is closed."""
        self._close("interrupted", "the session was ended", self._now_ms())

    def _close_if_over(self, now_ms: int) -> None:
        """Close the ceremony if its request has expired or the key process has ended."""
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
        """Record that someone set this machine's clock. The ceremony's own clock is unaffected."""
        if self._outcome:
            return
        shown_ms = self._shown_ms()
        offset_ms = 0 if shown_ms is None else shown_ms - now_ms
        if abs(offset_ms - self._clock_offset_ms) <= _UNNOTED_CHANGE_MS:
            return
        self._clock_offset_ms = offset_ms
        draft = remark(
            f"this machine's clock was set: it shows {abs(offset_ms) // 60_000} minutes "
            f"{'less' if offset_ms < 0 else 'more'} than have passed since the ceremony was "
            "opened; the request's time goes by what has passed"
        )
        try:
            self._transcript.note(draft, at_ms=now_ms)
        except CeremonyError as write_error:
            self._transcript.show("warning", f"{draft.body['text']}; {write_error.message}")

    def _answer_one(self, listening: socket.socket) -> None:
        try:
            connection, _ = listening.accept()
        except TimeoutError:
            return
        except OSError:  # such as too many open files; wait rather than lose the one-time key
            time.sleep(_POLL_SECONDS)
            return
        with connection:
            try:
                connection.settimeout(_CLIENT_SECONDS)
                if not is_own_user(connection):
                    return
                message = receive(connection)
            except Exception:  # noqa: BLE001 - whatever it is, it is not a valid message
                return
            response = self._answer_or_refuse(message)
            try:
                reply(connection, response)
            except OSError:
                if "blob" in response:
                    self._transcript.show(
                        "warning", "who asked for the blob went away before it came"
                    )

    def _answer_or_refuse(self, message: dict[str, Any]) -> dict[str, Any]:
        try:
            return self.answer(message)
        except DrError as error:
            refusal = error
        except Exception as error:  # noqa: BLE001 - no message may end the ceremony
            refusal = self._record_unexpected_error(message, error)
        return {
            "error": {
                "kind": type(refusal).__name__,
                "message": refusal.message,
                "hint": refusal.hint,
            }
        }

    def _record_unexpected_error(self, message: dict[str, Any], error: Exception) -> DrError:
        """Record an unexpected exception by its type and location, never by its text."""
        action = message.get("do")
        subject = action if isinstance(action, str) and action in self._handlers else "a message"
        refusal = InternalError(
            f"answering {subject!r}: the session failed with {type(error).__name__} at "
            f"{place_of(error)}; what was asked for was refused, and the ceremony is open still",
            hint="Continue without this one, and report this place.",
        )
        self._transcript.refuse(subject, refusal, at_ms=self._now_ms())
        return refusal

    def answer(self, message: dict[str, Any]) -> dict[str, Any]:
        """Handle one message and return the response, or raise the refusal.

        The clock is read once, before the message is checked, and that time goes into the
        transcript: a message that was in time must also be in time for every later verifier. Each
        event is in the transcript before its response is sent.
        """
        now_ms = self._now_ms()
        self._close_if_over(now_ms)
        action = str(message["do"])
        if self._outcome:
            raise self._closed_error()
        if action not in self._handlers:
            raise CeremonyError("the session was asked for something that it does not know")
        if action not in _ALLOWED_WHEN_FULL and self._transcript.is_full:
            raise CeremonyError(
                "the transcript is full; nothing more can be noted but the end",
                hint="Combine with those who contributed, or cancel and open a new ceremony.",
            )
        try:
            return self._handlers[action](message, now_ms)
        except DrError as error:
            if action not in _RECORD_OWN_REFUSALS:
                self._transcript.refuse(action, error, at_ms=now_ms)
            raise

    def _closed_error(self) -> CeremonyError:
        has_blob = self._outcome == "combined"
        return CeremonyError(
            f"the ceremony is closed: {self._outcome} ({self._close_reason})",
            hint=f"The blob is in {self.blob_path}." if has_blob else _OPEN_ANOTHER_HINT,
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
        repeated_by = self._contributions.add(decode_base64(message["contribution"]), now_ms)
        progress = self._progress()
        if repeated_by:
            progress["again"] = repeated_by
        return progress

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
            blob, provenance, signature = self._key_process.combine(self._join_order(now_ms))
            # Once the blob exists, it is saved and recorded even after Ctrl-C.
            with _defer_signals():
                return self._finish(blob, provenance, signature, now_ms)
        except DrError as error:
            self._transcript.refuse("combine", error, at_ms=now_ms)
            self._close_if_over(now_ms)
            if self._outcome:  # the attempt ended the key process, so it can't be repeated
                raise self._closed_error() from None
            raise

    def _join_order(self, now_ms: int) -> JoinOrder:
        return JoinOrder(
            request=self.request.to_bytes(),
            domain=self._domain,
            exchange_certificate=self._exchange,
            contributions=self._contributions.messages,
            now_ms=now_ms,
            folder=str(self._folder),
            head=self._transcript.head,
        )

    def _finish(
        self, blob: bytes, provenance: Made, signature: bytes, now_ms: int
    ) -> dict[str, Any]:
        """Save the blob, record it in the transcript, and only then destroy the one-time key."""
        try:
            if not replace_file(self.blob_path, blob):
                self._transcript.show(
                    "warning", f"{self.blob_path} could not be synced to its disk: copy it now"
                )
            self._transcript.note(*entries_of(provenance, signature, self.request), at_ms=now_ms)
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
            **provenance.to_json(),
            "sentence": sentence_of(provenance, self.request),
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

    def _record_deviation(self, message: dict[str, Any], now_ms: int) -> dict[str, Any]:
        text = require_text(str(message["text"]), "the deviation")
        by = require_text(str(message["by"]), "the name")
        self._transcript.note(Draft("deviation", by, {"text": text}), at_ms=now_ms)
        return self._progress()

    def _cancel(self, message: dict[str, Any], now_ms: int) -> dict[str, Any]:
        reason = require_text(str(message["reason"]), "the reason")
        by = require_text(str(message["by"]), "the name")
        noted = self._close("cancelled", reason, now_ms, actor=by)
        return {"head": self._transcript.head, "noted": noted}

    def _close(self, outcome: str, reason: str, now_ms: int, *, actor: str = "") -> bool:
        """Destroy the one-time key and record that; return False if it could not be recorded."""
        if self._outcome:
            return True
        self._outcome = outcome
        self._close_reason = reason
        # The process is killed first, so these errors can only come from its pipes.
        with suppress(OSError, ValueError):
            self._key_process.close()
        body = {"why": outcome, "reason": reason, "one_time_key": "gone with its process"}
        try:
            self._transcript.note(
                Draft("closed", actor or self.request.combiner, body), at_ms=now_ms
            )
        except CeremonyError as write_error:
            self._transcript.show("closed", reason)
            self._transcript.show("warning", write_error.message)
            return False
        return True


@contextmanager
def _defer_signals() -> Iterator[None]:
    """Delay SIGINT, SIGTERM and SIGHUP until the block has finished.

    This uses handlers and not a signal mask: a mask applies to one thread, and the kernel delivers
    a signal to any thread that doesn't block it.
    """
    received: list[int] = []
    previous_handlers = {
        number: signal.signal(number, lambda signal_number, _: received.append(signal_number))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    }
    try:
        yield
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
        for delayed in dict.fromkeys(received):
            signal.raise_signal(delayed)
