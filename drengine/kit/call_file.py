"""Pack a signed call and the kit's versions into the one file that people carry."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from drengine.kit.chain import Chain
from drengine.kit.signed import untrusted
from drengine.kit.version import Version, read_version
from drengine.model.canonical import canonical, parse_file
from drengine.text import utf8_bytes
from drengine.trust.dsse import parse_json, read_envelope

_CALL_FILE_SCHEMA: Final = "drengine/call/v1"


@dataclass(frozen=True, slots=True)
class CallFile:
    """The unverified content of a call's file for offline transfer.

    Attributes:
        call: the signed call, as it is stored in the kit.
        kit_id: the kit that the call names.
        versions: the kit's versions that the operator's machine knew, by digest.
    """

    call: bytes
    kit_id: str
    versions: dict[str, Version]


def pack_call(call: bytes, chain: Chain) -> bytes:
    """Return a file for offline transfer with a signed call and the kit's versions.

    With these versions, a recipient needs only the kit's words to verify the call.
    """
    versions = [version.envelope.to_json() for version in chain]
    return canonical({"schema": _CALL_FILE_SCHEMA, "call": parse_json(call), "versions": versions})


def unpack_call(data: bytes) -> CallFile:
    """Read a file that `pack_call` wrote, even if its encoding or layout has changed.

    Raises:
        ValueError: it is another kind of file, or is damaged.
    """
    with untrusted():
        doc = parse_file(utf8_bytes(data).decode())
        if not isinstance(doc, dict) or doc.get("schema") != _CALL_FILE_SCHEMA:
            raise ValueError("it is another kind of file")
        envelope = read_envelope(doc["call"], doc["call"]["payloadType"])
        versions = [read_version(canonical(version)) for version in doc["versions"]]
        return CallFile(
            call=canonical(doc["call"]) + b"\n",
            kit_id=str(parse_json(envelope.payload)["kit"]),
            versions={version.digest: version for version in versions},
        )
