"""Describe the records of a journal, the kit versions they name, and their excerpts of long lists.

`engine/journal/codec` converts records to bytes, and `engine/core/lifecycle` defines which of them
change the status of a step.

A record's size is limited, and a bank's list of keys or databases exceeds the limit. Such a list is
stored as a document next to the journal. The record has an excerpt: the number of rows, the first
rows, and the SHA-256 of the document. Short lists stay as they are.
"""

from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

import msgspec

from drengine.common.canonical_json import JsonObject, canonical, parse_canonical, parse_strict
from drengine.common.ids import RunId

FIRST_PREV = "0" * 64

PURGE_DATE: Final = "purge_date"
"""The output of a deletion that says when Azure purges an HSM with purge protection."""

KEPT_COPY = "kept_copy"
"""The output of a clean-up step that did not delete the run's HSM, because a person keeps it."""

ADDED_OUTPUTS: Final = "added_outputs"
"""The key of a note for the outputs that a person gave to a step after it had succeeded."""

KIT_VERSION: Final = "kit_version"
"""The key for the `number` and `digest` of the kit version whose people may approve the run.

In record 0, it names the version that the run began with. In a note, it names the attached version,
whose people count from that record on.
"""

LONG_BYTES: Final = 32 * 1024
"""A list counts as long if its canonical form has more bytes than this."""

_SHOWN_BYTES: Final = 4 * 1024
_EXCERPT_MEMBERS: Final = {"first", "more", "rows", "sha256"}

ENGINE: Final = "engine"
"""The actor of the records that no person has caused."""


class RecordType(StrEnum):
    """Every type of record that a journal may hold."""

    # Use the hash of `str`: that of `Enum` is written in Python, and each record is looked up by
    # its type many times.
    __hash__ = str.__hash__

    # the run as a whole
    RUN_CREATED = "run.created"  # record 0
    RUN_OPENED = "run.opened"  # a process took the lease
    RUN_WAITING = "run.waiting"  # a clean stop, with what the run waits for
    RUN_STOPPED = "run.stopped"  # a resumable stop: failed, refused, unknown, interrupted
    RUN_PAUSED = "run.paused"
    RUN_CONTINUED = "run.continued"
    RUN_CANCELLED = "run.cancelled"
    RUN_ROLLBACK = "run.rollback"  # a rollback was requested
    RUN_ROLLED_BACK = "run.rolled_back"
    RUN_FINISHED = "run.finished"  # every step is done
    RUN_HANDED_OVER = "run.handed_over"  # this host no longer drives the run
    RUN_IMPORTED = "run.imported"  # taken over by another host from an export
    NOTE = "note"  # information for the evidence; it changes no status
    # one step; the value of `body["step"]` names it
    STEP_BEGUN = "step.begun"
    STEP_SKIPPED = "step.skipped"
    STEP_MARKED = "step.marked"  # a person says that it was done manually, with evidence
    STEP_ATTESTED = "step.attested"  # a second person confirms it, with the same evidence
    STEP_HELD = "step.held"  # an approved fact changed before the send, or it must wait
    GUARDS_HELD = "guards.held"
    GUARDS_REFUSED = "guards.refused"
    PROBE_ABSENT = "probe.absent"
    PROBE_PRESENT = "probe.present"
    PROBE_IN_PROGRESS = "probe.in_progress"
    PROBE_BUSY = "probe.busy"  # not known yet; check again later
    PROBE_UNDECIDABLE = "probe.undecidable"
    INTENT = "intent"
    ANSWER_OPERATION = "answer.operation"
    ANSWER_DONE = "answer.done"
    ANSWER_REFUSED = "answer.refused"
    ANSWER_LOST = "answer.lost"
    OPERATION_POLLED = "operation.polled"
    OPERATION_SUCCEEDED = "operation.succeeded"
    OPERATION_FAILED = "operation.failed"
    OPERATION_LOST = "operation.lost"
    VERIFY_MISSED = "verify.missed"
    PART_DONE = "part.done"  # one of several sends of the step is verified; the next follows
    STEP_SUCCEEDED = "step.succeeded"  # the checkpoint
    STEP_FAILED = "step.failed"
    OUTCOME_UNKNOWN = "outcome.unknown"
    OUTCOME_FOUND = "outcome.found"  # a person reports that the request took effect
    OUTCOME_ABSENT = "outcome.absent"  # a person reports that it did not
    DOUBT_RAISED = "doubt.raised"  # an effect that was seen before can no longer be seen
    DOUBT_CLEARED = "doubt.cleared"
    # undoing, in reverse order, only what may have had an effect
    UNDO_INTENT = "undo.intent"
    UNDO_ANSWERED = "undo.answered"
    UNDO_POLLED = "undo.polled"
    UNDO_DONE = "undo.done"  # the effect was read back as gone
    UNDO_KEPT = "undo.kept"  # the effect remains, with the reason
    UNDO_REFUSED = "undo.refused"
    # approvals and deliveries
    GATE_REQUESTED = "gate.requested"
    GATE_APPROVED = "gate.approved"
    GATE_REJECTED = "gate.rejected"
    GATE_VOIDED = "gate.voided"
    DELIVERY_REQUESTED = "delivery.requested"
    DELIVERY_ACCEPTED = "delivery.accepted"
    # groups and children
    GENERATION_ENDED = "generation.ended"
    FANOUT_BEGUN = "fanout.begun"
    CHILD_STARTED = "child.started"
    CHILD_FINISHED = "child.finished"


