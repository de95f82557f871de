"""The lab's vaults, as their clients and consumers see them."""

import uuid
from contextlib import contextmanager
from typing import Any

import pytest

from drengine.lab import commands
from drengine.lab.hsm.vault_access import CRYPTO_OFFICER, ENCRYPTION_USER
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec, VaultSpec

pytestmark = pytest.mark.slow

REGION = "westeurope"
KEYS = (KeySpec("tde"), KeySpec("other"))
WITH_POLICIES = ("policy", "switched", "disabled", "purged", "firewall", "read-only", "silent")
VAULTS = (
    *(VaultSpec(f"kv--{name}", REGION, KEYS) for name in WITH_POLICIES),
    VaultSpec("kv--roles", REGION, KEYS, uses_roles=True),
    VaultSpec("kv--one-key", REGION, KEYS, uses_roles=True),
    VaultSpec("kv--private", REGION, KEYS, private=True),
)
ESTATE = EstateSpec(
    keys=(KeySpec("app"),),
    distinct_materials=1,
    groups=(),
    vaults=VAULTS,
    standalone=tuple(
        InstanceSpec(vault.name.removeprefix("kv--"), REGION, (), "tde", vault=vault.name)
        for vault in VAULTS
        if vault.keys
    ),
    disk_encryption_sets=(ConsumerSpec("disks", REGION, "other", vault="kv--policy"),),
)
NO_PERMISSION = "AzureKeyVaultMissingPermissions"


@pytest.fixture(scope="module")
def lab(start_lab):
    settings = {"azure_role_delay": 0}
    with contextmanager(start_lab)(estate=ESTATE, speed=0, settings=settings) as running:
        yield running


def ask(lab: Any, method: str, path: str, body: Any = None) -> Any:
    scope = f"/subscriptions/{lab.status['subscription']}/resourceGroups/{ESTATE.resource_group}"
    version = "2025-05-01" if path.startswith("KeyVault") else "2025-01-01"
    url = f"https://management.azure.com{scope}/providers/Microsoft.{path}?api-version={version}"
    return lab.call(method, url, body)


def ask_vault(lab: Any, vault: str, method: str, path: str, body: Any = None) -> tuple[int, Any]:
    """Return the status and the inner code of the operator's request to a vault."""
    url = f"https://{vault}.vault.azure.net/{path}?api-version=7.4"
    status, _, result = lab.call(method, url, body, token=lab.token("https://vault.azure.net"))
    return status, (result.get("error", {}).get("innererror") or {}).get("code")


def validate(lab: Any, name: str) -> str | None:
    """Return the error code with which an instance refuses its protector."""
    instance = f"Sql/managedInstances/{name}"
    key = {"tdeKeyUri": ask(lab, "GET", instance)[2]["properties"]["keyId"]}
    path = f"{instance}/validateAzureKeyVaultEncryptionKey"
    status, headers, result = ask(lab, "POST", path, key)
    while status == 202 or result.get("status") == "InProgress":
        status, _, result = lab.call("GET", headers["azure-asyncoperation"])
    return result.get("error", {}).get("code")


def principal_of(lab: Any, instance: str) -> str:
    return ask(lab, "GET", f"Sql/managedInstances/{instance}")[2]["identity"]["principalId"]


def assign(lab: Any, scope: str, principal: str, role: str = ENCRYPTION_USER) -> int:
    name = f"providers/Microsoft.Authorization/roleAssignments/{uuid.uuid4()}"
    body = {"properties": {"roleDefinitionId": role, "principalId": principal}}
    return ask(lab, "PUT", f"KeyVault/vaults/{scope}/{name}", body)[0]


def undelete(lab: Any, vault: str) -> int:
    sku = {"family": "A", "name": "standard"}
    properties = {"createMode": "recover", "tenantId": lab.status["tenant"], "sku": sku}
    body = {"location": REGION, "properties": properties}
    return ask(lab, "PUT", f"KeyVault/vaults/{vault}", body)[0]


def test_an_undelete_restores_access_policies(lab):
    commands.disaster(lab.home, "vault-deleted", "kv--policy")
    assert validate(lab, "policy") == "AzureKeyVaultConnectionFailed"
    assert undelete(lab, "kv--policy") == 200
    assert validate(lab, "policy") is None
    commands.disaster(lab.home, "access-revoked", "policy")
    assert validate(lab, "policy") == NO_PERMISSION


def test_an_undelete_does_not_restore_role_assignments(lab):
    assert validate(lab, "roles") is None
    commands.disaster(lab.home, "vault-deleted", "kv--roles")
    assert assign(lab, "kv--roles", principal_of(lab, "roles")) == 404
    assert undelete(lab, "kv--roles") == 200
    assert validate(lab, "roles") == NO_PERMISSION
    assert ask_vault(lab, "kv--roles", "GET", "keys/tde") == (403, "ForbiddenByRbac")


def test_a_role_on_a_key_covers_only_that_key(lab):
    commands.disaster(lab.home, "access-revoked", "kv--one-key:one-key")
    assign(lab, "kv--one-key/keys/other", principal_of(lab, "one-key"))
    assert validate(lab, "one-key") == NO_PERMISSION
    assign(lab, "kv--one-key/keys/tde", principal_of(lab, "one-key"))
    assert validate(lab, "one-key") is None


