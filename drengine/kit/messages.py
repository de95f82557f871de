"""Exchange an open run's requests and responses, through the kit or by offline transfer.

A request (`KitCall`) is verified here. A response is not: anyone who can write to the kit can add
one, so its reader checks it exactly like a file from an offline transfer.

The kit's versions travel with these files, so that both sides learn of a removed key or role.
"""

from collections.abc import Iterator
from dataclasses import replace
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from typing import Final

from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import InputFileError, KitRefused, KitUnavailable
from drengine.common.files import read_file
from drengine.engine.trust.signatures import Signer
from drengine.kit.format.call import (
    MAX_CALL_FILE_BYTES,
    CallFile,
    KitCall,
    is_unverified_call,
    pack_call,
    unpack_call,
)
from drengine.kit.format.chain import Chain
from drengine.kit.format.changes import losses
from drengine.kit.format.records import KitRecord, record_name, verify_record
from drengine.kit.format.signed import untrusted
from drengine.kit.journals import kit_runs
from drengine.kit.kit import Kit, offline_view
from drengine.kit.lock import read_lock, write_lock
from drengine.kit.unsigned_recoveries import confirmed_calls, keep_carried_call

_CALLS: Final = "calls"
_REPLIES: Final = "replies"


class ReplyKind(StrEnum):
    """The kinds of message that people send about a run."""

    DECISION = "decision"
    CEREMONY_REQUEST = "ceremony-request"
    SHARE = "share"
    CEREMONY_RESULT = "ceremony-result"


def queue_call(kit: Kit, call: KitCall, signer: Signer) -> bytes:
    """Sign a request and queue it for `Kit.flush`; return it as a file for offline transfer."""
    # The previous request may be from another machine, whose clock was ahead of this one's.
    previous = newest_call(kit, call.run)
    after_ms = previous.at_ms if previous else 0
    record = kit.put_record(f"{_CALLS}/{call.run}", call.to_json(), signer, after_ms=after_ms)
    return call_file(kit, record)


def call_file(kit: Kit, record: bytes) -> bytes:
    """Return a signed request, with the kit's versions, as a file for offline transfer."""
    return pack_call(record, kit.chain)


def newest_call(kit: Kit, run: str) -> KitCall | None:
    """Return a root run's current request for approvals and ceremonies; None if it has none.

    This is an operator's newest request. The request of someone who drives the run without an
    operator's key takes its place if there is none, or if approvers confirmed that person later.
    """
    operator_call = next(filter(None, kit.parse_records(f"{_CALLS}/{run}", _parse_call)), None)
    for call in confirmed_calls(kit, run):
        if operator_call is None:
            return call
        # Approvers sign the time of the confirmation, so the unverified person can't change it.
        if call.unverified and call.unverified.confirmed_ms > operator_call.at_ms:
            return call
    return operator_call


def is_call_damaged(kit: Kit, run: str) -> bool:
    """Return whether this machine's newest request of a root run is gone or changed in the kit."""
    name = next(kit.local.files.names(f"{_CALLS}/{run}"), None)
    return name is not None and kit.lacks_uploaded_file(name)


def has_ended(kit: Kit, run: str) -> bool:
    """Return whether the kit has a signed journal copy which shows that a run has ended.

    A copy signed with a retired key doesn't count, because it could hide requests.
    """
    return any(head.is_over and not head.is_retired for head in kit_runs(kit, run))


def open_calls(kit: Kit, *, with_ended_runs: bool = True) -> list[KitCall]:
    """Return the current request of each run that waits for a gate or ceremony, newest first."""
    runs = {name.split("/")[1] for name in kit.names(_CALLS)}
    runs |= {call.run for call in confirmed_calls(kit)}
    if not with_ended_runs:  # an end is final, so this machine's copy is enough to know it
        runs = {run for run in runs if not has_ended(offline_view(kit), run)}
    calls = []
    for run in runs:
        call = newest_call(kit, run)
        if call and call.is_open:
            calls.append(call)
    return sorted(calls, key=lambda call: (-call.at_ms, call.run))


def unpack_call_file(path: Path) -> CallFile:
    """Return the unverified content of a request file.

    Raises:
        InputFileError: the file is of another kind, or is damaged.
    """
    try:
        return unpack_call(read_file(path, "the operator's request", max_bytes=MAX_CALL_FILE_BYTES))
    except ValueError as error:
        raise _not_a_call_error(path, str(error)) from None


