"""Check the time stamps of a sealed bundle, and find out which records they cover.

A stamp shows that records existed at its time, not since when. One that was made much later
than a record does not cover it, because the record could have been rewritten first.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from drengine.common.text import format_duration
from drengine.engine.trust.dsse import MAX_ENVELOPE_BYTES, parse_json
from drengine.evidence.bundle.layout import ATTESTATION, STAMPS, is_stamp
from drengine.evidence.bundle.timestamps import (
    EARLY_MS,
    LATE_MS,
    MAX_TOKEN_BYTES,
    Stamp,
    check_stamp,
)
from drengine.evidence.bundle.verify_approvals import BundleWatch
from drengine.evidence.bundle.verify_folder import FolderCheck
from drengine.evidence.facts.types import CLOCK_LIMIT_MS
from drengine.evidence.text import utc

CHECKPOINT: Final = "drengine/checkpoint/v1"
STAMPS_SCHEMA: Final = "drengine/stamps/v1"
_ATTEMPT_FIELDS: Final = {"tsa", "token", "why"}

Head = tuple[str, int, str]


@dataclass(slots=True)
class StampCheck:
    """Checks the checkpoints and time stamps of one bundle.

    Attributes:
        tsa: the trusted root certificates of time-stamping authorities; None if there are none.
        stamps: (file, time as the authority writes it) of every stamp that verifies.
        sealed_ms: the times of the valid stamps over the seal.
    """

    check: FolderCheck
    tsa: Path | None
    stamps: list[tuple[str, str]] = field(default_factory=list)
    sealed_ms: list[int] = field(default_factory=list)
    _checkpoints: dict[str, Mapping[str, Any]] = field(default_factory=dict)

    def records_to_check(self) -> dict[str, set[int]]:
        """Read the checkpoints; return run -> the numbers of the records whose digests they name.

        Call this before `run`, which checks the stamps of only the checkpoints read here.
        """
        records_to_check: dict[str, set[int]] = {}
        for name in sorted(self.check.files):
            if name.startswith("checkpoints/") and name.endswith(".json"):
                self._read_checkpoint(name)
        for doc in self._checkpoints.values():
            for run, seq, _ in heads_of(doc):
                records_to_check.setdefault(run, set()).add(seq)
        return records_to_check

    def _read_checkpoint(self, name: str) -> None:
        """Keep a checkpoint file's content for `run`, or add a problem if it is malformed."""
        data = self.check.document(name, MAX_ENVELOPE_BYTES)
        if data is None:
            return
        try:
            doc = parse_json(data)
        except ValueError as error:
            self.check.problem(name, str(error))
            return
        rows = doc.get("heads") if isinstance(doc, dict) else None
        if not isinstance(doc, dict) or doc.get("schema") != CHECKPOINT:
            self.check.problem(name, f"is not of schema {CHECKPOINT}")
        elif not isinstance(rows, list) or len(heads_of(doc)) != len(rows):
            self.check.problem(name, "has heads that name no run, record and SHA-256")
        else:
            self._checkpoints[name] = doc

    def run(self, watch: BundleWatch | None) -> None:
        """Verify every stamp, and tell `watch`, if given, which records the valid ones cover.

        Invalid stamps are added to `check` as problems; a checkpoint without a stamp gets a note.
        """
        self._check_attempts()
        for name in sorted(name for name in self.check.files if is_stamp(name)):
            stamp = self._verify_stamp(ATTESTATION, name)
            if stamp is None:
                continue
            self.sealed_ms.append(stamp.at_ms)
            if watch is not None:
                self._apply_seal_stamp(watch, name, stamp.at_ms)
        for name, doc in self._checkpoints.items():
            token = f"{name.removesuffix('.json')}.tsr"
            if token not in self.check.files:
                why = doc.get("unstamped", "no reason")
                self.check.notes.append(f"{name} was not stamped: {why}")
                continue
            stamp = self._verify_stamp(name, token)
            if stamp is not None and watch is not None:
                self._apply_checkpoint_stamp(watch, name, token, stamp)

    def _apply_seal_stamp(self, watch: BundleWatch, name: str, at_ms: int) -> None:
        """Let a stamp over the seal, made at `at_ms`, cover the chains to their ends.

        A stamp from well before the newest record is a problem. One from long after it gets a
        note, and covers nothing.
        """
        newest_ms = watch.newest_ms
        if newest_ms - at_ms > EARLY_MS:
            self.check.problem(name, f"is from before the newest record, {utc(newest_ms)}")
            return
        watch.anchor_ends(at_ms)
        delay_ms = at_ms - newest_ms
        if delay_ms > LATE_MS:
            self.check.notes.append(
                f"{name} was made {format_duration(delay_ms)} after the newest record,"
                f" {utc(newest_ms)}: it shows what was sealed by then, not that the records are as"
                " they were made."
            )

    def _apply_checkpoint_stamp(
        self, watch: BundleWatch, checkpoint: str, token: str, stamp: Stamp
    ) -> None:
        """Let a stamp over a checkpoint cover the records that the checkpoint names.

        A stamp that is older than such a record is a problem: one of the two clocks was wrong.
        """
        records: list[tuple[int, str]] = []
        for run, seq, sha256 in heads_of(self._checkpoints[checkpoint]):
            why, wall_ms = watch.anchor(run, seq, sha256, stamp.at_ms)
            if why:
                self.check.problem(checkpoint, why)
            else:
                records.append((wall_ms, f"record {seq} of {run}"))
        if not records:
            return
        newest_ms, newest_record = max(records)
        delay_ms = stamp.at_ms - newest_ms
        ahead_ms = -delay_ms - stamp.accuracy_ms
        if ahead_ms > CLOCK_LIMIT_MS:
            self.check.notes.append(
                f"{token}: by the authority's time the host's clock was at least"
                f" {format_duration(ahead_ms)} ahead."
            )
        if delay_ms > LATE_MS:
            self.check.notes.append(
                f"{token} was made {format_duration(delay_ms)} after the newest record that it"
                f" covers, {newest_record}: it does not show that these records are as they were"
                " made."
            )

    def _verify_stamp(self, data: str, token: str) -> Stamp | None:
        """Return the stamp in the file `token` if it is valid for the file `data`, else None.

        An invalid stamp is a problem. None also means that it wasn't checked: `data` is missing,
        or the trust folder has no root certificate for stamps, which only gets a note.
        """
        check = self.check
        if data not in check.files:
            return None
        if check.files[token].stat().st_size > MAX_TOKEN_BYTES:
            check.problem(token, f"is larger than {MAX_TOKEN_BYTES:,} bytes")
            return None
        if self.tsa is None:
            check.notes.append(f"{token}: the trust folder has no root for time stamps.")
            return None
        stamp = check_stamp(check.files[data], check.files[token], self.tsa)
        if stamp.why:
            check.problem(token, stamp.why)
            return None
        self.stamps.append((token, stamp.time))
        return stamp

    def _check_attempts(self) -> None:
        """Report a malformed `stamps.json`, and each stamp file that it names but is absent."""
        if STAMPS not in self.check.files:
            return
        data = self.check.document(STAMPS, MAX_ENVELOPE_BYTES)
        try:
            doc = parse_json(data or b"")
        except ValueError as error:
            self.check.problem(STAMPS, str(error))
            return
        rows = doc.get("attempts") if isinstance(doc, dict) else None
        is_list = isinstance(rows, list) and all(_is_attempt(row) for row in rows)
        if not is_list or doc.keys() != {"schema", "attempts"} or doc["schema"] != STAMPS_SCHEMA:
            self.check.problem(STAMPS, f"is not a list of attempts of schema {STAMPS_SCHEMA}")
            return
        for row in rows or ():
            if row["token"] is not None and row["token"] not in self.check.files:
                self.check.problem(row["token"], f"is missing, but {STAMPS} names it")


def _is_attempt(row: object) -> bool:
    """Whether a row of `stamps.json` is well formed; `token` is None for a failed attempt."""
    if not isinstance(row, dict) or row.keys() != _ATTEMPT_FIELDS:
        return False
    token = row["token"]
    if not isinstance(row["tsa"], str) or not isinstance(row["why"], str):
        return False
    return token is None or (isinstance(token, str) and is_stamp(token))


def heads_of(doc: Mapping[str, Any]) -> list[Head]:
    """Return (run, record number, SHA-256) for each well-formed head in a checkpoint."""
    rows = doc.get("heads")
    if not isinstance(rows, list):
        return []
    return [
        (row["run"], row["seq"], row["sha256"])
        for row in rows
        if isinstance(row, dict)
        and isinstance(row.get("run"), str)
        and type(row.get("seq")) is int
        and isinstance(row.get("sha256"), str)
    ]
