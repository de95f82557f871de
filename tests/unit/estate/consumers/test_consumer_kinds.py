"""Each kind of consumer: its key is found in its own document, and its command is complete."""

import json
import shlex
from dataclasses import replace
from typing import Any

import pytest

from drengine.actions.consumers.find import key_on
from drengine.azure.consumers import parse_graph_row
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.kinds import (
    KINDS,
    Switch,
    as_consumer,
    change_command,
    consumer_entry,
)

OLD, NEW = "https://old.managedhsm.azure.net", "https://new.managedhsm.azure.net"
KID, NEW_KID = f"{OLD}/keys/k/v1", f"{NEW}/keys/k/v1"
PARTS = {"keyVaultUri": f"{OLD}/", "keyName": "k", "keyVersion": "v1"}
KEY_URL = {"encryption": {"customerManagedKeyEncryption": {"keyEncryptionKeyUrl": KID}}}
SET_URL = f"properties.encryption.customerManagedKeyEncryption.keyEncryptionKeyUrl={NEW_KID}"
NAMESPACE = {"encryption": {"keyVaultProperties": [PARTS]}}
SET_NAMESPACE = f"properties.encryption.keyVaultProperties[0].keyVaultUri={NEW}/"
SERVER = {"dataEncryption": {"primaryKeyURI": KID, "primaryUserAssignedIdentityId": "/id"}}
HSM_ID = '"$(az keyvault show --hsm-name new --query id -o tsv)"'

DOCUMENTS: dict[str, tuple[dict[str, Any], str]] = {
    "compute/diskencryptionsets": ({"activeKey": {"keyUrl": KID}}, f"--key-url {NEW_KID}"),
    "storage/storageaccounts": (
        {"encryption": {"keyvaultproperties": {k.lower(): v for k, v in PARTS.items()}}},
        f"-vault {NEW} --encryption-key-name k --encryption-key-version v1",
    ),
    "sql/servers": ({"keyId": KID}, f"-t AzureKeyVault --kid {NEW_KID}"),
    "documentdb/databaseaccounts": ({"keyVaultKeyUri": KID}, f"--key-uri {NEW}/keys/k"),
    "dbforpostgresql/flexibleservers": (SERVER, f"--key {NEW_KID} --identity /id"),
    "dbformysql/flexibleservers": (SERVER, f"--key {NEW_KID} --identity /id"),
    "cache/redisenterprise": (KEY_URL, SET_URL),
    "maps/accounts": (KEY_URL, SET_URL),
    "cognitiveservices/accounts": ({"encryption": {"keyVaultProperties": PARTS}}, NEW),
    "datafactory/factories": (
        {"encryption": {"vaultBaseUrl": OLD, "keyName": "k", "keyVersion": "v1"}},
        f"--set properties.encryption.vaultBaseUrl={NEW}",
    ),
    "databricks/workspaces": (
        {
            "encryption": {"entities": {"managedDisk": {"keyVaultProperties": PARTS}}},
            "parameters": {"encryption": {"value": {"keyvaulturi": OLD, "KeyName": "dbfs"}}},
        },
        (
            f"--set properties.encryption.entities.managedDisk.keyVaultProperties.keyVaultUri={NEW}/"
            f" properties.parameters.encryption.value.keyvaulturi={NEW}"
        ),
    ),
    "dataprotection/backupvaults": (
        {"securitySettings": {"encryptionSettings": {"keyVaultProperties": {"keyUri": KID}}}},
        f"properties.securitySettings.encryptionSettings.keyVaultProperties.keyUri={NEW_KID}",
    ),
    "recoveryservices/vaults": (
        {"encryption": {"keyVaultProperties": {"keyUri": KID}}},
        f"--encryption-key-id {NEW_KID}",
    ),
    "eventhub/namespaces": (NAMESPACE, SET_NAMESPACE),
    "servicebus/namespaces": (NAMESPACE, SET_NAMESPACE),
    "netapp/netappaccounts": (
        {"encryption": {"keyVaultProperties": PARTS}},
        f"--key-vault-uri {NEW} --key-name k --key-vault-resource-id {HSM_ID}",
    ),
    "operationalinsights/clusters": (
        {"keyVaultProperties": PARTS},
        f"--key-vault-uri {NEW} --key-name k --key-version v1",
    ),
}


def found(kind: str, properties: dict[str, Any]) -> Consumer:
    """Return a row of Resource Graph as it is read back from an inventory."""
    row = {
        "id": f"/subscriptions/s/resourceGroups/rg/providers/microsoft.{kind}/one",
        "type": f"microsoft.{kind}",
        "name": "one",
        "resourceGroup": "rg",
        "subscriptionId": "s",
        "properties": properties,
    }
    return as_consumer(
        json.loads(json.dumps(consumer_entry(parse_graph_row(row, "old.managedhsm.azure.net"))))
    )


def command(consumer: Consumer) -> str:
    return change_command(consumer, key_on(consumer.key_uri, "new.managedhsm.azure.net"), "s")


@pytest.mark.parametrize("kind", DOCUMENTS)
def test_the_key_is_found_and_the_command_names_only_the_new_hsm(kind):
    properties, expected = DOCUMENTS[kind]

    consumer = found(kind, properties)

    assert consumer.key_uri == KID
    assert expected in command(consumer)
    assert "old." not in command(consumer)


def test_a_workspace_refers_to_its_cluster_and_a_backup_vault_needs_the_old_key():
    assert "linked-service show" in KINDS["microsoft.operationalinsights/workspaces"].change
    assert KINDS["microsoft.dataprotection/backupvaults"].switch is Switch.NO


def test_a_server_keeps_its_primary_key_if_only_its_geo_backup_key_was_in_the_hsm():
    other = "https://other.managedhsm.azure.net/keys/p/v2"
    backup = {"geoBackupKeyURI": KID, "geoBackupUserAssignedIdentityId": "/geo"}
    encryption = {**SERVER["dataEncryption"], "primaryKeyURI": other, **backup}

    assert command(found("dbformysql/flexibleservers", {"dataEncryption": encryption})).endswith(
        f"--key {other} --identity /id --backup-key {NEW_KID} --backup-identity /geo"
    )


def test_a_cluster_that_follows_the_newest_version_still_does_after_the_command():
    cluster = found(
        "operationalinsights/clusters", {"keyVaultProperties": PARTS | {"keyVersion": ""}}
    )

    assert shlex.split(command(cluster))[-2:] == ["--key-version", ""]


def test_an_aks_cluster_keeps_its_private_access():
    kms = {"azureKeyVaultKms": {"keyId": KID, "keyVaultNetworkAccess": "Private"}}

    assert command(found("containerservice/managedclusters", {"securityProfile": kms})).endswith(
        f"-access Private --azure-keyvault-kms-key-vault-resource-id {HSM_ID}"
    )


@pytest.mark.parametrize(
    ("kind", "expected"),
    [("maps/accounts", SET_URL), ("databricks/workspaces", "az resource show --ids")],
)
def test_an_earlier_inventory_gives_the_usual_property_or_a_way_to_find_it(kind, expected):
    assert expected in command(replace(found(kind, DOCUMENTS[kind][0]), key_settings=()))


def test_the_key_names_of_a_planned_switch_are_not_taken_for_the_keys_of_its_slots():
    stored = Consumer(
        "/srv", "microsoft.sql/servers", "srv", "rg", "westeurope", "sub", ""
    ).to_json()

    assert as_consumer(stored | {"keys": ["hsm_tde_1"]}).keys == ()