def test_the_grants_of_the_other_permission_model_are_ignored(lab):
    commands.disaster(lab.home, "vault-model-switched", "kv--switched")
    assert validate(lab, "switched") == NO_PERMISSION
    assign(lab, "kv--switched", lab.status["object_id"], CRYPTO_OFFICER)
    commands.disaster(lab.home, "vault-model-switched", "kv--switched")
    policy = {"objectId": lab.status["object_id"], "permissions": {"keys": ["get"]}}
    body = {"properties": {"accessPolicies": [policy]}}
    ask(lab, "PUT", "KeyVault/vaults/kv--switched/accessPolicies/add", body)
    assert ask_vault(lab, "kv--switched", "GET", "keys/tde") == (200, None)
    assert ask_vault(lab, "kv--switched", "GET", "keys/tde/versions") == (403, "AccessDenied")


def test_a_disabled_version_is_listed_but_cannot_be_read(lab):
    commands.disaster(lab.home, "key-disabled", "kv--disabled:")
    assert validate(lab, "disabled") == "AzureKeyVaultKeyDisabled"
    assert ask_vault(lab, "kv--disabled", "GET", "keys/tde") == (403, "KeyDisabled")
    assert ask_vault(lab, "kv--disabled", "GET", "keys/tde/versions") == (200, None)


def test_a_purged_key_is_not_among_the_deleted_ones(lab):
    commands.disaster(lab.home, "key-purged", "kv--purged:tde")
    assert validate(lab, "purged") == "AkvKeyDeleted"
    assert ask_vault(lab, "kv--purged", "GET", "deletedkeys/tde")[0] == 404


def test_a_firewall_and_a_perimeter_refuse_with_their_inner_codes(lab):
    commands.disaster(lab.home, "firewall-closed", "kv--firewall:")
    assert ask_vault(lab, "kv--firewall", "GET", "keys/tde") == (403, "ForbiddenByFirewall")
    perimeter = {
        "publicNetworkAccess": "SecuredByPerimeter",
        "networkAcls": {"bypass": "AzureServices", "defaultAction": "Allow"},
    }
    ask(lab, "PATCH", "KeyVault/vaults/kv--firewall", {"properties": perimeter})
    assert ask_vault(lab, "kv--firewall", "GET", "keys/tde") == (403, "ForbiddenByConnection")
    assert validate(lab, "firewall") == "AkvKeyOperationNotAllowedByFirewall"


def test_a_private_vault_is_reached_only_through_its_endpoints(lab):
    assert validate(lab, "private") is None
    commands.disaster(lab.home, "endpoint-rejected", "kv--private:private-kv")
    assert validate(lab, "private") == "AkvEndpointNotReachableFromNode"
    properties = ask(lab, "GET", "KeyVault/vaults/kv--private")[2]["properties"]
    states = [
        connection["properties"]["privateLinkServiceConnectionState"]["status"]
        for connection in properties["privateEndpointConnections"]
    ]
    assert states.count("Rejected") == 1


def test_a_read_only_vault_serves_its_keys_and_refuses_changes(lab):
    commands.disaster(lab.home, "vault-read-only", "kv--read-only")
    assert validate(lab, "read-only") is None
    assert ask_vault(lab, "kv--read-only", "PATCH", "keys/tde", {"tags": {}})[0] == 503
    assert ask(lab, "PUT", "KeyVault/vaults/kv--read-only/accessPolicies/add", {})[0] == 503
    commands.disaster(lab.home, "vault-back", "kv--read-only")
    assert ask_vault(lab, "kv--read-only", "PATCH", "keys/tde", {"tags": {}})[0] == 200


def test_a_silent_vault_gives_no_response(lab):
    commands.disaster(lab.home, "vault-silent", "kv--silent")
    assert validate(lab, "silent") == "AkvKeyDNS"
    with pytest.raises(OSError):  # noqa: PT011 - the kind of error depends on the system
        ask_vault(lab, "kv--silent", "GET", "keys/tde")


def test_a_disk_encryption_set_can_use_a_vault(lab):
    properties = ask(lab, "GET", "Compute/diskEncryptionSets/disks")[2]["properties"]
    assert properties["activeKey"]["keyUrl"].startswith("https://kv--policy.vault.azure.net/keys/")


def test_the_permissions_of_a_caller_have_the_data_actions_of_its_roles(lab):
    path = "KeyVault/vaults/kv--one-key/keys/tde/providers/Microsoft.Authorization/permissions"
    roles = ask(lab, "GET", path)[2]["value"]
    assert [action for role in roles for action in role["dataActions"]] == [
        "Microsoft.KeyVault/vaults/keys/*"
    ]


def test_removing_a_permission_leaves_the_rest_of_the_policy(lab):
    def change(kind: str, **permissions: list[str]) -> list[Any]:
        body = {"properties": {"accessPolicies": [{"objectId": "app", "permissions": permissions}]}}
        vault = ask(lab, "PUT", f"KeyVault/vaults/kv--disabled/accessPolicies/{kind}", body)[2]
        policies = vault["properties"]["accessPolicies"]
        return [policy["permissions"] for policy in policies if policy["objectId"] == "app"]

    change("add", keys=["get", "list"], secrets=["get"])
    assert change("remove", keys=["List"]) == [{"keys": ["get"], "secrets": ["get"]}]
    assert change("remove", keys=["get"], secrets=["get"]) == []
