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

_SCHEMA: Final = "drengine/call/v1"


@dataclass(frozen=True, slots=True)
class CallFile:
    """What a carried file says. Nothing of it is verified.

    Attributes:
        call: the signed call, as it is stored in the kit.
        kit_id: the kit that the call names.
        versions: those that the operator's machine knew, by digest.
    """

    call: bytes
    kit_id: str
    versions: dict[str, Version]


def pack_call(call: bytes, chain: Chain) -> bytes:
    """Return a signed call as a file. With the chain, the kit's words are enough to verify it."""
    versions = [version.envelope.to_json() for version in chain]
    return canonical({"schema": _SCHEMA, "call": parse_json(call), "versions": versions})


def unpack_call(data: bytes) -> CallFile:
    """Read what `pack_call` wrote, in any encoding and layout.

    Raises:
        ValueError: it is another kind of file, or is damaged.
    """
    with untrusted():
        doc = parse_file(utf8_bytes(data).decode())
        if not isinstance(doc, dict) or doc.get("schema") != _SCHEMA:
            raise ValueError("it is another kind of file")
        envelope = read_envelope(doc["call"], doc["call"]["payloadType"])
        versions = [read_version(canonical(version)) for version in doc["versions"]]
        return CallFile(
            call=canonical(doc["call"]) + b"\n",
            kit_id=str(parse_json(envelope.payload)["kit"]),
            versions={version.digest: version for version in versions},
        )
