"""The az command line makes, reads and changes what else uses keys of an HSM."""

from collections.abc import Iterator
from typing import Any

import pytest

from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec

HSM = "contoso--hsm"
HOST = f"https://{HSM}.managedhsm.azure.net"
ESTATE = EstateSpec(
    keys=(KeySpec("data"), KeySpec("next")),
    groups=(),
    standalone=(),
    purge_protection=True,
    disk_encryption_sets=(ConsumerSpec("des-dc", "westeurope", "data"),),
    storage_accounts=(ConsumerSpec("contoso-files", "westeurope", "data"),),
    sql_servers=(InstanceSpec("contoso-sql", "westeurope", ("app",), "data"),),
)


@pytest.fixture(scope="module")
def lab(start_lab: Any) -> Iterator[Any]:
    yield from start_lab(estate=ESTATE)


@pytest.fixture
def group(lab: Any) -> str:
    return f"-g {lab.status['resource_group']}"


def allow(az: Any, principal: str) -> None:
    az(
        f"keyvault role assignment create --hsm-name {HSM} --scope /keys --assignee-object-id"
        f" {principal} --assignee-principal-type ServicePrincipal --role",
        "Managed HSM Crypto Service Encryption User",
    )


def test_disk_encryption_sets(az: Any, group: str) -> None:
    assert [one["name"] for one in az(f"disk-encryption-set list {group}")] == ["des-dc"]
    disks = az(f"disk-encryption-set list-associated-resources {group} -n des-dc")
    assert [one.rpartition("/")[2] for one in disks] == ["des-dc-disk-1", "des-dc-disk-2"]
    first, second = (
        az(f"keyvault key show --id {HOST}/keys/{name}")["key"]["kid"] for name in ("data", "next")
    )
    made = az(f"disk-encryption-set create {group} -n made -l westeurope --key-url {first}")
    refused = az(f"disk-encryption-set update {group} -n made --key-url {second}", code=1)
    assert "KeyVaultAccessForbidden" in refused.err
    allow(az, made["identity"]["principalId"])
    moved = az(f"disk-encryption-set update {group} -n made --key-url {second}")
    assert moved["activeKey"]["keyUrl"] == second
    assert az(f"disk-encryption-set show {group} -n made")["provisioningState"] == "Succeeded"


def test_storage_accounts(az: Any, group: str) -> None:
    found = az(f"storage account show {group} -n contoso-files")
    assert found["encryption"]["keyVaultProperties"]["keyVaultUri"] == HOST
    scopes = f"storage account encryption-scope {{}} {group} --account-name contoso-files"
    own_key = f"--name hr --key-source Microsoft.KeyVault --key-uri {HOST}/keys/"
    az(f"{scopes.format('create')} {own_key}data")
    az(f"{scopes.format('update')} {own_key}next")
    az(f"{scopes.format('update')} --name hr --state Disabled")
    (scope,) = az(scopes.format("list"))
    assert (scope["name"], scope["keyVaultProperties"]["keyUri"]) == ("hr", f"{HOST}/keys/next")
    made = az(f"storage account create {group} -n madehere -l westeurope --assign-identity")
    assert made["encryption"]["keySource"] == "Microsoft.Storage"
    allow(az, made["identity"]["principalId"])
    moved = az(
        f"storage account update {group} -n madehere --encryption-key-source Microsoft.Keyvault"
        f" --encryption-key-vault {HOST} --encryption-key-name next --encryption-key-version",
        "",
    )
    used = moved["encryption"]["keyVaultProperties"]["currentVersionedKeyIdentifier"]
    assert used.startswith(f"{HOST}/keys/next/")


def test_sql_servers(az: Any, group: str) -> None:
    found = az(f"sql server list {group}")
    assert [one["fullyQualifiedDomainName"] for one in found] == [
        "contoso-sql.database.windows.net"
    ]
    databases = az(f"sql db list {group} -s contoso-sql")
    assert [(one["name"], one["status"]) for one in databases] == [
        ("app", "Online"),
        ("master", "Online"),
    ]
    server, key = f"{group} -s contoso-sql", az(f"keyvault key show --id {HOST}/keys/next")["key"]
    az(f"sql server key create {server} -k", key["kid"])
    kinds = [one["serverKeyType"] for one in az(f"sql server key list {server}")]
    assert kinds == ["AzureKeyVault", "AzureKeyVault", "ServiceManaged"]
    az(f"sql server tde-key set {server} -t AzureKeyVault -k", key["kid"])
    assert az(f"sql server tde-key show {server}")["uri"] == key["kid"]
    az(f"sql server tde-key revalidate {server}")
    made = az(
        f"sql server create {group} -n made -l westeurope -u somebody -p Passw0rd-of-the-lab"
        " --assign-identity"
    )
    allow(az, made["identity"]["principalId"])
    az(f"sql server key create {group} -s made -k", key["kid"])
