"""Encryption scopes of storage accounts: parts of an account that may have keys of their own.

They are kept in the document of their account, and use keys with its identity.
"""

from __future__ import annotations

from typing import Final

from drengine.lab.blob import domain as blob
from drengine.lab.consumers import accounts, key_use
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import Call, arm_routes, resource

_SCOPE_KEY_SOURCE: Final = "Microsoft.KeyVault"


def _scope_body(account: key_use.Doc, scope: key_use.Doc) -> key_use.Doc:
    arm_id = f"{account['id']}/encryptionScopes/{scope['name']}"
    return resource(arm_id, properties=scope["properties"])


def _write_scope(call: Call) -> Response:
    """Handle PUT and PATCH of an encryption scope, a part of an account with its own key.

    Scopes are stored in the document of their account, and use keys with its identity.
    """
    account = accounts.called(call)
    name = call.match["scope"]
    scopes = account.setdefault("scopes", {})
    scope = scopes.get(name.lower())
    if scope is None and call.request.method == "PATCH":
        raise _scope_not_found(name)
    now = accounts.iso(call.tx.now_ms)
    initial_properties = {"source": "Microsoft.Storage", "creationTime": now, "state": "Enabled"}
    scope = scope or {"name": name, "properties": initial_properties, "held": None}
    requested = call.request.json_object().get("properties") or {}
    changes = {part: requested[part] for part in ("source", "state") if requested.get(part)}
    properties = scope["properties"] | changes | {"lastModifiedTime": now}
    current_uri = (properties.get("keyVaultProperties") or {}).get("keyUri", "")
    uri = str((requested.get("keyVaultProperties") or {}).get("keyUri") or current_uri)
    if str(properties["source"]).lower() != _SCOPE_KEY_SOURCE.lower():
        properties.pop("keyVaultProperties", None)
        scope["held"] = None
    elif uri != current_uri or not uri:
        scope["held"] = accounts.rewrap(call, account, scope["held"], uri)
        version_in_use = {"currentVersionedKeyIdentifier": scope["held"]["uri"]}
        properties["keyVaultProperties"] = {
            "keyUri": uri,
            **version_in_use,
            "lastKeyRotationTimestamp": now,
        }
    scopes[name.lower()] = {**scope, "properties": properties}
    call.tx.put(blob.ARM_ACCOUNTS, account["id"].lower(), account)
    call.effect, call.target = "storage.scope.write", f"{account['name']}/{name}"
    return json_response(200, _scope_body(account, scopes[name.lower()]))


def _scope_not_found(name: str) -> LabFault:
    return LabFault(404, "EncryptionScopeNotFound", f"The encryption scope '{name}' was not found.")


def _get_scope(call: Call) -> Response:
    account = accounts.called(call)
    name = call.match["scope"]
    scope = account.get("scopes", {}).get(name.lower())
    if scope is None:
        raise _scope_not_found(name)
    return json_response(200, _scope_body(account, scope))


def _list_scopes(call: Call) -> Response:
    account = accounts.called(call)
    bodies = [_scope_body(account, scope) for _, scope in sorted(account.get("scopes", {}).items())]
    return json_response(200, {"value": bodies})


_SCOPES_PATH: Final = accounts.ONE + "/encryptionScopes"
_SCOPE_PATH: Final = _SCOPES_PATH + "/(?P<scope>[^/]+)"
ROUTES: Final = arm_routes(
    ("GET", _SCOPES_PATH, _list_scopes),
    ("GET", _SCOPE_PATH, _get_scope),
    ("PUT", _SCOPE_PATH, _write_scope),
    ("PATCH", _SCOPE_PATH, _write_scope),
)
