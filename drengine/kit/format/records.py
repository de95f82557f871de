"""Sign and verify the kit's dated records, such as check results and the heads of journals."""

import re
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from drengine.common.canonical_json import JsonObject, sha256_hex
from drengine.common.times import HOUR_MS, describe_clock_ahead
from drengine.engine.trust.dsse import Envelope
from drengine.engine.trust.signatures import Signer
from drengine.kit.format.chain import Chain
from drengine.kit.format.signed import (
    file_bytes,
    is_signed,
    read_unverified,
    sign_document,
    untrusted,
)
from drengine.kit.format.version import OPERATOR, People, has_end, signing_keys

JOB: Final = "the daily job"
"""The signer of a record that no person signed. No person's name can contain a space."""

CHECKS: Final = "checks"
"""The kit's folder of check results."""

_KIND: Final = "record"
_END_OF_TIME_MS: Final = 10**14 - 1

MAX_AHEAD_MS: Final = HOUR_MS
"""A result that is dated further ahead isn't used: it would outrank all that follow it."""

_RUN_FOLDERS: Final = ("calls", "runs", "journals")
"""A run dates each record after the previous one, so these count whatever the clocks show."""


@dataclass(frozen=True, slots=True)
class KitRecord:
    """A verified record; `by` is the name of an operator, or `JOB`.

    Attributes:
        is_retired: the signing key is no longer an operator's, so the record may be backdated.
        is_revoked: the signing key was stolen, so the record alone proves nothing.
    """

    name: str
    at_ms: int
    by: str
    body: Any
    is_retired: bool = False
    is_revoked: bool = False


class RevokedKeyError(ValueError):
    """A record is signed with a key that the newest version revokes."""


class FutureRecordError(ValueError):
    """A record is validly signed, but dated too far ahead of this machine's clock."""

    def __init__(self, record: KitRecord, now_ms: int) -> None:
        super().__init__(describe_clock_ahead(record.by, record.at_ms, now_ms))
        self.by = record.by


def dated_name(folder: str, at_ms: int, envelope: Envelope) -> str:
    """Return the name of a signed file in a folder that lists the newest first."""
    # Blob Storage lists names in ascending order only. Counting down puts the newest record on the
    # first page, and the digest keeps two writers apart.
    return f"{folder}/{_END_OF_TIME_MS - at_ms:014}-{sha256_hex(envelope.payload)[:16]}.json"


def time_in_name(name: str) -> int | None:
    """Return the unverified time in a record's name; None if it isn't such a name."""
    dated = re.fullmatch(r"[^/]+/([0-9]{14})-[0-9a-f]{16}\.json", name)
    return _END_OF_TIME_MS - int(dated[1]) if dated else None


def record_name(data: bytes) -> str:
    """Return the name in the kit of an unverified record from an offline transfer."""
    envelope, doc = read_unverified(_KIND, data)
    return dated_name(doc["folder"], int(doc["at_ms"]), envelope)


def kit_id_in(name: str, data: bytes, people: People, *, by_job: bool) -> str:
    """Return the kit's id from a record; empty if the file is not a validly signed record.

    The signer must be the daily job with `by_job`, otherwise an operator. Only current keys count.
    """
    if by_job:
        keys = [key for key in people.job_keys if not has_end(key)]
    else:
        keys = [key for person in people.with_role(OPERATOR) for key in signing_keys(person)]
    with suppress(ValueError), untrusted():
        envelope, doc = read_unverified(_KIND, data)
        is_in_place = name == dated_name(doc["folder"], int(doc["at_ms"]), envelope)
        if is_in_place and re.fullmatch("[0-9a-f]{64}", doc["kit"]) and is_signed(envelope, keys):
            return str(doc["kit"])
    return ""


def sign_record(
    kit_id: str, folder: str, body: JsonObject, at_ms: int, signer: Signer
) -> tuple[str, bytes]:
    """Sign a record, and return the name and content of its file."""
    doc = {"kit": kit_id, "folder": folder, "at_ms": at_ms, "body": body}
    envelope = sign_document(_KIND, doc, signer)
    return dated_name(folder, at_ms, envelope), file_bytes(envelope)


def verify_record(
    name: str, data: bytes, chain: Chain, now_ms: int, *, by_job: bool, with_revoked: bool = False
) -> KitRecord:
    """Verify a record that an operator has signed or, with `by_job`, the daily job.

    A key counts until the version that ends it. Otherwise, replacing a lost key would invalidate
    all records that were signed with it.

    Parameters:
        with_revoked: also accept what a revoked key signed until then. By default, a revoked key
            doesn't count at all.

    Raises:
        RevokedKeyError: the record is signed with a revoked key.
        FutureRecordError: the record is dated too far ahead.
        ValueError: the record doesn't count for another reason, which the message gives.
    """
    record = _verify_signature(name, data, chain, by_job=by_job, with_revoked=with_revoked)
    is_run_record = name.partition("/")[0] in _RUN_FOLDERS
    if record.at_ms > now_ms + MAX_AHEAD_MS and not is_run_record:
        raise FutureRecordError(record, now_ms)
    return record


def _verify_signature(
    name: str, data: bytes, chain: Chain, *, by_job: bool, with_revoked: bool
) -> KitRecord:
    """Return a record if an operator or, with `by_job`, the daily job has validly signed it.

    Parameters:
        with_revoked: also accept a revoked key, if the record is dated no later than the version in
            which the key ceased to be an operator's.

    Raises:
        RevokedKeyError: the operator's key is revoked.
        ValueError: the record is malformed, renamed or of another kit, no such key has signed it,
            or it is dated after its key ceased to be an operator's.
    """
    with untrusted():
        envelope, doc = read_unverified(_KIND, data)
        at_ms = int(doc["at_ms"])
        body = doc["body"]
        if doc["kit"] != chain[-1].kit_id:
            raise ValueError("it belongs to another kit")
        if name != dated_name(doc["folder"], at_ms, envelope):
            raise ValueError("it was changed or renamed")
        signing_operator = _find_signing_operator(envelope, chain)
    people = chain[-1].content.people
    if signing_operator:
        by, keyid, until_ms = signing_operator
        owner_and_key = people.register.owner_of(keyid)
        is_revoked = owner_and_key is not None and owner_and_key[1].revoked_ms is not None
        is_late = until_ms is not None and at_ms > until_ms
        if is_revoked and (is_late or not with_revoked):
            raise RevokedKeyError(f"a revoked key of {by}")
        if is_late:
            raise ValueError(f"{by} signed it with a key that was no longer an operator's")
        return KitRecord(
            name, at_ms, by, body, is_retired=until_ms is not None, is_revoked=is_revoked
        )
    if by_job and is_signed(
        envelope, (key for key in people.job_keys if not key.why_invalid(at_ms))
    ):
        return KitRecord(name, at_ms, JOB, body)
    raise ValueError(f"it isn't signed by an operator{' or the daily job' if by_job else ''}")


def _find_signing_operator(envelope: Envelope, chain: Chain) -> tuple[str, str, int | None] | None:
    """Return the name and key id of the operator who signed, and when that key ceased to count.

    The time is None if the key still counts. The result is None if no operator of any version in
    the chain has signed.
    """
    until_ms = None
    for version in reversed(chain):
        for person in version.content.people.with_role(OPERATOR):
            for key in signing_keys(person):
                if is_signed(envelope, [key]):
                    return person.name, key.keyid, until_ms
        until_ms = version.at_ms
    return None
