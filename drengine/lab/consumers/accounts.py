"""Storage accounts as Azure resources: read, create, and change the key that encrypts them.

Blobs are in `lab.blob`. An account without a key of its own uses one of Microsoft's.

Rules:
- a key without a version means the newest one, which the answer names;
- the service opens the account with the old key when it gets a new one; what it does without the
  old key is a setting.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from drengine.lab.azure_regions import region_key
from drengine.lab.blob import domain as blob
from drengine.lab.blob import reach
from drengine.lab.consumers import key_use
from drengine.lab.hsm import regions
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import GROUP, SUBSCRIPTION, Call, arm_routes, resource
from drengine.lab.store import Tx

PROVIDER: Final = "Microsoft.Storage/storageAccounts"
OWN_KEY: Final = "Microsoft.Keyvault"
_MICROSOFTS_KEY: Final = "Microsoft.Storage"
_PRIVATE: Final = {
    "publicNetworkAccess": "Disabled",
    "networkAcls": {"bypass": "AzureServices", "defaultAction": "Deny"},
}
_GONE: Final = (404, "HttpResourceNotFound", "The request url {uri} is not found.")
_LOCKED: Final = (
    "The operation failed because of authentication issue on the keyvault. For more information, "
    "see - https://aka.ms/storagekeyvaultaccesspolicy"
)
_POLICY: Final = "Keyvault policy recoverable is not set"
_REFUSALS: Final = {
    **key_use.REFUSALS,
    **dict.fromkeys(("AkvKeyDeleted", "AkvKeyDNS", "AkvKeyTimeout"), _GONE),
    "SecurityInvalidAzureKeyVaultRecoveryLevel": (400, "KeyVaultPolicyError", _POLICY),
    "": (400, "KeyVaultAuthenticationFailure", _LOCKED),
}


def iso(at_ms: int) -> str:
    """Return a time as the service writes it."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f0Z")


def shown(tx: Tx, document: key_use.Doc) -> key_use.Doc:
    """Return an account as its GET shows it."""
    created, name = iso(document["created_ms"]), document["name"]
    service = {"keyType": "Account", "enabled": True, "lastEnabledTime": created}
    found = {"identity": document["identity"]} if document.get("identity") else {}
    return resource(
        document["id"],
        sku={"name": document.get("sku", reach.READ_ACCESS), "tier": "Standard"},
        kind="StorageV2",
        location=document["location"],
        tags=document.get("tags", {}),
        **found,
        properties={
            "creationTime": created,
            **_primary(document),
            "primaryLocation": document["location"],
            "statusOfPrimary": "available" if reach.responds(tx, name) else "unavailable",
            **_secondary(document),
            **(_PRIVATE if document.get("private") else {}),
            "provisioningState": "Succeeded",
            "supportsHttpsTrafficOnly": True,
            "minimumTlsVersion": "TLS1_2",
            "allowSharedKeyAccess": True,
            "encryption": {
                "services": {"file": service, "blob": service},
                **document.get("encryption", {"keySource": _MICROSOFTS_KEY}),
            },
        },
    )


def _primary(document: key_use.Doc) -> key_use.Doc:
    name, zone = document["name"], document.get("dns_zone")
    if zone is None:
        return {"primaryEndpoints": {"blob": f"https://{name}.blob.core.windows.net/"}}
    # The lab has no such host: a client that connects to it is refused by the proxy.
    address = f"https://{name}.{zone}.blob.storage.azure.net/"
    return {"dnsEndpointType": "AzureDnsZone", "primaryEndpoints": {"blob": address}}


def _secondary(document: key_use.Doc) -> key_use.Doc:
    if not reach.has_secondary(document):
        return {}
    address = f"https://{document['name']}-secondary.blob.core.windows.net/"
    region = reach.paired_region(document["location"])
    return {"secondaryEndpoints": {"blob": address}, "secondaryLocation": region}


def all_accounts(tx: Tx, prefix: str = "") -> list[key_use.Doc]:
    """Return the accounts whose ids begin with `prefix`, as their GETs show them."""
    return [shown(tx, one) for _, one in tx.find(blob.ARM_ACCOUNTS, prefix)]


def encryption(vault: str, name: str, version: str, held: key_use.Doc, now_ms: int) -> key_use.Doc:
    """Return what an account says about its own key; without a version it follows the newest one.

    `held` is the account's data key, wrapped by the version that is used.
    """
    key = {"keyvaulturi": vault, "keyname": name, "keyversion": version}
    used = {"currentVersionedKeyIdentifier": held["uri"], "lastKeyRotationTimestamp": iso(now_ms)}
    return {"keySource": OWN_KEY, "keyvaultproperties": {**key, **used}}


