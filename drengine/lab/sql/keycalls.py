"""How an instance uses a key: real HTTPS requests to the HSM with the instance's identity.

Every check that SQL makes of a key is made here, from the HSM's responses. Nothing is read
directly from the HSM's state, so a missing role assignment, a disabled version or a purged
HSM shows exactly where it would in Azure.

Rules:
- never call these functions while a transaction is open: the HSM needs one to respond;
- an error response raises `SqlKeyError`; no response, or an unreadable one, raises `SqlKeyError`
  with `outage`, because SQL treats the two differently.
"""

import json
import secrets
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, Final, Literal

from drengine.lab.hsm import network
from drengine.lab.hsm.jose import b64, unb64
from drengine.lab.service import Lab
from drengine.lab.sql import encrypted_rows
from drengine.lab.sql.faults import SqlRefusal, refusal
from drengine.lab.sql.names import parse_key_uri

AUDIENCE: Final = "https://managedhsm.azure.net"
VAULT_AUDIENCE: Final = "https://vault.azure.net"
API_VERSION: Final = "7.5"
ALGORITHM: Final = "RSA-OAEP-256"
SIZES: Final = (2048, 3072)
_OK: Final = 200


@dataclass(frozen=True, slots=True)
class Caller:
    """The instance on whose behalf a key is used."""

    # `server` is the name of the instance or other consumer, for error messages.
    server: str
    principal_id: str
    """Empty for an instance without an identity: it can use no key."""
    network: str = ""
    """Lower-cased id of the instance's virtual network; empty for services that are in none."""
    region: str = ""


@dataclass(frozen=True, slots=True)
class CheckedKey:
    """A key that passed all checks."""

    uri: str
    resolved_uri: str
    """The same key with its version, also where `uri` names none."""
    thumbprint: str


class SqlKeyError(Exception):
    """A key cannot be used, with SQL's code and text; `outage` if its host did not respond."""

    def __init__(self, refusal_: SqlRefusal, *, outage: bool = False) -> None:
        super().__init__(refusal_.message)
        self.refusal = refusal_
        self.outage = outage


def check_key(
    lab: Lab, caller: Caller, uri: str, *, is_new: bool, sizes: Collection[int] = SIZES
) -> CheckedKey:
    """Check that a key can protect an instance: type, size, state, dates, wrap and unwrap.

    `is_new` also checks the recovery level, which applies only to a key that is being linked.
    `sizes` are the permitted key sizes in bits. Raise `SqlKeyError` if a check fails.
    """
    bundle = _send_key_request(lab, caller, uri, "GET", "", None)
    key = encrypted_rows.public_key(bundle["key"]) if bundle["key"].get("n") else None
    if key is None or key.key_size not in sizes or bundle["key"]["kty"] not in ("RSA", "RSA-HSM"):
        raise SqlKeyError(refusal("AzureKeyVaultRsaKeyNotSupported", uri=uri))
    _check_state(lab, uri, bundle)
    for operation in ("wrapKey", "unwrapKey"):
        if operation not in bundle["key"].get("key_ops", ()):
            raise SqlKeyError(refusal("AkvKeyOperationNotAllowed", uri=uri, operation=operation))
    if is_new:
        _check_recovery_level(lab, uri, bundle)
    resolved = str(bundle["key"]["kid"])
    probe = secrets.token_bytes(encrypted_rows.DEK_BYTES)
    wrapped = use_key(lab, caller, resolved, "wrapkey", probe)
    if use_key(lab, caller, resolved, "unwrapkey", wrapped) != probe:
        raise SqlKeyError(refusal("AkvKeyOperationNotAllowed", uri=uri, operation="unwrapKey"))
    return CheckedKey(uri, resolved, encrypted_rows.thumbprint(key))


def check_usable(lab: Lab, caller: Caller, uri: str) -> None:
    """Raise `SqlKeyError` unless a key exists, is enabled and is within its dates.

    An HSM still unwraps with a key that has expired; SQL no longer uses it.
    """
    _check_state(lab, uri, _send_key_request(lab, caller, uri, "GET", "", None))


