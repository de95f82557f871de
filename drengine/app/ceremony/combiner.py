"""Open a session for a run's call, take shares as they arrive, and combine them at the quorum."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from drengine.app.ceremony.mailbox import Mailbox, Message, Need
from drengine.app.kit.messages import Reply, open_calls
from drengine.app.kit.unpack import register_folder
from drengine.app.this_host import host_name
from drengine.ceremony.crypto.sealed_shares import check_contribution
from drengine.ceremony.documents.contribution import parse_contribution
from drengine.ceremony.documents.encoding import encode_base64
from drengine.ceremony.documents.fields import comparable, require_text
from drengine.ceremony.documents.register import Register
from drengine.ceremony.documents.request import CeremonyRequest, parse_request
from drengine.ceremony.documents.result import CeremonyResult
from drengine.ceremony.documents.spoken import blob_words
from drengine.ceremony.register.store import read_register
from drengine.ceremony.session.session import Occasion, Session, make_request
from drengine.ceremony.session.socket import BLOB_NAME, TRANSCRIPT_NAME, take_folder
from drengine.ceremony.session.verify import prove
from drengine.ceremony.workers.keeper import KeyProcess
from drengine.errors import CeremonyError, DrError
from drengine.files import read_file
from drengine.installation import tool_facts
from drengine.kit.config import CONNECTED
from drengine.kit.people import custodians
from drengine.model.canonical import sha256_hex
from drengine.model.ids import RunId, root_of
from drengine.model.times import HOUR_MS

_VALID_MS: Final = 8 * HOUR_MS


def purpose_of(need: Need, channel: str) -> str:
    """Return a request's purpose. The spoken code covers it, and so the kind of ceremony."""
    return f"{channel} ceremony for run {need.root}"


def check_witness(box: Mailbox, combiner: str, witness: str) -> None:
    """Refuse a witness who has another part, long before the request would."""
    if not witness:
        raise CeremonyError("an incident needs a witness", hint="Name anyone but a custodian.")
    others = [combiner, *(one.name for one in custodians(box.kit.content.people).values())]
    if comparable(require_text(witness, "the witness's name")) in map(comparable, others):
        raise CeremonyError(f"{witness} is the combiner or a custodian", hint="Name someone else.")


def open_session(
    box: Mailbox,
    need: Need,
    key_process: KeyProcess,
    domain: bytes,
    *,
    name: str,
    witness: str,
    swap_accepted: bool,
) -> Session:
    """Open a session for a certificate whose words the combiner has typed."""
    kit, certificate = box.kit, need.certificate.encode()
    clock, register = kit.home.clock(), register_folder(kit)
    occasion = Occasion(
        run_class="incident" if need.run_class == "incident" else "drill",
        purpose=purpose_of(need, box.channel),
        target=need.target,
        combiner=name,
        witnesses=(witness,) if witness else (),
        valid_ms=_VALID_MS,
        run=need.run,
        step=need.step,
        accept_unenrolled=True,  # `Collector` asks about each of their shares
    )
    request = make_request(
        occasion,
        domain=domain,
        exchange_certificate=certificate,
        register=read_register(register) if register else Register(),
        combiner_key=key_process.public_key,
        combiner_signs=key_process.signs,
        host=host_name(),
        now_ms=clock.now_ms(),
        tool=tool_facts(),
    )

    def listen(kind: str, text: str) -> None:
        if kind in ("deviation", "warning", "dropped"):
            kit.reporter.notice(f"⚠ {text.removeprefix('drengine: ')}")

    take_folder(folder := _sessions(box, need) / f"{request.opened_ms}-{secrets.token_hex(2)}")
    return Session(
        folder,
        request,
        key_process,
        domain=domain,
        exchange_certificate=certificate,
        now_ms=clock.now_ms,
        listener=listen,
        shown_ms=clock.wall_ms if kit.home.lab is None else lambda: None,
        swap_accepted=swap_accepted,
        channel=box.channel,
    )


def finished_result(box: Mailbox, need: Need) -> CeremonyResult | None:
    """Return the newest result that this machine has created for exactly this call."""
    found = next((result for result, _ in _results(_sessions(box, need).glob("*"))), None)
    return None if found is None or sha256_hex(found.blob) == need.rejected else found


