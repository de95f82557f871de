"""Read and write signed envelopes in the DSSE format.

The signature also covers the type of the payload, so that it is not valid for another type.
Reading is strict, because an attacker could use an envelope that two readers read differently.
"""

from dataclasses import dataclass
from typing import Any, Final

from drengine.common.base64_text import decode_base64, encode_base64
from drengine.common.canonical_json import Json, parse_strict

IN_TOTO: Final = "application/vnd.in-toto+json"
STATEMENT: Final = "https://in-toto.io/Statement/v1"
MAX_SIGNATURES: Final = 20
MAX_ENVELOPE_BYTES: Final = 8 << 20


@dataclass(frozen=True, slots=True)
class Signature:
    """One signature. `keyid` only helps to find the key, and proves nothing."""

    keyid: str
    sig: bytes


@dataclass(frozen=True, slots=True)
class Envelope:
    """A signed payload."""

    payload_type: str
    payload: bytes
    signatures: tuple[Signature, ...]

    @property
    def covered(self) -> bytes:
        """The bytes that are signed."""
        return pae(self.payload_type, self.payload)

    def to_json(self) -> dict[str, Json]:
        """Return the envelope in DSSE's JSON format."""
        return {
            "payloadType": self.payload_type,
            "payload": encode_base64(self.payload),
            "signatures": [
                {"keyid": signature.keyid, "sig": encode_base64(signature.sig)}
                for signature in self.signatures
            ],
        }


def pae(payload_type: str, payload: bytes) -> bytes:
    """Return DSSE's pre-authentication encoding: the bytes that a signature covers."""
    type_bytes = payload_type.encode()
    return b"DSSEv1 %d %s %d %s" % (len(type_bytes), type_bytes, len(payload), payload)


def read_envelope(doc: object, payload_type: str = IN_TOTO) -> Envelope:
    """Read an envelope from a parsed document.

    Raises:
        ValueError: the document is not an envelope, or contains another type of payload.
    """
    if not isinstance(doc, dict) or doc.keys() != {"payloadType", "payload", "signatures"}:
        raise ValueError("is not a DSSE envelope with exactly its three keys")
    if doc["payloadType"] != payload_type:
        raise ValueError(f"contains {str(doc['payloadType'])[:60]!r}, expected {payload_type!r}")
    signature_docs = doc["signatures"]
    if not isinstance(signature_docs, list) or not 0 < len(signature_docs) <= MAX_SIGNATURES:
        raise ValueError(f"has no list of 1 to {MAX_SIGNATURES} signatures")
    signatures = tuple(_read_signature(signature) for signature in signature_docs)
    return Envelope(payload_type, _decode_canonical(doc["payload"], "payload"), signatures)


def _read_signature(doc: object) -> Signature:
    if not isinstance(doc, dict) or doc.keys() != {"keyid", "sig"}:
        raise ValueError("a signature has exactly keyid and sig")
    if not isinstance(doc["keyid"], str):
        raise ValueError("a keyid is not a string")
    return Signature(doc["keyid"], _decode_canonical(doc["sig"], "signature"))


def _decode_canonical(text: object, what: str) -> bytes:
    """Decode base64; raise `ValueError`, naming `what`, unless the text is in canonical form."""
    if not isinstance(text, str):
        raise ValueError(f"its {what} is not a string")
    try:
        data = decode_base64(text)
    except ValueError:
        raise ValueError(f"its {what} is not base64") from None
    if encode_base64(data) != text:
        raise ValueError(f"its {what} is not in canonical base64")
    return data


def parse_json(data: bytes) -> Any:
    """Parse UTF-8 JSON strictly: without duplicate keys, floats, NaN or a byte order mark.

    Raises:
        ValueError: the data is too large, or is not such JSON.
    """
    if len(data) > MAX_ENVELOPE_BYTES:
        raise ValueError(f"is larger than {MAX_ENVELOPE_BYTES} bytes")
    return parse_strict(data.decode("utf-8"))
