"""Add the notes of people to the journal of a run."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import replace
from typing import Final

from drengine.app.append_notes import append_notes
from drengine.app.decisions.submit import Person, Sent, new_signal, submit
from drengine.app.home import Home
from drengine.app.reporter import SILENT, Reporter
from drengine.app.status.view import RunView, read_run
from drengine.engine.inbox import check_person_note
from drengine.errors import InputError, Locked
from drengine.evidence.text import visible
from drengine.journal.store import JournalStore
from drengine.model.canonical import JsonObject, sha256_hex
from drengine.model.ids import RunId
from drengine.model.incident import SEALED
from drengine.model.records import Signal
from drengine.shell import command

_TRIES: Final = 50
_BETWEEN_TRIES_SECONDS: Final = 0.1


def add_note(
    home: Home,
    store: JournalStore,
    run: RunId,
    by: Person,
    text: str,
    file: tuple[str, bytes] | None = None,
    reporter: Reporter = SILENT,
) -> Sent:
    """Add a note to the journal of a run.

    Parameters:
        file: the name and content of an attachment.

    Raises:
        InputError: the run is sealed, or the text or file is not valid.
    """
    signal = new_note(home, store, run, by.actor("operator"), text, file)
    if file is not None:
        store.put_object(file[1])
    return record_note(home, store, read_run(store, run, home.clock()), signal, reporter)


def record_note(
    home: Home, store: JournalStore, view: RunView, signal: Signal, reporter: Reporter
) -> Sent:
    """Record a note or an incident time; if a process has locked the run, submit it instead.

    The id of the result's signal is empty if the note is already in the journal.
    """
    try:
        append_notes(home, store, signal.run, signal, reporter=reporter)
    except Locked:
        sent = submit(home, store, signal)
        if not wait_until_recorded(home, store, signal, reporter):
            return sent
    return Sent(replace(signal, id=""), view)


def new_note(
    home: Home,
    store: JournalStore,
    run: RunId,
    actor: str,
    text: str,
    file: tuple[str, bytes] | None,
) -> Signal:
    """Return a note that the run would accept, without submitting it.

    Raises:
        InputError: the run is sealed, or the text or file is not valid.
    """
    refuse_if_sealed(store, run)
    file_name, data = file or ("", b"")
    body: JsonObject = {"text": text.replace("\r\n", "\n").strip()}
    if file is not None:
        visible_name = visible(file_name.replace("\t", " ").replace("\n", " "))
        body = {**body, "sha256": sha256_hex(data), "size": len(data), "file": visible_name}
    signal = new_signal(home, run, "note", actor, body)
    checked = check_person_note(signal, lambda _: data)
    if checked.refusal:
        advice = " ".join(finding.advice for finding in checked.findings if finding.advice)
        raise _note_error(run, checked.refusal, advice)
    return signal


def refuse_if_sealed(store: JournalStore, run: RunId) -> None:
    """Raise an InputError if a run is sealed, and so accepts no more notes."""
    if SEALED in store.documents(run):
        raise _note_error(run, "it is sealed")


def _note_error(run: RunId, why: str, hint: str = "") -> InputError:
    return InputError(
        f"adding a note to {run}: {why}; nothing was recorded",
        hint=hint or command("drengine status {}", run),
    )


def wait_until_recorded(home: Home, store: JournalStore, note: Signal, reporter: Reporter) -> bool:
    """Wait a moment until a note has left the inbox; return whether it has.

    The holder of the lock may never read the inbox: it may be writing another note, or be about to
    end. So the note is appended here as soon as the run is unlocked.
    """
    for _ in range(_TRIES):
        if all(signal.id != note.id for signal in store.peek_signals(note.run)):
            return True
        with suppress(Locked):
            append_notes(home, store, note.run, reporter=reporter)
            return True
        time.sleep(_BETWEEN_TRIES_SECONDS)
    return False