def is_in_vault(uri: str) -> bool:
    """Return whether a key's URI names a vault, not an HSM."""
    return ".vault.azure.net" in uri.lower()


def newest_version(lab: Lab, caller: Caller, uri: str) -> str:
    """Ask the HSM for the URI of the newest version of a key; `uri` must include a version."""
    versionless_uri, _, _ = uri.rpartition("/")
    return str(_send_key_request(lab, caller, versionless_uri, "GET", "", None)["key"]["kid"])


def require_newest(lab: Lab, caller: Caller, uri: str) -> None:
    """Raise `SqlKeyError` unless a URI names the newest version of its key.

    The settings can turn this check off, or make it ignore disabled versions.
    """
    if lab.settings.old_protector_version == "accept":
        return
    try:
        if newest_version(lab, caller, uri).lower() == uri.lower():
            return
        # In a vault, the newest version is enabled if it can be read, and SQL may not list any.
        has_only_disabled_after = not is_in_vault(uri) and _is_newest_enabled(lab, caller, uri)
    except SqlKeyError as refused:
        if refused.refusal.code != "AzureKeyVaultKeyDisabled":
            raise
        has_only_disabled_after = True
    if has_only_disabled_after:
        lab.reached.add("disabled_newest_version")
        if lab.settings.disabled_newest_version == "ignored":
            return
    raise SqlKeyError(refusal("OldGenerationOfAKVKeyBeingUsedError"))


def list_versions(lab: Lab, caller: Caller, uri: str) -> list[dict[str, Any]]:
    """Return the first page of the versions of a key; `uri` must include a version."""
    versionless_uri, _, _ = uri.rpartition("/")
    return list(_send_key_request(lab, caller, versionless_uri, "GET", "/versions", None)["value"])


def _is_newest_enabled(lab: Lab, caller: Caller, uri: str) -> bool:
    """Return whether every version of a key that is newer than `uri` is disabled."""
    enabled = [
        version for version in list_versions(lab, caller, uri) if version["attributes"]["enabled"]
    ]
    # Versions are listed oldest first, and several may have been created in one second.
    enabled.sort(key=lambda version: int(version["attributes"]["created"]))
    return bool(enabled) and enabled[-1]["kid"].lower() == uri.lower()


def _check_state(lab: Lab, uri: str, bundle: dict[str, Any]) -> None:
    """Raise `SqlKeyError` if a key is disabled, not yet valid or expired, by the lab's clock."""
    attributes = bundle.get("attributes", {})
    now = lab.clock.now_ms() // 1000
    if not attributes.get("enabled", True):
        raise SqlKeyError(refusal("AzureKeyVaultKeyDisabled", uri=uri))
    if attributes.get("nbf", 0) > now or attributes.get("exp", now + 1) <= now:
        raise SqlKeyError(refusal("AzureKeyVaultInvalidExpirationDate", uri=uri))


def _check_recovery_level(lab: Lab, uri: str, bundle: dict[str, Any]) -> None:
    """Raise `SqlKeyError` if a key's HSM or vault lacks purge protection and that is enforced."""
    level = bundle.get("attributes", {}).get("recoveryLevel", "")
    if lab.settings.enforce_recovery_level and "Purgeable" in level:
        raise SqlKeyError(
            refusal("SecurityInvalidAzureKeyVaultRecoveryLevel", uri=uri, level=level)
        )


def use_key(
    lab: Lab, caller: Caller, uri: str, operation: Literal["wrapkey", "unwrapkey"], key_bytes: bytes
) -> bytes:
    """Have the HSM or vault wrap or unwrap a data key with the key `uri`.

    Raise `SqlKeyError` if it refuses or can't be reached.
    """
    body = {"alg": ALGORITHM, "value": b64(key_bytes)}
    return unb64(_send_key_request(lab, caller, uri, "POST", f"/{operation}", body)["value"])