def _write(call: Call) -> Response:
    """Answer PUT and PATCH."""
    key, body = call.request.path.lower(), call.request.json_object()
    if call.request.method == "PUT" and call.tx.get(blob.ARM_ACCOUNTS, key) is None:
        _create(call, region_key(str(body.get("location") or "")))
    document = called(call)
    regions.require_up(call.tx, document["location"])
    key_use.set_tags_and_identity(call, document, body)
    requested = (body.get("properties") or {}).get("encryption") or {}
    if str(requested.get("keySource")).lower() == OWN_KEY.lower():
        _use_key(call, document, requested)
    elif requested.get("keySource"):
        document |= {"encryption": {"keySource": _MICROSOFTS_KEY}, "held": None}
    call.tx.put(blob.ARM_ACCOUNTS, key, document)
    call.effect, call.target = "storage.account.write", document["name"]
    return json_response(200, shown(call.tx, document))


def _create(call: Call, location: str) -> None:
    if not location:
        raise LabFault(400, "LocationRequired", "The location property is required.")
    name = call.match["name"]
    if call.tx.get(blob.ACCOUNTS, name.lower()) is not None:
        raise LabFault(
            409, "StorageAccountAlreadyTaken", f"The storage account named {name} is already taken."
        )
    blob.create_account(call.tx, call.resource_id(PROVIDER), location)


def _use_key(call: Call, document: key_use.Doc, requested: key_use.Doc) -> None:
    """Wrap the data key of an account by the requested key, unless it has that key."""
    parts = ("keyvaulturi", "keyname", "keyversion")
    asked = requested.get("keyvaultproperties") or {}
    vault, name, version = (str(asked.get(part) or "").rstrip("/") for part in parts)
    before = document.get("encryption", {}).get("keyvaultproperties")
    if before and (vault, name, version) == tuple(before[part].rstrip("/") for part in parts):
        return
    chosen = str((requested.get("identity") or {}).get("userAssignedIdentity") or "")
    uri = f"{vault}/keys/{name}" + (f"/{version}" if version else "")
    document["held"] = rewrap(call, document, document.get("held"), uri, chosen)
    document["encryption"] = encryption(vault, name, version, document["held"], call.tx.now_ms)
    if chosen:
        document["encryption"]["identity"] = {"userAssignedIdentity": chosen}


def rewrap(
    call: Call, account: key_use.Doc, held: key_use.Doc | None, uri: str, chosen: str = ""
) -> key_use.Doc:
    """Return a data key of an account, wrapped by another key than now.

    The user-assigned identity `chosen` uses the key, by default the account's own.
    """
    caller = key_use.caller_of(account, chosen)
    without_old = call.lab.settings.storage_without_old_key == "accept"

    def work() -> key_use.Doc:
        try:
            return key_use.rewrap(call.lab, caller, held, uri, without_old=without_old)
        except key_use.KeyUnusable as found:
            raise found.to_fault(_REFUSALS, account["name"]) from None

    return call.outside(work)


def called(call: Call) -> key_use.Doc:
    """Return the document of the account that a request's path names."""
    text = f"The Resource '{PROVIDER}/{call.match['name']}' was not found."
    missing = LabFault(404, "ResourceNotFound", text)
    return call.tx.require(blob.ARM_ACCOUNTS, call.resource_id(PROVIDER).lower(), missing)


def _list(call: Call) -> Response:
    prefix = call.request.path.lower().partition("/providers/")[0] + "/"
    return json_response(200, {"value": all_accounts(call.tx, prefix)})


def _list_keys(call: Call) -> Response:
    document = called(call)
    keys = (call.tx.get(blob.ACCOUNTS, document["name"].lower()) or {"keys": []})["keys"]
    same = {"creationTime": iso(document["created_ms"]), "permissions": "FULL"}
    listed = [{**same, "keyName": key["name"], "value": key["value"]} for key in keys]
    return json_response(200, {"keys": listed})


def _check_name(call: Call) -> Response:
    name = str(call.request.json_object().get("name") or "")
    if call.tx.get(blob.ACCOUNTS, name.lower()) is None:
        return json_response(200, {"nameAvailable": True})
    text = f"The storage account named {name} is already taken."
    body = {"nameAvailable": False, "reason": "AlreadyExists", "message": text}
    return json_response(200, body)


_STORAGE: Final = r"/providers/Microsoft\.Storage"
ONE: Final = GROUP + _STORAGE + "/storageAccounts/(?P<name>[^/]+)"
ROUTES: Final = arm_routes(
    ("GET", SUBSCRIPTION + _STORAGE + "/storageAccounts", _list),
    ("GET", GROUP + _STORAGE + "/storageAccounts", _list),
    ("GET", ONE, lambda call: json_response(200, shown(call.tx, called(call)))),
    ("PUT", ONE, _write),
    ("PATCH", ONE, _write),
    ("POST", ONE + "/listKeys", _list_keys),
    ("POST", SUBSCRIPTION + _STORAGE + "/checkNameAvailability", _check_name),
)
