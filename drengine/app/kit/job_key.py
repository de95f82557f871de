"""Create and open the daily job's key, which is the job's only stored secret.

The key has no passphrase, because that would have to be stored beside it. It signs only the job's
own records.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from drengine.app.home import Home
from drengine.app.kit.identity import own_folder
from drengine.app.secrets import SecretResolver
from drengine.errors import InputError
from drengine.files import write_new
from drengine.kit.version import People, has_end
from drengine.trust.approvers import TrustedKey
from drengine.trust.keys import PrivateKey, keyid_of, make_key, public_pem
from drengine.trust.signatures import Signer, key_signer

_HINT: Final = (
    "Give the key that 'drengine init' wrote, with --job-key file:PATH or env:NAME. If it is lost,"
    " an owner replaces it: drengine people --new-job-key"
)


def job_key_file(home: Home, key: TrustedKey) -> Path:
    """Return a job key's path on the machine that created it, away from the files kept in git."""
    return own_folder(home) / f"job-{key.keyid[:12]}.key"


def create_job_key(home: Home) -> TrustedKey:
    """Write a new key to its `job_key_file`, and return the public half."""
    key = make_key()
    public = TrustedKey("p256", keyid_of(public_pem(key)), public_pem(key))
    data = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    write_new(job_key_file(home, public), data, "the daily job's key", make_folder=True)
    return public


def with_job_key(people: People, key: TrustedKey, now_ms: int) -> People:
    """Return the people with a new job key; the previous one is retired."""
    retired_keys = [
        old_key if has_end(old_key) else replace(old_key, not_after_ms=now_ms)
        for old_key in people.job_keys
    ]
    return replace(people, job_keys=(*retired_keys, key))


def job_signer(home: Home, people: People, reference: str = "") -> Signer:
    """Open the current job key from `env:NAME` or `file:PATH`, or else from the state directory.

    Raises:
        DrError: the key is missing, or isn't the kit's current job key.
    """
    current_key = people.job_keys[-1]
    if not reference and not job_key_file(home, current_key).exists():
        raise InputError("the daily job's key isn't on this machine", hint=_HINT)
    reference = reference or f"file:{job_key_file(home, current_key)}"
    text = SecretResolver().whole(reference).reveal()
    try:
        key = serialization.load_pem_private_key(text.encode(), None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        key = None
    if not isinstance(key, PrivateKey) or public_pem(key) != current_key.public:
        raise InputError(f"{reference} isn't the current key of this kit's daily job", hint=_HINT)
    return key_signer(key)
