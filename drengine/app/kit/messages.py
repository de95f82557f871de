"""Carry the messages of an open run through the kit: the operator's calls, and people's replies.

A call is verified here. A reply is not: anyone who can write to the kit can add one, so its reader
checks it exactly like a file that was carried by hand.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum
from pathlib import Path
from typing import Final

from drengine.app.kit.journals import kit_runs
from drengine.app.kit.kit import Kit
from drengine.app.kit.remembered import offline_view
from drengine.app.kit.unverified_calls import confirmed_calls, keep_carried_call
from drengine.errors import InputFileError, KitRefused, KitUnavailable
from drengine.files import read_file
from drengine.kit.call import (
    MAX_CALL_FILE_BYTES,
    Call,
    CallFile,
    is_unverified_call,
    pack_call,
    unpack_call,
)
from drengine.kit.records import KitRecord, record_name, verify_record
from drengine.kit.signed import untrusted
from drengine.model.canonical import sha256_hex
from drengine.trust.signatures import Signer

_CALLS: Final = "calls"
_REPLIES: Final = "replies"


class Reply(StrEnum):
    """The kinds of message that people send about a run."""

    DECISION = "decision"
    CEREMONY_REQUEST = "ceremony-request"
    SHARE = "share"
    CEREMONY_RESULT = "ceremony-result"


def queue_call(kit: Kit, call: Call, signer: Signer) -> bytes:
    """Sign a call, and queue it for `Kit.flush`; return it as a file that can be carried."""
    # After a take-over, this machine's clock may be behind that of the previous call.
    previous = newest_call(kit, call.run)
    after_ms = previous.at_ms if previous else 0
    record = kit.put_record(f"{_CALLS}/{call.run}", call.to_json(), signer, after_ms=after_ms)
    return call_file(kit, record)


def call_file(kit: Kit, record: bytes) -> bytes:
    """Return a signed call as a file that can be carried."""
    return pack_call(record, kit.chain)


def newest_call(kit: Kit, run: str) -> Call | None:
    """Return a root run's current call: an operator's, unless a deputy was confirmed since."""
    signed = next(filter(None, kit.parsed(f"{_CALLS}/{run}", _call_of)), None)
    for call in confirmed_calls(kit, run):
        # Approvers sign the time of the confirmation, so a deputy can't move it.
        if signed is None or (call.unverified and call.unverified.confirmed_ms > signed.at_ms):
            return call
    return signed


def is_call_damaged(kit: Kit, run: str) -> bool:
    """Return whether the kit lacks the newest call that this machine has of a root run."""
    name = next(kit.local.files.names(f"{_CALLS}/{run}"), None)
    return name is not None and kit.lacks(name)


def has_ended(kit: Kit, run: str) -> bool:
    """Return whether a run has ended. A retired key can't say so: it could hide requests."""
    return any(head.is_over and not head.is_retired for head in kit_runs(kit, run))


def open_calls(kit: Kit, *, with_ended_runs: bool = True) -> list[Call]:
    """Return the current call of each run that needs someone, the newest first."""
    runs = {name.split("/")[1] for name in kit.names(_CALLS)}
    runs |= {call.run for call in confirmed_calls(kit)}
    if not with_ended_runs:  # an end is final, so one that this machine knows needs no request
        runs = {run for run in runs if not has_ended(offline_view(kit), run)}
    calls = (call for run in runs if (call := newest_call(kit, run)) and call.is_open)
    return sorted(calls, key=lambda call: (-call.at_ms, call.run))


def unpack_call_file(path: Path) -> CallFile:
    """Return what a carried call says, unverified.

    Raises:
        InputFileError: it is another kind of file, or is damaged.
    """
    try:
        return unpack_call(read_file(path, "the operator's request", max_bytes=MAX_CALL_FILE_BYTES))
    except ValueError as error:
        raise _not_a_call(path, str(error)) from None


def read_call_file(kit: Kit, path: Path) -> Call:
    """Verify a carried call, and keep it and its newer versions in this machine's copy of the kit.

    Raises:
        InputFileError: neither a current operator nor an unverified person has signed it.
        KitRefused: its versions are a fork of those that this machine has seen.
    """
    carried = unpack_call_file(path)
    _follow_carried_versions(kit, carried)
    data = carried.call
    try:
        with untrusted():
            if is_unverified_call(data):
                return keep_carried_call(kit, data)
            name, now_ms = record_name(data), kit.home.clock().now_ms()
            call = _call_of(verify_record(name, data, kit.chain, now_ms, by_job=False))
    except ValueError as error:
        raise _not_a_call(path, str(error)) from None
    if call is None:
        raise _not_a_call(path, "its key is no longer an operator's")
    kit.local.keep(name, data)
    return call


def send_reply(kit: Kit, run: str, kind: Reply, data: bytes) -> bool:
    """Write a reply for a root run to the kit; return False if it must be carried as a file.

    It is never queued, so that a decision can't arrive later without its signer knowing.
    """
    try:
        name = f"{_REPLIES}/{run}/{kind}/{sha256_hex(data)[:32]}.json"
        return kit.is_reachable() and kit.storage.create(name, data)
    except KitUnavailable as error:
        kit.fall_back(error)
        return False


def new_replies(kit: Kit, run: str, kind: Reply, seen: set[str]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and unverified content of each reply that isn't in `seen`, and add it."""
    for name in kit.names(f"{_REPLIES}/{run}/{kind}"):
        if name not in seen and (data := kit.unverified(name)):
            seen.add(name)
            yield name, data


def _follow_carried_versions(kit: Kit, carried: CallFile) -> None:
    """Continue the chain even if the kit can be read: a read-only replica may lag behind."""
    if kit.follow(carried.versions).forks:
        text = "the kit is forked: the request's versions aren't those that this machine has seen"
        raise KitRefused(text, hint="Tell the owners.")


def _call_of(record: KitRecord) -> Call | None:
    """Return a record's call; None if its key is retired, because it may then be backdated."""
    call = Call.from_json(record.body, record.by, record.at_ms)
    if record.name.split("/")[:-1] != [_CALLS, call.run]:
        raise ValueError("it is another kind of record")
    return None if record.is_retired else call


def _not_a_call(path: Path, why: str) -> InputFileError:
    return InputFileError(
        f"{path} is not a request from an operator of your kit: {why}",
        hint="Ask the operator for the file again.",
    )
