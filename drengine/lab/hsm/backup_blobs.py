"""The format of a full backup: several encrypted blobs, bound to the security domain.

A backup of an HSM is a folder of blobs: `manifest.json` (plain text, lists the other blobs),
`keys-NNNN.bin` and `roles.bin` (AES-256-GCM under a key derived from the security domain,
so that only an HSM of the same domain can decrypt them) and, written last, `complete` with the
digest of the manifest. A folder without a matching `complete` is not a backup.

This module only converts between documents and blobs; it doesn't use storage or HTTP.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from drengine.lab.hsm.domain import protection_key

FORMAT: Final = "drengine-lab-hsm-backup/1"
MANIFEST: Final = "manifest.json"
COMPLETE: Final = "complete"
KEYS_PER_BLOB: Final = 200
_NONCE_BYTES: Final = 12
_GCM_KEY_BYTES: Final = 32


class BackupError(ValueError):
    """A folder is not a backup that this HSM can restore."""


@dataclass(frozen=True, slots=True)
class Contents:
    """The documents in a backup, each by its document key without the HSM's name."""

    keys: dict[str, dict[str, Any]]
    deleted_keys: dict[str, dict[str, Any]]
    roles: dict[str, dict[str, Any]]
    definitions: dict[str, dict[str, Any]]


def seal(
    contents: Contents, domain: Mapping[str, bytes], *, hsm: str, created_ms: int
) -> dict[str, bytes]:
    """Return the blobs of a backup by name, in the order in which to write them."""
    backup_id = secrets.token_hex(16)
    parts: dict[str, Any] = {
        f"keys-{number:04}.bin": dict(chunk)
        for number, chunk in enumerate(_chunk_keys(list(contents.keys.items())))
    }
    parts["deleted-keys.bin"] = contents.deleted_keys
    parts["roles.bin"] = {"assignments": contents.roles, "definitions": contents.definitions}
    blobs = {name: _encrypt_part(part, domain, backup_id, name) for name, part in parts.items()}
    manifest = {
        "format": FORMAT,
        "id": backup_id,
        "hsm": hsm,
        "created_ms": created_ms,
        "domain": domain_mark(domain),
        "blobs": {name: hashlib.sha256(blob).hexdigest() for name, blob in blobs.items()},
    }
    manifest_bytes = json.dumps(manifest, indent=1).encode()
    complete = hashlib.sha256(manifest_bytes).hexdigest().encode()
    return {**blobs, MANIFEST: manifest_bytes, COMPLETE: complete}


def unseal(read: Callable[[str], bytes | None], domain: Mapping[str, bytes]) -> Contents:
    """Decrypt a backup for an HSM with the security domain `domain`.

    `read` returns a blob of the folder by name. Raise `BackupError` if the backup is incomplete,
    damaged or of another security domain.
    """
    manifest = _read_manifest(read)
    if not hmac.compare_digest(str(manifest.get("domain")), domain_mark(domain)):
        raise BackupError("The backup was taken from an HSM with another security domain.")
    parts = {
        name: _decrypt_part(read(name), digest, domain, str(manifest["id"]), name)
        for name, digest in manifest["blobs"].items()
    }
    keys = {}
    for name, part in parts.items():
        if name.startswith("keys-"):
            keys.update(part)
    roles = parts["roles.bin"]
    return Contents(keys, parts["deleted-keys.bin"], roles["assignments"], roles["definitions"])


def domain_mark(domain: Mapping[str, bytes]) -> str:
    """Return a digest that differs between security domains and hides their contents."""
    return hashlib.sha256(protection_key(domain, "full-backup-mark")).hexdigest()


def _read_manifest(read: Callable[[str], bytes | None]) -> dict[str, Any]:
    manifest_bytes, complete = read(MANIFEST), read(COMPLETE)
    if manifest_bytes is None and complete is None:
        raise BackupError("The folder holds no backup.")
    if manifest_bytes is None or complete is None:
        raise BackupError("The backup is incomplete.")
    if not hmac.compare_digest(hashlib.sha256(manifest_bytes).hexdigest().encode(), complete):
        raise BackupError("The backup is damaged: its manifest is not the one it ended with.")
    manifest = json.loads(manifest_bytes)
    if manifest.get("format") != FORMAT:
        raise BackupError("The folder holds a backup of an unknown format.")
    return dict(manifest)


def _chunk_keys(items: list[tuple[str, dict[str, Any]]]) -> list[list[tuple[str, dict[str, Any]]]]:
    starts = range(0, len(items), KEYS_PER_BLOB)
    return [items[start : start + KEYS_PER_BLOB] for start in starts]


def _backup_cipher(domain: Mapping[str, bytes], backup_id: str) -> AESGCM:
    return AESGCM(protection_key(domain, f"full-backup-{backup_id}")[:_GCM_KEY_BYTES])


def _encrypt_part(part: object, domain: Mapping[str, bytes], backup_id: str, name: str) -> bytes:
    nonce = secrets.token_bytes(_NONCE_BYTES)
    plain = json.dumps(part, separators=(",", ":")).encode()
    return nonce + _backup_cipher(domain, backup_id).encrypt(nonce, plain, name.encode())


def _decrypt_part(
    blob: bytes | None, digest: str, domain: Mapping[str, bytes], backup_id: str, name: str
) -> dict[str, Any]:
    if blob is None:
        raise BackupError(f"The backup is incomplete: {name} is missing.")
    if not hmac.compare_digest(hashlib.sha256(blob).hexdigest(), digest):
        raise BackupError(f"The backup is damaged: {name} is not what was written.")
    try:
        cipher = _backup_cipher(domain, backup_id)
        plain = cipher.decrypt(blob[:_NONCE_BYTES], blob[_NONCE_BYTES:], name.encode())
    except InvalidTag:
        raise BackupError(f"The backup does not open: {name} fails its check.") from None
    return dict(json.loads(plain))
