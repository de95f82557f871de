"""Refuse the content of blobs while an account's customer-managed key is lost.

Source: "Customer-managed keys for Azure Storage encryption": reading and writing a blob or its
metadata then fails with 403, while plain listings and deletions still work. The lab has no key
cache, and checks only that the key version exists and is enabled, not the account's role on it.
"""

from typing import Final
from urllib.parse import urlsplit

from drengine.lab.blob.faults import fault
from drengine.lab.http_messages import Request
from drengine.lab.store import Tx

_WRITES_WITH_KEY: Final = ("", "metadata", "tier", "block", "appendblock")
"""The values of `comp` with which a PUT of a blob needs the key."""


def needs_key(request: Request) -> bool:
    """Return whether a request reads or writes the content or metadata of a blob."""
    container, _, blob = request.path.lstrip("/").partition("/")
    operation = request.query.get("comp", "").lower()
    if not blob:
        return bool(container) and "metadata" in request.query.get("include", "")
    if request.method == "PUT":
        return operation in _WRITES_WITH_KEY
    return request.method in ("GET", "HEAD") and operation in ("", "metadata")


def require_key(tx: Tx, account: str) -> None:
    """Raise a 403 if an account's key is deleted or disabled, or its HSM or vault is gone."""
    for _, resource in tx.find("arm.storage"):
        if resource["name"].lower() == account.lower() and resource.get("held"):
            _require_enabled(tx, resource["held"]["uri"])


def _require_enabled(tx: Tx, key_uri: str) -> None:
    # The HSM service owns these records, but it depends on this package.
    uri = urlsplit(key_uri.lower())
    host = uri.netloc.removesuffix(".managedhsm.azure.net").replace(".vault.azure.net", "!vault")
    owner_name = host.rpartition(".")[2]
    owner = tx.get("hsm", owner_name)
    if owner is None or owner["phase"] == "deleted":
        raise fault("KeyVaultVaultNotFound")
    key_name, version_id = uri.path.split("/")[-2:]
    key = tx.get("hsm.key", f"{owner_name}/{key_name}") or {"versions": []}
    for version in key["versions"]:
        if version["version"] == version_id and version["attributes"]["enabled"]:
            return
    raise fault("KeyVaultEncryptionKeyNotFound")
