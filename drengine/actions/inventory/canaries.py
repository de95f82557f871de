"""Make canaries with the keys of an HSM, and use them to prove the same keys on another.

A canary is random bytes that a key has wrapped or encrypted, the wish that it signs, or what an
AES key that works in one direction only made of random bytes. Used are the newest enabled version
of each key and the versions that databases need. Of the others, and there may be half a million,
only the public parts are compared.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from drengine.actions.lookup.target import key_parts
from drengine.actions.lookup.target_keys import why_unusable
from drengine.azure.ports import HsmData
from drengine.errors import AzureError, DrError
from drengine.model.cloud import KeyVersion
from drengine.model.inventory import CanaryEntry, CanaryTest, InstanceEntry, Inventory, KeyEntry
from drengine.shell import command

Place = tuple[str, str]
"""Name and version of a key."""

Use = Callable[[str, str, bytes], Awaitable[bytes]]
"""A request that uses a key: its id, an algorithm and a value."""

_BYTES: Final = 32
_BAD_REQUEST: Final = 400
_FORBIDDEN: Final = 403
_SIGNS: Final = {"P-256": "ES256", "P-384": "ES384", "P-521": "ES512", "P-256K": "ES256K"}
_HASHES: Final = {"ES384": "sha384", "ES512": "sha512"}
_OAEP: Final = "RSA-OAEP-256"
_KW: Final = ("A256KW", "A192KW", "A128KW")
_CBC: Final = ("A256CBC", "A192CBC", "A128CBC")
"""Only preview APIs say how long an AES key is, but each length has an algorithm."""

_NEEDS: Final = {"unwrap": "unwrapKey", "decrypt": "decrypt", "sign": "sign"}
"""The operation that a key must allow for each kind of canary."""

_REPEATABLE: Final = {"decrypt": _CBC, "wrapKey": _KW, "encrypt": _CBC, "sign": ("HS256",)}
"""Operations of an AES key that give the same result for the same input, and their algorithms.
`decrypt` comes first because it still works when the key has expired."""

_STOPPED_BY_DATES: Final = frozenset({"wrapKey", "encrypt", "sign"})
"""A key that has expired, or is not valid yet, still unwraps and decrypts."""


def used_versions(keys: Iterable[KeyEntry], instances: Iterable[InstanceEntry]) -> set[Place]:
    """Return which key versions of an inventory are proved by use."""
    newest: dict[str, KeyEntry] = {}
    names = set()
    for key in keys:
        names.add(str(key["name"]))
        known = newest.get(str(key["name"]))
        if key.get("enabled") is not False and (
            known is None or (key.get("created") or 0) >= (known.get("created") or 0)
        ):
            newest[str(key["name"])] = key
    used = {(name, str(key["version"])) for name, key in newest.items()}
    spelled = {name.lower(): name for name in names}
    for instance in instances:
        for one in (instance.get("protector") or {}, *(instance.get("keys") or ())):
            name, version = place_of(str(one.get("uri") or ""))
            if version:
                used.add((spelled.get(name.lower(), name), version.lower()))
    return used


def needs_signing(inventory: Inventory) -> bool:
    """Return whether making a canary takes the permission to sign, as for an HMAC-only key.

    The keys decide, not the canaries: an inventory taken without that permission lacks them.
    """
    keys = inventory.get("keys") or ()
    used = used_versions(keys, inventory.get("instances") or ())
    return any(
        key["kty"].startswith("oct") and _REPEATABLE.keys() & (key.get("key_ops") or ()) == {"sign"}
        for key in keys
        if (key["name"], key["version"]) in used
    )


def place_of(kid: str) -> Place:
    """Return name and version of a key; empty ones where it is no identifier of a version."""
    try:
        return key_parts(kid)
    except DrError:  # a key of the service has no identifier
        return "", ""


async def make_canary(
    data: HsmData, key: KeyVersion, entropy: Callable[[int], bytes], now_ms: int
) -> CanaryEntry | None:
    """Make a canary by kind and allowed operations; None where no use would prove anything."""
    if not key.enabled:
        return None
    allowed, is_rsa = _allowed_now(key, now_ms), key.kty.startswith("RSA")
    algorithm = "RS256" if is_rsa else _SIGNS.get(key.crv, "")
    if {"wrapKey", "unwrapKey"} <= allowed:
        made = await _seal("unwrap", data.wrap, key, _KW, entropy(_BYTES))
    elif {"encrypt", "decrypt"} <= allowed:
        made = await _seal("decrypt", data.encrypt, key, _CBC, entropy(_BYTES))
    elif is_rsa and key.n and key.e and allowed & {"unwrapKey", "decrypt"}:
        made = _seal_with_public_key(key, entropy(_BYTES))
    elif "sign" in allowed and algorithm:  # late, because it stops when the key expires
        made = {"kind": "sign", "algorithm": algorithm}
    elif operation := _operation_to_repeat(key, now_ms):
        made = await _result_to_repeat(data, key, operation, entropy(_BYTES))
    else:
        return None
    return {"name": key.name, "version": key.version, **made}


def _allowed_now(key: KeyVersion, now_ms: int) -> set[str]:
    """Return the operations of a key without those that its dates forbid."""
    allowed = set(key.key_ops)
    return allowed - _STOPPED_BY_DATES if why_unusable(key, now_ms) else allowed


def _operation_to_repeat(key: KeyVersion, now_ms: int) -> str:
    allowed = _allowed_now(key, now_ms) if key.kty.startswith("oct") else ()
    return next((name for name in _REPEATABLE if name in allowed), "")


async def _seal(
    kind: str, call: Use, key: KeyVersion, aes: Sequence[str], secret: bytes
) -> CanaryTest:
    """Have the HSM wrap or encrypt a secret, and return the canary."""
    algorithms = [_OAEP] if key.kty.startswith("RSA") else aes
    algorithm, sealed = await _first_that_fits(call, key.kid, algorithms, secret)
    return _sealed_canary(kind, algorithm, sealed, secret)


def _seal_with_public_key(key: KeyVersion, secret: bytes) -> CanaryTest:
    """Encrypt a secret on this machine, for an RSA key that may only unwrap or decrypt."""
    kind = "unwrap" if "unwrapKey" in key.key_ops else "decrypt"
    from drengine.trust.jwk import encrypt_for  # noqa: PLC0415 - loads cryptography

    return _sealed_canary(kind, _OAEP, encrypt_for(key.to_json(), secret), secret)


def _sealed_canary(kind: str, algorithm: str, sealed: bytes, secret: bytes) -> CanaryTest:
    return {
        "kind": kind,
        "algorithm": algorithm,
        "ciphertext": _b64(sealed),
        "plaintext_sha256": hashlib.sha256(secret).hexdigest(),
    }


# Only the result's digest is kept: the result itself may be a MAC that an application accepts.
async def _result_to_repeat(
    data: HsmData, key: KeyVersion, operation: str, value: bytes
) -> CanaryTest:
    """Use an AES key that cannot undo its own work; only the same key gives the same result."""
    call = _call_of(data, operation)
    algorithm, result = await _first_that_fits(call, key.kid, _REPEATABLE[operation], value)
    return {
        "kind": "repeat",
        "operation": operation,
        "algorithm": algorithm,
        "input": _b64(value),
        "result_sha256": hashlib.sha256(result).hexdigest(),
    }


def _call_of(data: HsmData, operation: str) -> Use:
    call: Use = getattr(data, operation.removesuffix("Key"))
    return call


async def _first_that_fits(
    call: Use, kid: str, algorithms: Sequence[str], secret: bytes
) -> tuple[str, bytes]:
    *others, last = algorithms
    for algorithm in others:
        try:
            return algorithm, await call(kid, algorithm, secret)
        except AzureError as error:
            if error.status != _BAD_REQUEST:
                raise
    return last, await call(kid, last, secret)


async def use_canary(
    data: HsmData,
    found: KeyVersion,
    expected: KeyEntry,
    canary: CanaryEntry | None,
    now_ms: int,
) -> tuple[str, str]:
    """Use a key of the target; return what came of it, and why.

    Raises:
        AzureError: the HSM did not use it.
    """
    odd = why_unusable(found, now_ms)
    if canary is None:
        return "unprovable", f"it {odd}" if odd else "no canary could be made with it"
    repeats = canary["kind"] == "repeat" and canary["operation"] in _REPEATABLE
    use = canary["operation"] if repeats else _NEEDS.get(canary["kind"], "sign")
    if found.key_ops and use not in found.key_ops:
        return "unprovable", f"{use} is no longer among its allowed operations"
    if odd and use in _STOPPED_BY_DATES:
        return "unprovable", f"it {odd}"
    if repeats:
        return await _repeat_canary(data, found, canary)
    if use == "sign":
        return await _sign_canary(data, found, expected, canary)
    call, outcome = (data.decrypt, "decrypted") if use == "decrypt" else (data.unwrap, "unwrapped")
    plain = await call(found.kid, canary["algorithm"], unb64(canary["ciphertext"]))
    if hashlib.sha256(plain).hexdigest() == canary["plaintext_sha256"]:
        return outcome, ""
    return "failed", "it opens to something else"


def outcome_of_refusal(error: AzureError, key: KeyVersion, now_ms: int) -> tuple[str, str]:
    """Return what it says about a key that the HSM did not use it, and why.

    Raises:
        AzureError: it says nothing, because the service is busy or out of reach.
    """
    if error.transient:
        raise error
    odd = why_unusable(key, now_ms)
    # Dates explain a 403, but never a ciphertext that does not open.
    if odd and (not key.enabled or error.status == _FORBIDDEN):
        return "unprovable", f"it {odd}"
    if error.status == _BAD_REQUEST and _operation_to_repeat(key, now_ms) == "sign":
        # API 7.5 has no HMAC. A wrong key would give another result, not an error.
        return "unprovable", f"the HSM made no HMAC: {error.message}"
    return "failed", error.message


async def _repeat_canary(data: HsmData, found: KeyVersion, canary: CanaryEntry) -> tuple[str, str]:
    call = _call_of(data, canary["operation"])
    result = await call(found.kid, canary["algorithm"], unb64(canary["input"]))
    if hashlib.sha256(result).hexdigest() == canary["result_sha256"]:
        return "same result", f"{canary['operation']} with {canary['algorithm']} was repeated"
    return "failed", "it gives another result for the same input"


async def _sign_canary(
    data: HsmData, found: KeyVersion, expected: KeyEntry, canary: CanaryEntry
) -> tuple[str, str]:
    algorithm = str(canary["algorithm"])
    message = command("drengine canary {}/{}", found.name, found.version).encode()
    digest = hashlib.new(_HASHES.get(algorithm, "sha256"), message).digest()
    signature = await data.sign(found.kid, algorithm, digest)
    from drengine.trust.jwk import is_signed_by  # noqa: PLC0415 - loads cryptography

    if is_signed_by(expected, algorithm, digest, signature):
        return "signature verified", "signed now, checked with the recorded public key"
    return "failed", "the signature does not fit the recorded public key"


def _b64(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


def unb64(text: str) -> bytes:
    """Return the bytes of unpadded base64url."""
    return base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
