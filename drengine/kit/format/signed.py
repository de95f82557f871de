"""Read and write the kit's signed files: DSSE envelopes around canonical JSON."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from drengine.common.canonical_json import JsonObject, canonical
from drengine.common.errors import InputFileError
from drengine.common.text import utf8_bytes
from drengine.engine.trust.approvers import TrustedPublicKey
from drengine.engine.trust.check_approval import verify_with
from drengine.engine.trust.dsse import Envelope, parse_json, read_envelope
from drengine.engine.trust.signatures import Signer, sign_envelope


def _payload_type(kind: str) -> str:
    # The signature covers the type, so a file of one kind can't pass for another.
    return f"application/vnd.drengine.kit-{kind}.v1+json"


def sign_document(kind: str, document: JsonObject, signer: Signer) -> Envelope:
    """Sign a document, and return it in an envelope with that one signature."""
    return sign_envelope(canonical(document), signer, _payload_type(kind))


def file_bytes(envelope: Envelope) -> bytes:
    """Return the content of the file that stores an envelope."""
    return canonical(envelope.to_json()) + b"\n"


def read_unverified(kind: str, data: bytes) -> tuple[Envelope, Any]:
    """Return a file's envelope and document, without checking a signature.

    Raises:
        ValueError: it is not a signed file of this kind.
    """
    envelope = read_envelope(parse_json(utf8_bytes(data)), _payload_type(kind))
    return envelope, parse_json(envelope.payload)


def is_signed(envelope: Envelope, keys: Iterable[TrustedPublicKey]) -> bool:
    """Return whether one of the keys has signed the envelope."""
    return any(
        verify_with(key, signature.sig, envelope.covered)
        for key in keys
        for signature in envelope.signatures
        if signature.keyid == key.keyid
    )


@contextmanager
def untrusted() -> Iterator[None]:
    """Turn every error that a malformed document can cause into a `ValueError`."""
    try:
        yield
    except InputFileError as error:
        raise ValueError(error.message) from None
    except LookupError, TypeError, AttributeError, OverflowError, RecursionError:
        raise ValueError("it is malformed, or was written by a newer drengine") from None
