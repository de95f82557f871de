"""Find the HSM of a request, and check its phase and the caller's permissions.

The document of kind `hsm`, under the lower-cased name, holds the state of an HSM's data plane.
Its Azure resource (kind `arm.hsm`) holds everything else.
"""

import base64
from collections.abc import Mapping
from typing import Any, Final

from drengine.lab.hsm import network, regions, roles
from drengine.lab.hsm.domain import TAGS, fingerprint
from drengine.lab.http_messages import Auth, LabFault, Response, Unreachable, json_response
from drengine.lab.service import HSM_HOST, LabCall
from drengine.lab.store import Tx

HSM: Final = "hsm"
DOMAIN: Final = "hsm.domain"
"""Security domains are stored apart from the HSM's document, which every request reads."""
ZONE: Final = "managedhsm.azure.net"
VAULT_HOST: Final = "[a-z0-9][a-z0-9-]{0,62}\\.vault\\.azure\\.net"
VAULT_ZONE: Final = "vault.azure.net"
VAULT_MARK: Final = "!vault"
"""The suffix of the name under which a vault and its keys are stored; no HSM name can have it."""
KEY_HOSTS: Final[tuple[tuple[str, Auth], ...]] = ((HSM_HOST, "hsm"), (VAULT_HOST, "vault"))
DEFAULT_RETENTION_DAYS: Final = 90

PROVISIONING: Final = "provisioning"
NOT_ACTIVATED: Final = "not-activated"
CONFIRMING: Final = "confirming"
RESTORING_DOMAIN: Final = "restoring-domain"
ACTIVE: Final = "active"
DELETED: Final = "deleted"

# The values of a vault's `outage`.
UNAVAILABLE: Final = "unavailable"
SILENT: Final = "silent"
READ_ONLY: Final = "read-only"
"""Microsoft has failed the vault over, so it responds even if its region is lost."""


def hsm_name(call: LabCall) -> str:
    """Return the stored name of the HSM in a request's host; a vault's ends in `VAULT_MARK`."""
    host = call.request.host
    if host.endswith(f".{VAULT_ZONE}"):
        return host.removesuffix(f".{VAULT_ZONE}") + VAULT_MARK
    return regions.split_host(host)[0]


def is_vault(hsm: dict[str, Any]) -> bool:
    """Return whether a document is that of a Key Vault vault."""
    return str(hsm["name"]).endswith(VAULT_MARK)


def host_of(name: str) -> str:
    """Return the host name of an HSM or vault."""
    if name.endswith(VAULT_MARK):
        return f"{name.removesuffix(VAULT_MARK)}.{VAULT_ZONE}"
    return f"{name}.{ZONE}"


def phase(hsm: dict[str, Any], now_ms: int) -> str:
    """Return an HSM's lifecycle phase, such as `ACTIVE`.

    An HSM that is still being provisioned counts as `NOT_ACTIVATED` once it is reachable.
    """
    stored_phase = str(hsm["phase"])
    if stored_phase == PROVISIONING and now_ms >= hsm["reachable_ms"]:
        return NOT_ACTIVATED
    return stored_phase


def load(call: LabCall) -> dict[str, Any]:
    """Return the document of the HSM or vault that a request addresses.

    Also replace `call.tx` with the serving region's view. Raise `Unreachable` if no region serves
    the host, and a `LabFault` if the HSM doesn't exist, is being provisioned, or its firewall
    blocks the request.
    """
    name = hsm_name(call)
    hsm = call.tx.get(HSM, name)
    if hsm is None or hsm["phase"] == DELETED:
        if name.endswith(VAULT_MARK):
            raise LabFault(404, "VaultNotFound", f"There is no vault at '{call.request.host}'.")
        raise LabFault(404, "NotFound", f"There is no Managed HSM named '{name}'.")
    origin = network.origin_of(call.tx, call.request, call.lab.settings)
    if is_vault(hsm):
        region = hsm["location"] if _does_vault_respond(call.tx, hsm) else None
    else:
        region = regions.serving_region(call.tx, call.request.host, origin.region)
    if region is None:
        raise Unreachable
    if hsm.get("outage") == UNAVAILABLE:
        raise LabFault(503, "ServiceUnavailable", "The service is unavailable.")
    if call.lab.settings.enforce_firewall:
        if origin.network and network.needs_trust(call.tx, hsm, origin):
            call.lab.reached.add("sql_is_trusted_service")
        network.require_access(call.tx, hsm, origin)
    call.tx = regions.region_view(call.tx, hsm, region, call.lab.settings)
    if phase(hsm, call.tx.now_ms) == PROVISIONING:
        raise LabFault(503, "ServiceUnavailable", "The Managed HSM is being provisioned.")
    return hsm


