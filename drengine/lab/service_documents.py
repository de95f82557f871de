"""Render the resources of `consumers/services`. SQL's lists of databases include some of them."""

from typing import Any, Final

from drengine.lab.service import resource, type_of
from drengine.lab.store import Tx

KIND: Final = "arm.key-service"
POSTGRES: Final = "Microsoft.DBforPostgreSQL/flexibleServers"
DATABASE: Final = "Microsoft.Sql/servers/databases"
LOGIC_APP: Final = "Microsoft.Logic/workflows"


def all_services(tx: Tx, prefix: str = "") -> list[dict[str, Any]]:
    """Return the Resource Manager bodies of the resources whose ids begin with `prefix`."""
    return [render_service(document) for _, document in tx.find(KIND, prefix)]


def render_service(document: dict[str, Any]) -> dict[str, Any]:
    """Return a resource as Resource Manager shows it."""
    identity, is_down = document["identity"] or {}, document["down_ms"] is not None
    properties: dict[str, Any]
    if type_of(document["id"]) == LOGIC_APP:
        key = document["names"].rpartition("/")[0]
        actions = {
            "read": {"type": "Http", "inputs": {"method": "GET", "uri": key}},
            "back_up": {"type": "Http", "inputs": {"method": "POST", "uri": f"{key}/backup"}},
        }
        properties = {"state": "Enabled", "definition": {"actions": actions}}
    elif type_of(document["id"]) == POSTGRES:
        encryption = {
            "type": "AzureKeyVault",
            "primaryKeyURI": document["held"]["uri"],
            "primaryUserAssignedIdentityId": min(identity.get("userAssignedIdentities") or [""]),
            "primaryEncryptionKeyStatus": "Invalid" if is_down else "Valid",
        }
        properties = {"state": "Inaccessible" if is_down else "Ready", "dataEncryption": encryption}
    else:
        status = "Inaccessible" if is_down else "Online"
        properties = {"status": status, "encryptionProtector": document["held"]["uri"]}
    location = document["location"]
    return resource(document["id"], location=location, identity=identity, properties=properties)
