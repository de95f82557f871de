"""Make, save and use P-256 keys.

A private key is always written encrypted, and never over another file. No message may contain a
byte of a key or a passphrase.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_der_public_key,
    load_pem_public_key,
)

from drengine.errors import InputFileError
from drengine.files import read_file, write_new
from drengine.keyfiles.certificates import certificates_in, is_der, last_of_chain
from drengine.keyfiles.encryption import lock_key, require_long
from drengine.keyfiles.private_keys import KeyRefused, PassphraseRefused, open_private_key
from drengine.model.canonical import sha256_hex
from drengine.shell import command
from drengine.system import Exposure, exposure
from drengine.text import UnknownEncoding, decode_text

PUBLIC_SUFFIX: Final = ".pub.pem"
PrivateKey = ec.EllipticCurvePrivateKey


def make_key() -> PrivateKey:
    """Make a new key."""
    return ec.generate_private_key(ec.SECP256R1())


def public_pem(key: PrivateKey) -> str:
    """Return the public key as PEM."""
    return (
        key.public_key()
        .public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        .decode("ascii")
    )


# `openssl pkey -pubin -outform DER | sha256sum` prints the same.
def keyid_of(pem: str) -> str:
    """Return the id of a public key in PEM.

    Raises:
        ValueError: it is not a P-256 public key.
    """
    der = _public(pem).public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return sha256_hex(der)


def public_text(data: bytes) -> str:
    """Return a public key or certificate as a trust folder stores it: PEM, or a line of SSH.

    DER is converted to PEM. Anything else is returned as text, and `key_id` refuses it.
    """
    if is_der(data):
        return _pem_of(data)
    try:
        text = decode_text(data)
    except UnknownEncoding:
        text = data.decode("ascii", "replace")
    # Only a comment can contain other letters, such as the name of a user or computer.
    return text.replace("\r\n", "\n").encode("ascii", "replace").decode("ascii")


def given_public(data: bytes) -> str:
    """Return the public key in a file that a person gave, as a trust folder stores it.

    If the file also contains a private key and the certificates of the issuers, only the
    certificate is returned.
    """
    with suppress(ValueError):
        if certificate := last_of_chain(certificates_in(data)):
            return certificate.public_bytes(Encoding.PEM).decode("ascii")
    text = public_text(data)
    if "Credential:" in text:  # a passkey comes by mail or chat, which add spaces
        return "".join(f"{line.strip()}\n" for line in text.splitlines() if line.strip())
    return text


def _pem_of(der: bytes) -> str:
    if found := certificates_in(der):
        return "".join(each.public_bytes(Encoding.PEM).decode("ascii") for each in found)
    with suppress(ValueError, UnsupportedAlgorithm):
        key = load_der_public_key(der)
        return key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode("ascii")
    return der.decode("ascii", "replace")


def _public(pem: str) -> ec.EllipticCurvePublicKey:
    try:
        key = load_pem_public_key(pem.encode())
    except (ValueError, UnsupportedAlgorithm):
        raise ValueError("is not a public key in PEM") from None
    if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name != "secp256r1":
        raise ValueError("is not an ECDSA key on P-256")
    return key


def sign(key: PrivateKey, data: bytes) -> bytes:
    """Sign with ECDSA and SHA-256; the signature is DER, as openssl reads it."""
    return key.sign(data, ec.ECDSA(SHA256()))


def is_signed_by(pem: str, signature: bytes, data: bytes) -> bool:
    """Return whether a signature is this public key's."""
    try:
        _public(pem).verify(signature, data, ec.ECDSA(SHA256()))
    except (InvalidSignature, ValueError):
        return False
    return True


def save_key(key: PrivateKey, path: Path, passphrase: bytes) -> Path:
    """Write an encrypted private key and, next to it, its public key; return the latter's path.

    Raises:
        InputError: the passphrase is too short.
        InputFileError: a file is there already or cannot be written.
    """
    require_long(passphrase, f"the key {path}")
    data = lock_key(key, passphrase)
    public = path.with_suffix(PUBLIC_SUFFIX)
    if public.exists():
        raise InputFileError(f"making the key {path}: {public} exists already")
    write_new(path, data, "the key", make_folder=True)
    write_new(public, public_pem(key).encode(), "the public key", mode=0o644)
    return public


def _exposure(path: Path) -> Exposure | None:
    with path.open("rb") as stream:
        return exposure(stream.fileno(), path)


def storage_note(path: Path) -> str:
    """Return a note if a key is on a drive without permissions, such as a FAT stick."""
    if (exposed := _exposure(path)) and not exposed.has_permissions:
        return f"Only its passphrase protects the key {path}: {exposed.reason}."
    return ""


class WrongPassphrase(InputFileError):
    """The passphrase doesn't open a key file."""


def load_key(path: Path, passphrase: bytes) -> PrivateKey:
    """Read a private key.

    Raises:
        InputFileError: there is no such file, others may read it, it is not a P-256 key, or the
            passphrase is wrong.
    """
    data = read_file(path, "the signing key")
    if b"PRIVATE KEY" not in data and b"PUBLIC KEY" in data:
        raise InputFileError(
            f"{path} is a public key and cannot sign",
            hint="Give the private key that 'drengine key init' wrote.",
        )
    if (exposed := _exposure(path)) and exposed.has_permissions:
        raise InputFileError(
            f"the signing key {path} may be read by others ({exposed.reason})", hint=exposed.remedy
        )
    try:
        opened = open_private_key(data, passphrase, str(path))
    except KeyRefused as refused:
        kind = WrongPassphrase if isinstance(refused, PassphraseRefused) else InputFileError
        raise kind(
            f"opening the signing key {path}: {refused}; nothing was signed", hint=refused.hint
        ) from None
    if not opened.encrypted:
        raise InputFileError(
            f"the signing key {path} is not encrypted; it was not used",
            hint=command("openssl pkey -in {} -aes-256-cbc -out NEW", path),
        )
    key = opened.key
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.curve.name != "secp256r1":
        raise InputFileError(f"the signing key {path} is not an ECDSA key on P-256")
    return key