@dataclass(frozen=True, slots=True)
class Draft:
    """A record before the store has given it its place in the chain.

    Attributes:
        at_ms: the engine's clock, epoch milliseconds (virtual in a lab).
        mono_ms: monotonic milliseconds of the process that wrote it.
        wall_ms: the wall clock where it differs from the engine's clock (in a lab), else None.
        actor: `engine`, `operator:<name>` or `approver:<name>`, with the prefix `simulated:` if a
            drill simulated the person.
    """

    type: RecordType
    actor: str
    body: JsonObject
    at_ms: int
    mono_ms: int
    wall_ms: int | None = None


class Record(msgspec.Struct, frozen=True):
    """A record in its place in the chain.

    One is created for every line that is read. A msgspec struct takes a fifth of the time of a
    dataclass for that.

    Attributes:
        seq: 0, 1, 2, … without gaps.
        prev: SHA-256 of the previous line with its newline; `FIRST_PREV` for record 0.
        sha256: SHA-256 of this line with its newline: what the next record's `prev` must be.
    """

    seq: int
    run: RunId
    type: RecordType
    actor: str
    body: JsonObject
    at_ms: int
    mono_ms: int
    wall_ms: int | None
    prev: str
    sha256: str

    def without_requests(self) -> Record:
        """Return a copy without its requests and operation, which take most of the memory."""
        kept = self.body.keys() - {"exchanges", "operation"}
        return msgspec.structs.replace(self, body={name: self.body[name] for name in kept})


class Head(msgspec.Struct, frozen=True):
    """The end of a chain: the last record's seq and hash."""

    seq: int
    sha256: str


@dataclass(frozen=True, slots=True)
class Lease:
    """The right to append to a run.

    Attributes:
        token: strictly increases with every acquisition of the run; an append with an older
            token is refused.
        owner: the host, process and boot that hold the lease, for messages.
    """

    run: RunId
    owner: str
    token: int


@dataclass(frozen=True, slots=True)
class Signal:
    """A request from a person or another process to a run, kept in the inbox until it is recorded.

    Attributes:
        id: unique; the fold ignores a signal id it has already seen.
        kind: approve, reject, deliver, cancel, pause, continue, resolve, skip, mark, rollback.
        actor: who sent it (see `Draft.actor`).
        body: its content, which depends on the kind.
        at_ms: when it was sent, by the sender's clock.
    """

    id: str
    run: RunId
    kind: str
    actor: str
    body: JsonObject
    at_ms: int


