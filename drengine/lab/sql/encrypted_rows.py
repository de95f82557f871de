"""The content of a database: its own encryption key, and rows that only this key decrypts.

The data-encryption key (DEK) is 32 random bytes. It is kept only wrapped by the
encryption protector; the rows are kept only encrypted under it. So a database in the
lab is readable exactly when the protector's key material can be used.

Rules:
- a DEK lives in memory for the length of one job or request and is never stored;
- a row is bound to its database by name, but not to its instance: a geo-replica has the
  same rows.
"""

import base64
import hashlib
import json
import secrets
from collections.abc import Mapping
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from drengine.lab.hsm.jose import unb64

DEK_BYTES: Final = 32
_NONCE_BYTES: Final = 12
_ROWS: Final = 3


class WrongKey(Exception):
    """The key does not open the rows: other key material, or damaged ciphertext."""


def new_rows(dek: bytes, database: str) -> list[dict[str, str | int]]:
    """Return canary rows with random text, encrypted under the database's key."""
    texts = [f"{database} canary {number} {secrets.token_hex(8)}" for number in range(1, _ROWS + 1)]
    return encrypt_rows(dek, database, texts)


def encrypt_rows(dek: bytes, database: str, texts: list[str]) -> list[dict[str, str | int]]:
    """Return a row for each text, encrypted under the database's key."""
    cipher = AESGCM(dek)
    rows: list[dict[str, str | int]] = []
    for number, text in enumerate(texts, 1):
        nonce = secrets.token_bytes(_NONCE_BYTES)
        sealed = nonce + cipher.encrypt(nonce, text.encode(), _associated_data(database, number))
        rows.append({"id": number, "sealed": base64.b64encode(sealed).decode()})
    return rows


def decrypt_rows(dek: bytes, database: str, rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Decrypt canary rows, or raise `WrongKey`."""
    decrypted = []
    try:
        cipher = AESGCM(dek)
        for row in rows:
            sealed = base64.b64decode(row["sealed"])
            nonce, ciphertext = sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:]
            text = cipher.decrypt(nonce, ciphertext, _associated_data(database, row["id"]))
            decrypted.append({"id": row["id"], "text": text.decode()})
    except InvalidTag, ValueError:
        raise WrongKey(f"the key does not open the rows of {database}") from None
    return decrypted


def rows_digest(opened: list[dict[str, Any]]) -> str:
    """Return the SHA-256 of decrypted rows in hexadecimal; equal rows give an equal digest."""
    text = json.dumps(opened, separators=(",", ":"), sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()


def _associated_data(database: str, number: int) -> bytes:
    return f"{database.lower()}/{number}".encode()


def public_key(jwk: Mapping[str, Any]) -> rsa.RSAPublicKey:
    """Return the RSA public key of a key bundle's `key` part."""
    return rsa.RSAPublicNumbers(_decode_integer(jwk["e"]), _decode_integer(jwk["n"])).public_key()


def _decode_integer(text: str) -> int:
    return int.from_bytes(unb64(text), "big")


def thumbprint(key: rsa.RSAPublicKey) -> str:
    """Return the SHA-1 of a public key, which identifies its material on any HSM or vault."""
    encoded = key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha1(encoded, usedforsecurity=False).hexdigest().upper()


def wrap_locally(key: rsa.RSAPublicKey, dek: bytes) -> bytes:
    """Wrap a key as `wrapkey` with RSA-OAEP-256 does; it needs the public part only."""
    oaep = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
    return key.encrypt(dek, oaep)


def wrap_with_service_key(service_key: str, dek: bytes) -> bytes:
    """Wrap a DEK under the instance's own key, for the service-managed protector."""
    nonce = secrets.token_bytes(_NONCE_BYTES)
    return nonce + AESGCM(base64.b64decode(service_key)).encrypt(nonce, dek, None)


def unwrap_with_service_key(service_key: str, wrapped: bytes) -> bytes:
    """Undo `wrap_with_service_key`."""
    cipher = AESGCM(base64.b64decode(service_key))
    return cipher.decrypt(wrapped[:_NONCE_BYTES], wrapped[_NONCE_BYTES:], None)
