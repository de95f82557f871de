"""Make a custodian's keys, enroll the custodian, and prove possession of the keys.

Only the child process, `ceremony/workers/enroll`, opens a key.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from drengine.ceremony.documents.fields import require_text
from drengine.ceremony.documents.register import Enrolment, PossessionProof
from drengine.ceremony.register.store import verified_enrolment, verified_proof
from drengine.ceremony.workers.messages import KeySource, TokenSource, write_order
from drengine.ceremony.workers.spawn import run_key_worker
from drengine.common.base64_text import decode_base64
from drengine.common.files import require_new, write_new
from drengine.common.keyfiles.encryption import require_long_passphrase
from drengine.common.system import CARRIED_MODE

_WORKER: Final = "drengine.ceremony.workers.enroll"


@dataclass(frozen=True, slots=True)
class NewKeys:
    """Paths of the files to create; `key` and `certificate` are None if a token has the key."""

    signing: Path
    key: Path | None = None
    certificate: Path | None = None


def make_keys(
    name: str, paths: NewKeys, passphrase: bytes | None, signing_passphrase: bytes | None
) -> None:
    """Generate a custodian's keys in a worker process, and write them to new files.

    The key files get mode 0600. Existing files and short passphrases are refused beforehand.
    """
    if paths.key is not None and passphrase is not None:
        require_long_passphrase(passphrase, "the custodian's key")
    if signing_passphrase is not None:
        require_long_passphrase(signing_passphrase, "the signing key")
    for path in (paths.key, paths.certificate, paths.signing):
        if path is not None:
            require_new(path, "a key")
    response = _ask_worker(
        {
            "do": "make",
            "name": require_text(name, "the name"),
            "wrapping": paths.key is not None,
            "passphrase": passphrase,
            "signing_passphrase": signing_passphrase,
        },
        with_token=False,
    )
    if paths.key is not None and paths.certificate is not None:
        write_new(paths.key, decode_base64(response["key"]), "the private key")
        write_new(
            paths.certificate,
            decode_base64(response["certificate"]),
            "the certificate",
            mode=CARRIED_MODE,
        )
    write_new(paths.signing, decode_base64(response["signing"]), "the signing key")


@dataclass(frozen=True, slots=True)
class Keys:
    """A custodian's key or token, and their signing key.

    `earlier` is the enrolled signing key, if `signing` replaces it; it signs its consent.
    """

    holder: KeySource | TokenSource
    signing: KeySource
    previous_signing_key: KeySource | None = None


def public_signing_key(signing: KeySource) -> bytes:
    """Open a signing key in a worker process, and return its public key."""
    order = {"do": "show", "signing": signing.absolute()}
    return decode_base64(_ask_worker(order, with_token=False)["key"])


def enroll(
    keys: Keys, *, name: str, location: str, contact: str, at_ms: int
) -> tuple[Enrolment, PossessionProof]:
    """Have a worker process test the custodian's key and sign an enrolment.

    The enrolment and the proof of possession are returned with their signatures verified. Neither
    is written to the register.
    """
    order = {
        "do": "enroll",
        "name": require_text(name, "the name"),
        "location": require_text(location, "the location"),
        "contact": require_text(contact, "the contact"),
    }
    response = _ask_for_proof(keys, order, at_ms=at_ms, challenge=None)
    return (
        verified_enrolment(decode_base64(response["enrolment"])),
        verified_proof(decode_base64(response["proof"])),
    )


def prove_possession(keys: Keys, *, at_ms: int, challenge: bytes | None = None) -> PossessionProof:
    """Have a worker process decrypt a challenge with the custodian's key; return a signed proof.

    Without `challenge`, the worker generates one itself. No share is decrypted, and nothing is
    written to the register.

    Raises:
        ShareError: a key can't be opened, or doesn't match the certificate or the challenge.
    """
    response = _ask_for_proof(keys, {"do": "check"}, at_ms=at_ms, challenge=challenge)
    return verified_proof(decode_base64(response["proof"]))


def _ask_for_proof(
    keys: Keys, order: dict[str, Any], *, at_ms: int, challenge: bytes | None
) -> dict[str, Any]:
    """Send `order` to a worker process, with the key sources, the time and the challenge.

    The response has `proof` and, for an order to enroll, `enrolment`, both in base64.
    """
    full_order = {
        **order,
        "holder": keys.holder.absolute(),
        "signing": keys.signing.absolute(),
        "at_ms": at_ms,
        "challenge": challenge,
        "earlier": keys.previous_signing_key and keys.previous_signing_key.absolute(),
    }
    return _ask_worker(full_order, with_token=isinstance(keys.holder, TokenSource))


def _ask_worker(order: dict[str, Any], *, with_token: bool) -> dict[str, Any]:
    """Run the enrolment worker for one order; return its response, or raise its error."""
    return run_key_worker(
        _WORKER, write_order(order), with_token=with_token, doing="checking keys"
    )[0]