def words_to_approve(box: Mailbox) -> dict[str, str]:
    """Return, by HSM, the words of this machine's newest blob for each run that waits at a gate."""
    runs = {call.run for call in open_calls(box.kit) if call.gates}
    words: dict[str, str] = {}
    for result, request in _results(box.folder.glob("sessions/*/*")):
        if request and root_of(RunId(request.run)) in runs:
            words.setdefault(request.target, blob_words(sha256_hex(result.blob)))
    return words


def _results(sessions: Iterable[Path]) -> Iterator[tuple[CeremonyResult, CeremonyRequest | None]]:
    for folder in sorted(sessions, key=lambda one: one.name, reverse=True):
        with suppress(DrError):
            blob = read_file(folder / BLOB_NAME, "the restore blob")
            transcript = read_file(folder / TRANSCRIPT_NAME, "the transcript")
            yield CeremonyResult(blob, transcript), prove(transcript, blob=blob).request


def _sessions(box: Mailbox, need: Need) -> Path:
    about = f"{need.run} {need.target} {need.domain} {need.exchange}"
    return box.folder / "sessions" / sha256_hex(about.encode())[:12]


@dataclass(slots=True)
class Collector:
    """Passes shares to an open session.

    Attributes:
        accepts_unenrolled: asks the combiner about the carried share of a named person.
        is_sent: the request is in the kit.
        is_outdated: the session was cancelled, because the call has changed.
    """

    box: Mailbox
    session: Session
    accepts_unenrolled: Callable[[str], bool]
    is_sent: bool = False
    is_outdated: bool = False
    _failed_at: str = ""

    def poll(self) -> None:
        """Take the new shares, and combine if there are enough."""
        box, session, request = self.box, self.session, self.session.request
        need = box.refresh()
        if need is None or (need.run, need.exchange) != (request.run, request.exchange_x5t_256):
            self.is_outdated = True
            session.answer(
                {"do": "cancel", "by": request.combiner, "reason": "the exchange key changed"}
            )
            return
        self.is_sent = self.is_sent or box.send(Reply.CEREMONY_REQUEST, request.to_bytes())
        self._warn_of_other_combiners()
        for message in box.receive(Reply.SHARE, from_kit=box.channel == CONNECTED):
            try:
                self._add(message)
            except DrError as error:
                box.skip(message.name, error.message)
        status = session.answer({"do": "status"})
        if len(status["contributed"]) >= request.required and status["head"] != self._failed_at:
            try:
                session.answer({"do": "combine"})
            except DrError as error:
                box.kit.reporter.warning(f"✗ {error.message}\n  {error.hint}")
                self._failed_at = session.answer({"do": "status"})["head"]

    def _warn_of_other_combiners(self) -> None:
        """Only warn, because anyone who can write to the kit can add a request."""
        own = self.session.request
        for message in self.box.receive(Reply.CEREMONY_REQUEST):
            with suppress(DrError):
                other = parse_request(message.data)
                is_same_call = other.exchange_x5t_256 == own.exchange_x5t_256
                if is_same_call and other.combiner != own.combiner:
                    self.box.kit.reporter.notice(
                        f"⚠ A request says that {other.combiner} has opened this ceremony, too."
                        " Agree on one combiner: all custodians must type that person's words."
                    )

    def _add(self, message: Message) -> None:
        # Checked here first: the session records each refusal, so junk could fill its transcript.
        share, request = parse_contribution(message.data), self.session.request
        check_contribution(share, request, now_ms=self.box.kit.home.clock().now_ms())
        name, is_unknown = share.statement.custodian, share.statement.x5t_256 in request.unenrolled
        if is_unknown and not (message.is_carried and self.accepts_unenrolled(name)):
            raise CeremonyError(f"{name} isn't enrolled, so you must confirm the share as a file")
        found = self.session.answer({"do": "add", "contribution": encode_base64(message.data)})
        if "again" not in found:
            count = f"{len(found['contributed'])} so far, {request.required} needed"
            self.box.kit.reporter.notice(f"✓ Received the share of {name} ({count}).")
