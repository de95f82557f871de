"""Change a lab's HSMs and instances as their administrators do."""

import json
from pathlib import Path
from typing import Any, Final

from drengine.lab import commands
from drengine.lab.client import LoopbackClient
from drengine.lab.tokens import mint_token

ARM: Final = "management.azure.com"


def _ask(
    lab: Path, method: str, host: str, audience: str, path: str, body: object, principal: str = ""
) -> Any:
    """Send one request, by default as the operator, and return its answer."""
    found = commands.status(lab)
    token = mint_token(
        tenant=found["tenant"],
        object_id=principal or found["object_id"],
        app_id=found["client_id"],
        audience=f"https://{audience}",
        kind="operator",
        lifetime_seconds=600,
    )
    client = LoopbackClient(int(found["proxy"].rsplit(":", 1)[1]), lab / "ca.pem")
    answer = client.request(
        method,
        f"https://{host}/{path}",
        headers={"authorization": f"Bearer {token}", "content-type": "application/json"},
        body=json.dumps(body or {}).encode() if method != "GET" else b"",
    )
    assert answer.status < 300, answer.body
    return json.loads(answer.body or b"{}")


def ask_hsm(lab: Path, hsm: str, method: str, path: str, body: object = None) -> Any:
    """Send one request to the data plane of an HSM, and return its answer."""
    host, path = f"{hsm}.managedhsm.azure.net", f"{path}?api-version=7.5"
    return _ask(lab, method, host, "managedhsm.azure.net", path, body)


def ask_arm(lab: Path, method: str, resource: str, version: str) -> Any:
    """Send one request about a resource of the estate's group, such as `Microsoft.Sql/…`.

    Standbys are in the second subscription.
    """
    found = commands.status(lab)
    group = f"/subscriptions/{found['subscription']}/resourceGroups/{found['resource_group']}"
    group = found["standby_group"] if resource.endswith("-standby") else group
    path = f"{group[1:]}/providers/{resource}?api-version={version}"
    return _ask(lab, method, ARM, ARM, path, None)


def ask_arm_as(lab: Path, principal: str, method: str, path: str, body: object = None) -> Any:
    """Send one request as another principal; `path` is a resource id with its API version."""
    return _ask(lab, method, ARM, ARM, path.lstrip("/"), body, principal)


def make_key(lab: Path, hsm: str, name: str) -> str:
    """Create a key, or a new version of it, and return its id."""
    kind = {"kty": "EC-HSM", "crv": "P-256"}
    return str(ask_hsm(lab, hsm, "POST", f"keys/{name}/create", kind)["key"]["kid"])


def stop_instance(lab: Path, name: str) -> None:
    """Stop a SQL Managed Instance, and let the time pass that it takes."""
    ask_arm(lab, "POST", f"Microsoft.Sql/managedInstances/{name}/stop", "2023-08-01")
    commands.set_clock(lab, advance_seconds=600)


def set_protector(lab: Path, instance: str, hsm: str, key: str) -> None:
    """Make a linked key, NAME/VERSION, the protector of an instance, and wait for that."""
    found = commands.status(lab)
    group = f"subscriptions/{found['subscription']}/resourceGroups/{found['resource_group']}"
    path = f"{group}/providers/Microsoft.Sql/managedInstances/{instance}/encryptionProtector"
    path, row = f"{path}/current?api-version=2023-08-01", f"{hsm}_{key.replace('/', '_')}"
    wanted = {"serverKeyType": "AzureKeyVault", "serverKeyName": row}
    _ask(lab, "PUT", ARM, ARM, path, {"properties": wanted})
    while _ask(lab, "GET", ARM, ARM, path, None)["properties"]["serverKeyName"] != row:
        commands.set_clock(lab, advance_seconds=60)