def _does_vault_respond(tx: Tx, vault: dict[str, Any]) -> bool:
    if vault.get("outage") == READ_ONLY:
        return True
    return vault.get("outage") != SILENT and not regions.is_down(
        tx, vault["location"], regions.VAULT_PART
    )


def require_writable(vault: dict[str, Any]) -> None:
    """Raise a 503 while a vault is read-only. Microsoft doesn't document the status or the code."""
    if vault.get("outage") == READ_ONLY:
        raise LabFault(503, "ServiceUnavailable", "The vault is read-only during a failover.")


def authorize_on_active_hsm(call: LabCall, action: str, *, scope: str = "/") -> dict[str, Any]:
    """Return the HSM's document as `load` does, for a request that performs a data action.

    Raise a `LabFault` if the HSM isn't activated or is being restored, or if the caller may not
    perform `action` at `scope`.
    """
    hsm = load(call)
    if phase(hsm, call.tx.now_ms) != ACTIVE:
        call.lab.reached.add("not_activated_refusal")
        status = call.lab.settings.not_activated_refusal
        code = "Forbidden" if status == 403 else "ServiceUnavailable"  # noqa: PLR2004 - a setting
        raise LabFault(status, code, "The Managed HSM cannot be used until it is activated.")
    refuse_while_restoring(call, hsm)
    roles.require(call, hsm["name"], action, scope)
    return hsm


def refuse_while_restoring(call: LabCall, hsm: dict[str, Any]) -> None:
    """Raise a `LabFault`, with the status from the settings, while a full restore is running."""
    if hsm.get("restoring") is None:
        return
    status = call.lab.settings.restoring_refusal
    code = {409: "Conflict", 503: "ServiceUnavailable"}.get(status, "Forbidden")
    raise LabFault(status, code, "User triggered Restore operation is in progress.")


def store(tx: Tx, hsm: dict[str, Any]) -> None:
    """Write the HSM's document."""
    tx.put(HSM, hsm["name"], hsm)


def domain_of(tx: Tx, hsm: dict[str, Any]) -> dict[str, bytes]:
    """Return the plaintexts of the HSM's security domain."""
    encoded = tx.get(DOMAIN, hsm["name"]) or {}
    return {tag: base64.b64decode(encoded[tag]) for tag in TAGS}


def set_domain(tx: Tx, hsm: dict[str, Any], domain: Mapping[str, bytes]) -> None:
    """Store an HSM's security domain, and set `hsm["fingerprint"]`; the caller stores `hsm`."""
    plain = {tag: base64.b64encode(domain[tag]).decode() for tag in TAGS}
    tx.put(DOMAIN, hsm["name"], plain)
    hsm["fingerprint"] = fingerprint(domain)


def deletion_policy(tx: Tx, hsm: dict[str, Any]) -> tuple[int, bool]:
    """Return the soft-delete retention in days, and whether purge protection is on."""
    resource = tx.get(hsm.get("arm_kind", "arm.hsm"), hsm["arm_id"].lower())
    if resource is None:
        return DEFAULT_RETENTION_DAYS, False
    properties = resource["resource"]["properties"]
    days = int(properties["softDeleteRetentionInDays"])
    return days, bool(properties.get("enablePurgeProtection"))


def respond(
    call: LabCall, status: int, body: object, headers: Mapping[str, str] | None = None
) -> Response:
    """Return a JSON response with the headers of the real data plane."""
    standard_headers = {
        "cache-control": "no-cache",
        "strict-transport-security": "max-age=31536000; includeSubDomains",
        "x-content-type-options": "nosniff",
        "x-frame-options": "SAMEORIGIN",
        "x-ms-keyvault-network-info": "conn_type=Ipv4;addr=127.0.0.1;act_addr_fam=Ipv4;",
        "x-ms-server-latency": "1",
    }
    hsm = call.tx.get(HSM, hsm_name(call))
    if hsm is not None:
        standard_headers["x-ms-keyvault-region"] = hsm["location"]
    return json_response(status, body, {**standard_headers, **(headers or {})})