def read_call_file(kit: Kit, path: Path) -> KitCall:
    """Verify a request file and return the request; store it and newer kit versions locally.

    Raises:
        InputFileError: it isn't a request that is validly signed, either by a current operator or
            by a person who drives the run without an operator's key.
        KitRefused: its versions are a fork of those that this machine has seen.
    """
    request_file = unpack_call_file(path)
    _follow_request_versions(kit, request_file)
    data = request_file.call
    try:
        with untrusted():
            if is_unverified_call(data):
                return keep_carried_call(kit, data)
            name = record_name(data)
            now_ms = kit.home.clock().now_ms()
            call = _parse_call(verify_record(name, data, kit.chain, now_ms, by_job=False))
    except ValueError as error:
        raise _not_a_call_error(path, str(error)) from None
    if call is None:
        raise _not_a_call_error(path, "its key is no longer an operator's")
    kit.local.keep(name, data)
    return call


def send_reply(kit: Kit, run: str, kind: ReplyKind, data: bytes) -> bool:
    """Write a response for a root run to the kit, and return whether that succeeded.

    After False, the person must transfer it offline. A response is never queued, so that a decision
    can't arrive later without its signer knowing.
    """
    try:
        name = f"{_REPLIES}/{run}/{kind}/{sha256_hex(data)[:32]}.json"
        return kit.is_reachable() and kit.storage.create(name, data)
    except KitUnavailable as error:
        kit.fall_back(error)
        return False


def new_replies(kit: Kit, run: str, kind: ReplyKind, seen: set[str]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and unverified content of each response that isn't in `seen`.

    Each yielded name is added to `seen`.
    """
    for name in kit.names(f"{_REPLIES}/{run}/{kind}"):
        if name in seen:
            continue
        data = kit.read_unverified(name)
        if data:
            seen.add(name)
            yield name, data


def _follow_request_versions(kit: Kit, request_file: CallFile) -> None:
    """Add a request file's versions to the kit's chain, or raise `KitRefused` for a fork.

    This is needed even if the kit can be read, because a read-only replica may lag behind.
    """
    if kit.follow(request_file.versions).forks:
        text = "the kit is forked: the request's versions aren't those that this machine has seen"
        raise KitRefused(text, hint="Tell the owners.")


def _parse_call(record: KitRecord) -> KitCall | None:
    """Return a record's request; None if its key is retired, because it may then be backdated."""
    call = KitCall.from_json(record.body, record.by, record.at_ms)
    if record.name.split("/")[:-1] != [_CALLS, call.run]:
        raise ValueError("it is another kind of record")
    return None if record.is_retired else call


def _not_a_call_error(path: Path, why: str) -> InputFileError:
    return InputFileError(
        f"{path} is not a request from an operator of your kit: {why}",
        hint="Ask the operator for the file again.",
    )


def require_known_removals(kit: Kit, path: Path) -> None:
    """Check that a request file has every version in which someone lost a key or a role.

    This keeps an approver from answering a run whose operator doesn't know of a removal.

    Raises:
        KitRefused: the request lacks such a version. The versions are then written to a lock file
            for the operator, which the hint names.
    """
    removal = _missing_removal(kit.chain, unpack_call_file(path))
    if not removal:
        return
    file = path.with_name(f"kit-version-{kit.version.number}.lock")
    try:
        write_lock(file, kit.chain)
    except InputFileError:  # the request may be in a read-only folder
        file = Path(file.name)
        write_lock(file, kit.chain)
    raise KitRefused(
        f"the operator's copy of the kit is outdated: it doesn't know that {removal}; nothing was"
        " signed",
        hint=f"Give the operator this file: {file.absolute()}\nThey save it next to request.json."
        " The run then writes a new request.json, which you can answer.",
    )


def _missing_removal(chain: Chain, request: CallFile) -> str:
    """Describe the first loss of a key or role in a kit version that a request file lacks.

    Returns an empty string if there is none. A replaced key of the daily job doesn't count.
    """
    shared = (version.number for version in chain if version.digest in request.versions)
    newest_shared = max(shared, default=0)
    for before, after in pairwise(chain):
        if after.number <= newest_shared:
            continue
        people = replace(before.content.people, job_keys=())  # the job takes no part in a run
        if loss := next(losses(people, after.content.people), ""):
            return f"{loss} in version {after.number}"
    return ""


def follow_carried_versions(kit: Kit, path: Path) -> None:
    """Extend the kit's verified versions with those in a `.lock` file from an offline transfer.

    Raises:
        KitRefused: the file's versions don't continue this machine's.
    """
    newest_before = kit.version.number
    verified = kit.follow(read_lock(path).versions)
    if verified.forks:
        raise KitRefused("its versions are a fork of those that this machine has seen")
    if verified.unused and kit.version.number == newest_before:
        raise KitRefused("its versions don't continue those that this machine has seen")
