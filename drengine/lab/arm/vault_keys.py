"""A vault's keys as Resource Manager shows them: without public parts, and despite the firewall.

The shapes are those of the Microsoft.KeyVault specification, which lists only RSA and EC keys.
"""

from typing import Any, Final

from drengine.lab.arm.resource import not_found
from drengine.lab.arm.vaults import PROVIDER, stored_name
from drengine.lab.hsm import keystore, state
from drengine.lab.hsm.vault_access import VAULT
from drengine.lab.http_messages import LabFault, Response, json_response
from drengine.lab.service import GROUP, LabCall, arm_routes


def _read_keys(call: LabCall) -> dict[str, list[dict[str, Any]]]:
    """Return the lower-case name of each key -> its versions, the oldest first."""
    name, vault_id = call.match["name"], call.resource_id(PROVIDER)
    missing = not_found("vaults", call.match["group"], name)
    resource = call.tx.require(VAULT, vault_id.lower(), missing)["resource"]
    vault = call.tx.get(state.HSM, stored_name(name)) or {}
    return {
        key["name"].lower(): [
            _render(resource, key["name"], keystore.bundle(call.tx, vault, key["name"], version))
            for version in key["versions"]
        ]
        for _, key in call.tx.find(keystore.KEY, f"{stored_name(name)}/")
        if key["versions"][-1]["kty"] != "oct-HSM"
    }


def _render(vault: dict[str, Any], name: str, bundle: dict[str, Any]) -> dict[str, Any]:
    uri, _, version = bundle["key"]["kid"].rpartition("/")
    return {
        "id": f"{vault['id']}/keys/{name}/versions/{version}",
        "name": version,
        "type": f"{PROVIDER}/keys/versions",
        "location": vault["location"],
        "properties": {
            "attributes": bundle["attributes"],
            "kty": bundle["key"]["kty"],
            "keyOps": bundle["key"]["key_ops"],
            "keyUri": uri,
            "keyUriWithVersion": bundle["key"]["kid"],
        },
    }


def _list_keys(call: LabCall) -> Response:
    keys = []
    for *_, newest in _read_keys(call).values():
        key_id = newest["id"].rpartition("/versions/")[0]
        name = key_id.rpartition("/")[2]
        keys.append({**newest, "id": key_id, "name": name, "type": f"{PROVIDER}/keys"})
    return json_response(200, {"value": keys})


def _get_versions(call: LabCall) -> Response:
    """Respond with a key's versions, or with the one that the path names; a 404 without any."""
    versions, wanted = _read_keys(call).get(call.match["key"].lower(), []), call.match["version"]
    versions = [version for version in versions if not wanted or version["name"] == wanted.lower()]
    if not versions:
        raise LabFault(404, "ResourceNotFound", "The specified resource does not exist.")
    return json_response(200, versions[0] if wanted else {"value": versions})


_KEYS: Final = GROUP + "/providers/Microsoft\\.KeyVault/vaults/(?P<name>[^/]+)/keys"
ROUTES: Final = arm_routes(
    ("GET", _KEYS, _list_keys),
    ("GET", _KEYS + "/(?P<key>[^/]+)/versions(?:/(?P<version>[^/]+))?", _get_versions),
)
