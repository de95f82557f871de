"""Describe how a journal names the versions of the kit whose people may approve the run."""

from __future__ import annotations

from base64 import b64decode
from typing import Any, Final

from drengine.model.canonical import parse_strict
from drengine.model.records import Record, RecordType

KIT_VERSION: Final = "kit_version"
"""The key for the `number` and `digest` of the kit version whose people may approve the run.

In record 0, it names the version that the run began with. In a note, it names the attached version,
whose people count from that record on.
"""


def is_version_note(record: Record) -> bool:
    """Return whether a record attaches a version of the kit."""
    return record.type is RecordType.NOTE and KIT_VERSION in record.body


def signed_payload(envelope: Any) -> bytes:
    """Return what owners have signed in a kit version's file, without checking a signature."""
    return b64decode(envelope["payload"])


def register_in(envelope: Any) -> Any:
    """Return the register of approvers in a kit version's file, without checking a signature."""
    content: Any = parse_strict(signed_payload(envelope).decode())
    return content["approvers"]
