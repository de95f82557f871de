"""What the operator lacks is refused, and told to whoever asks."""

from collections.abc import Iterator
from typing import Any

import pytest

from drengine.lab import commands

pytestmark = pytest.mark.expensive

KEYS = "Microsoft.Sql/managedInstances/keys/*"
ASSIGN = "Microsoft.ManagedIdentity/userAssignedIdentities/assign/action"
ARM = "https://management.azure.com"


@pytest.fixture(scope="module")
def lacking(tmp_path_factory: pytest.TempPathFactory, prepare_home: Any) -> Iterator[Any]:
    home = tmp_path_factory.mktemp("lacking") / "home"
    prepare_home(home)
    try:
        commands.up(home, fast=True, settings={"operator_lacks": f"{KEYS}, {ASSIGN}"})
        yield home
    finally:
        commands.down(home)


@pytest.fixture
def lab(lab: Any, lacking: Any) -> Any:
    """A lab whose operator lacks two rights, with the methods of the usual one."""
    return type(lab)(lacking)


EVERYONE = [{"id": "00000000-0000-0000-0000-000000000000"}]
DENY = {"principals": EVERYONE, "permissions": [{"actions": ["*/write"]}]}


@pytest.mark.parametrize(
    ("kind", "properties", "on_write", "on_delete"),
    [
        ("locks", {"level": "ReadOnly"}, "ScopeLocked", "ScopeLocked"),
        ("locks", {"level": "CanNotDelete"}, "", "ScopeLocked"),
        ("denyAssignments", DENY, "DenyAssignmentAuthorizationFailed", ""),
        ("denyAssignments", DENY | {"doNotApplyToChildScopes": True}, "", ""),
    ],
)
def test_a_lock_or_deny_assignment_is_listed_and_refuses_until_it_is_removed(
    lab: Any, kind: str, properties: Any, on_write: str, on_delete: str
) -> None:
    subscription, version = f"{ARM}/subscriptions/{lab.status['subscription']}", "?api-version=1"
    group = f"{subscription}/resourceGroups/{lab.status['resource_group']}"
    tail = f"providers/Microsoft.Authorization/{kind}"

    def refusals() -> list[str]:
        url = f"{group}/providers/Microsoft.Insights/diagnosticSettings/audit{version}"
        answers = lab.call("PUT", url, {}), lab.call("DELETE", url)
        return [body["error"]["code"] if status >= 400 else "" for status, _, body in answers]

    assert lab.call("PUT", f"{group}/{tail}/keep{version}", {"properties": properties})[0] == 200
    listed = lab.call("GET", f"{subscription}/{tail}{version}")[2]["value"]
    assert [one["name"] for one in listed if "storageAccounts" not in one["id"]] == ["keep"]
    assert refusals() == [on_write, on_delete]
    assert lab.call("DELETE", f"{group}/{tail}/keep{version}")[0] == 200
    assert refusals() == ["", ""]


def test_what_the_operator_lacks_is_refused_and_told(lab: Any) -> None:
    status = lab.status
    group = (
        f"{ARM}/subscriptions/{status['subscription']}/resourceGroups/{status['resource_group']}"
    )
    version = "?api-version=2025-01-01"
    told = lab.call("GET", f"{group}/providers/Microsoft.Authorization/permissions{version}")
    assert told[2]["value"][0]["notActions"] == [KEYS, ASSIGN]
    subscription = group.partition("/resourceGroups")[0]
    path = f"{subscription}/providers/Microsoft.Authorization/permissions{version}"
    assert lab.call("GET", path)[2] == told[2]

    instance = f"{group}/providers/Microsoft.Sql/managedInstances/sqlmi-c"
    assert lab.call("GET", f"{instance}{version}")[0] == 200
    code, _, refused = lab.call("PUT", f"{instance}/keys/k{version}", {})
    assert (code, refused["error"]["code"]) == (403, "AuthorizationFailed")
    assert "'Microsoft.Sql/managedInstances/keys/write' over scope" in refused["error"]["message"]

    hsm = f"{group}/providers/Microsoft.KeyVault/managedHSMs/no--hsm?api-version=2026-05-15"
    wanted = {
        "location": "northeurope",
        "sku": {"family": "B", "name": "Standard_B1"},
        "properties": {
            "tenantId": status["tenant"],
            "initialAdminObjectIds": [status["object_id"]],
            "softDeleteRetentionInDays": 7,
        },
    }
    identity = {"type": "UserAssigned", "userAssignedIdentities": {status["identity"]["id"]: {}}}
    code, _, refused = lab.call("PUT", hsm, {**wanted, "identity": identity})
    assert (code, refused["error"]["code"]) == (403, "LinkedAuthorizationFailed")
    assert lab.call("PUT", hsm, wanted)[0] == 202