def _send_key_request(
    lab: Lab, caller: Caller, uri: str, method: str, path_suffix: str, body: dict[str, str] | None
) -> dict[str, Any]:
    """Send a request about the key `uri` and return the JSON response, or raise `SqlKeyError`."""
    parsed = parse_key_uri(uri)
    if parsed is None:
        raise SqlKeyError(refusal("AzureKeyVaultInvalidUri", uri=uri))
    if not caller.principal_id:
        raise SqlKeyError(refusal("AzureKeyVaultNoServerIdentity", server=caller.server))
    audience = VAULT_AUDIENCE if is_in_vault(uri) else AUDIENCE
    token = lab.token_for_identity(caller.principal_id, audience)
    headers = {
        "authorization": f"Bearer {token}",
        "content-type": "application/json",
        network.ORIGIN_HEADER: _origin_header(lab, caller, uri, parsed.host),
    }
    request_body = json.dumps(body).encode() if body is not None else b""
    url = f"{parsed.url}{path_suffix}?api-version={API_VERSION}"
    try:
        response = lab.https.request(method, url, headers=headers, body=request_body)
    except TimeoutError:
        raise SqlKeyError(refusal("AkvKeyTimeout", uri=uri), outage=True) from None
    except OSError:
        raise SqlKeyError(refusal("AkvKeyDNS", uri=uri), outage=True) from None
    if response.status != _OK:
        raise _translate_error(caller, uri, response.status, response.body)
    return _parse_response(uri, response.body)


def _parse_response(uri: str, body: bytes) -> dict[str, Any]:
    """Return a response's JSON object; raise `SqlKeyError` as an outage if it isn't one."""
    try:
        parsed = json.loads(body)
    except ValueError:
        parsed = None
    if not isinstance(parsed, dict):
        raise SqlKeyError(refusal("AzureKeyVaultConnectionFailed", uri=uri), outage=True)
    return parsed


def _origin_header(lab: Lab, caller: Caller, uri: str, host: str) -> str:
    """Return the header that tells the HSM's firewall where the request comes from.

    Raise `SqlKeyError` as an outage if the instance's network has no route to the host.
    """
    if not caller.network:
        return json.dumps({"network": "", "region": caller.region})
    try:
        with lab.store.transaction() as tx:
            private = network.route(tx, caller.network, host)
    except network.NoRoute as no_route:
        raise SqlKeyError(refusal(no_route.code, uri=uri), outage=True) from None
    reported = {"network": caller.network, "region": caller.region, "private": private}
    return json.dumps(reported, separators=(",", ":"))


def _translate_error(caller: Caller, uri: str, status: int, body: bytes) -> SqlKeyError:
    """Return SQL's error for an error response of the HSM.

    A 5xx, 409 or 429 counts as an outage of the host, and anything else as a refusal of the key.
    """
    text = body.decode(errors="replace").lower()
    if status >= 500 or status in (409, 429):  # noqa: PLR2004 - an HSM that is busy or restored
        return SqlKeyError(refusal("AzureKeyVaultConnectionFailed", uri=uri), outage=True)
    if "vaultnotfound" in text:
        return SqlKeyError(refusal("AzureKeyVaultConnectionFailed", uri=uri))
    if status == 404:  # noqa: PLR2004
        return SqlKeyError(refusal("AkvKeyDeleted", uri=uri))
    if "a trusted service" in text:
        return SqlKeyError(refusal("AkvKeyOperationNotAllowedByFirewall", uri=uri))
    if "disabled" in text:
        return SqlKeyError(refusal("AzureKeyVaultKeyDisabled", uri=uri))
    if "outside its dates" in text or "expired" in text or "not yet valid" in text:
        return SqlKeyError(refusal("AzureKeyVaultInvalidExpirationDate", uri=uri))
    if status in (401, 403) and "not permitted on this key" not in text:
        return SqlKeyError(
            refusal(
                "AzureKeyVaultMissingPermissions",
                server=caller.server,
                uri=uri,
                principal=caller.principal_id,
            )
        )
    return SqlKeyError(refusal("AkvKeyOperationNotAllowed", uri=uri, operation="use"))