def is_version_note(record: Record) -> bool:
    """Return whether a record is a note that attaches a version of the kit to the run.

    The approvers of that version count from this record on.
    """
    return record.type is RecordType.NOTE and KIT_VERSION in record.body


def signed_payload(envelope: Any) -> bytes:
    """Return what owners have signed in a kit version's file, without checking a signature."""
    return b64decode(envelope["payload"])


def register_in(envelope: Any) -> Any:
    """Return the trust folder in a kit version's file, without checking a signature."""
    content: Any = parse_strict(signed_payload(envelope).decode())
    return content["approvers"]


def with_excerpts(value: Any, keep: Callable[[bytes], str]) -> Any:
    """Return `value` with each long list replaced by an excerpt, so that it fits into a record.

    An excerpt has the number of rows, the first rows, and the SHA-256 of a document with the full
    list. Equal values have equal excerpts, so facts can be compared by their excerpts.

    Parameters:
        keep: stores the document with a full list, and returns its SHA-256.
    """
    if isinstance(value, Mapping):
        return {name: with_excerpts(member, keep) for name, member in value.items()}
    if not isinstance(value, (list, tuple)):
        return value
    document = canonical({"rows": value})
    if len(document) <= LONG_BYTES:
        return value
    first = list(_first_rows(value))
    omitted_count = len(value) - len(first)
    return {"rows": len(value), "first": first, "more": omitted_count, "sha256": keep(document)}


def _first_rows(rows: list[Any] | tuple[Any, ...]) -> Iterator[Any]:
    """Yield the leading rows that together fit into `_SHOWN_BYTES` of canonical JSON."""
    bytes_left = _SHOWN_BYTES
    for row in rows:
        bytes_left -= len(canonical(row))
        if bytes_left < 0:
            return
        yield row


def is_excerpt(value: Any) -> bool:
    """Whether a value is the excerpt of a longer list."""
    return isinstance(value, Mapping) and value.keys() == _EXCERPT_MEMBERS


def documents_of(value: Any) -> Iterator[str]:
    """Yield the SHA-256 of the stored full list behind each excerpt in `value`."""
    if is_excerpt(value):
        yield str(value["sha256"])
    elif isinstance(value, Mapping):
        for member in value.values():
            yield from documents_of(member)


def expand_excerpts(value: Any, load: Callable[[str], bytes]) -> Any:
    """Return `value` with each excerpt replaced by its full list.

    Parameters:
        load: returns the document with a SHA-256, or empty bytes if it is known to be lost. The
            list is then empty, so that its first rows are not mistaken for all of it.

    Raises:
        ValueError: a document doesn't match its excerpt.
    """
    if is_excerpt(value):
        document = load(str(value["sha256"]))
        if not document:
            return []
        rows = parse_canonical(document).get("rows")
        first = list(value["first"])
        if not isinstance(rows, list) or (len(rows), rows[: len(first)]) != (value["rows"], first):
            raise ValueError(f"the document {value['sha256']} has other rows than its excerpt")
        return rows
    if isinstance(value, Mapping):
        return {name: expand_excerpts(member, load) for name, member in value.items()}
    if isinstance(value, (list, tuple)):
        return [expand_excerpts(member, load) for member in value]
    return value


def format_excerpts(value: Any, where: str) -> Any:
    """Return `value` with each excerpt replaced by its first rows and where to find the others."""
    if is_excerpt(value):
        more = f"and {value['more']} more: {where} (SHA-256 of the list: {value['sha256']})"
        return [*value["first"], more]
    if isinstance(value, Mapping):
        return {name: format_excerpts(member, where) for name, member in value.items()}
    return value
