"""Pack a restore blob and its transcript into one file. Neither is secret."""

from typing import Final, NamedTuple

from drengine.ceremony.documents.encoding import load_json, text
from drengine.common.base64_text import decode_base64, encode_base64
from drengine.common.canonical_json import canonical
from drengine.common.errors import CeremonyError

RESULT_TYPE: Final = "drengine/ceremony-result/v1"
MAX_RESULT_BYTES: Final = 3 * 1024 * 1024


class CeremonyResult(NamedTuple):
    """The restore blob and transcript that the combiner returns to the operator."""

    blob: bytes
    transcript: bytes

    def to_bytes(self) -> bytes:
        """Return the file's content. Base64 keeps both digests intact if line ends are changed."""
        parts = {name: encode_base64(data) for name, data in self._asdict().items()}
        return canonical({"type": RESULT_TYPE, **parts})


def type_of(data: bytes) -> str:
    """Return the type that a ceremony's document claims; empty for any other file."""
    return str(_load_object(data).get("type", ""))


def parse_result(data: bytes) -> CeremonyResult:
    """Unpack a result without verifying it."""
    document = _load_object(data)
    try:
        blob, transcript = (
            decode_base64(text(document[key], key)) for key in CeremonyResult._fields
        )
    except KeyError, ValueError, CeremonyError:
        hint = "Ask the combiner for the file again."
        raise CeremonyError("the ceremony's result is damaged", hint=hint) from None
    return CeremonyResult(blob, transcript)


def _load_object(data: bytes) -> dict[str, object]:
    """Return the JSON object in a file; empty if the file doesn't contain one."""
    try:
        document = load_json(data, max_bytes=MAX_RESULT_BYTES)
    except CeremonyError:
        return {}
    return document if isinstance(document, dict) else {}
