"""Managed instances, failover groups, storage and private networks, by the unmodified az."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from drengine.common.times import instant_ms, utc_seconds
from drengine.lab import commands

HSM = "contoso--hsm"
ZONE = "privatelink.managedhsm.azure.net"


@pytest.fixture(scope="module")
def group(lab: Any) -> str:
    return f"-g {lab.status['resource_group']}"


@pytest.fixture(scope="module")
def account(lab: Any) -> str:
    return f"--account-name {lab.status['storage']['account']}"


def test_instances_and_their_keys(az: Any, group: str) -> None:
    mi = f"{group} --mi sqlmi-c"
    assert len(az("sql mi list")) == 3
    assert az(f"sql mi show {group} -n sqlmi-c")["state"] == "Ready"
    protector = az(f"sql mi tde-key show {mi}")
    kid = protector["uri"]
    assert protector["serverKeyType"] == "AzureKeyVault"
    assert len(az(f"sql mi key list {mi}")) == 2
    thumbprint = az(f"sql mi key show {mi} -k {kid}")["thumbprint"]
    refused = az(f"sql mi key delete {mi} -k {kid}", code=1)
    assert "AzureKeyVaultKeyInUse" in refused.err
    assert az(f"sql mi tde-key set {mi} -t ServiceManaged")["serverKeyType"] == "ServiceManaged"
    az(f"sql mi key delete {mi} -k {kid}")
    refused = az(f"sql mi key create {mi} -k {kid}", code=1)
    assert "SecurityInvalidAzureKeyVaultRecoveryLevel" in refused.err
    az(f"keyvault update-hsm --hsm-name {HSM} {group} --enable-purge-protection true")
    assert az(f"sql mi key create {mi} -k {kid}")["thumbprint"] == thumbprint
    assert az(f"sql mi tde-key set {mi} -t AzureKeyVault -k {kid}")["uri"] == kid
    rotates = f"sql mi tde-key set {mi} -t AzureKeyVault -k {kid} --auto-rotation-enabled true"
    assert az(rotates)["autoRotationEnabled"] is True


def test_retention_and_tags_of_a_database(az: Any, group: str) -> None:
    database = f"{group} --mi sqlmi-c -n hr"
    az(f"sql midb short-term-retention-policy set {database} --retention-days 21")
    az(f"sql midb ltr-policy set {database} --yearly-retention P5Y --week-of-year 3")
    assert az(f"sql midb short-term-retention-policy show {database}")["retentionDays"] == 21
    assert az(f"sql midb ltr-policy show {database}")["yearlyRetention"] == "P5Y"
    url = f"https://management.azure.com{az(f'sql midb show {database}')['id']}"
    az(f"rest --method patch --url {url}?api-version=2025-01-01 --body", '{"tags": {"team": "hr"}}')
    assert az(f"sql midb show {database}")["tags"] == {"team": "hr"}


def test_a_point_in_time_restore(lab: Any, az: Any, group: str) -> None:
    instance = f"--subscription {lab.status['subscription']} {group} --mi sqlmi-c"
    first = az(f"sql midb show {instance} -n hr")["earliestRestorePoint"]
    commands.set_clock(lab.home, advance_seconds=2)
    restore = f"sql midb restore {instance} -n hr --dest-name copy --tags team=hr --time"
    copy = az(restore, utc_seconds(instant_ms(first) + 1000).rstrip("Z"))
    assert (copy["name"], copy["status"], copy["tags"]) == ("copy", "Online", {"team": "hr"})


def test_databases(lab: Any, az: Any, group: str) -> None:
    names = {one["name"] for one in az(f"sql midb list {group} --mi sqlmi-a")}
    assert names == {"orders", "payments"}
    assert az(f"sql midb show {group} --mi sqlmi-a -n orders")["status"] == "Online"
    sub, name = lab.status["subscription"], lab.status["resource_group"]
    base = f"https://management.azure.com/subscriptions/{sub}/resourceGroups/{name}/providers"
    url = f"{base}/Microsoft.Sql/managedInstances/sqlmi-c"
    kid = az(f"sql mi tde-key show {group} --mi sqlmi-c")["uri"]
    tail = "validateAzureKeyVaultEncryptionKey?api-version=2025-01-01"
    az(f"rest --method post --url {url}/{tail} --body", json.dumps({"tdeKeyUri": kid}))
    tail = "reevaluateInaccessibleDatabaseState?api-version=2025-01-01"
    az(f"rest --method post --url {url}/{tail}")


def test_a_failover_group_fails_over_and_is_made_anew(az: Any, group: str) -> None:
    fog = f"sql instance-failover-group {{}} {group} -n contoso-fog -l {{}}"
    assert az(fog.format("show", "westeurope"))["replicationRole"] == "Primary"
    az(fog.format("set-primary", "northeurope"))
    assert az(fog.format("show", "northeurope"))["replicationRole"] == "Primary"
    az(fog.format("set-primary", "westeurope"), "--allow-data-loss")
    az(fog.format("update", "westeurope"), "--failover-policy", "Manual")
    az(fog.format("delete", "westeurope"))
    create = (
        f"sql instance-failover-group create {group} -n other --mi sqlmi-a --partner-mi sqlmi-b"
        f" --partner-resource-group {group.removeprefix('-g ')}"
    )
    assert "GeoDrSecondaryInstanceNotEmpty" in az(create, code=1).err
    for one in az(f"sql midb list {group} --mi sqlmi-b"):
        az(f"sql midb delete {group} --mi sqlmi-b --yes -n", one["name"])
    az(create)
    assert az(f"sql midb list {group} --mi sqlmi-b")


def test_containers_and_blobs_with_every_kind_of_credential(
    lab: Any, az: Any, group: str, account: str, tmp_path: Path
) -> None:
    file, out = tmp_path / "up", tmp_path / "down"
    file.write_text("content")
    login = f"{account} --auth-mode login"
    name = lab.status["storage"]["account"]
    key = az(f"storage account keys list {group} -n {name}")[0]["value"]
    assert az(f"storage container list {account} --account-key", key)
    assert az(f"storage container create -n made {login}")["created"] is True
    assert az(f"storage container exists -n made {login}")["exists"] is True
    assert az(f"storage container show -n made {login}")["name"] == "made"
    # a user's delegation lasts seven days at most, and the lab's clock runs ahead
    until = datetime.now(UTC) + timedelta(days=6)
    times = f"--permissions racwdl --expiry {until:%Y-%m-%dT%H:%MZ}"
    delegated = az(f"storage container generate-sas -n made {login} --as-user {times}")
    shared = az(f"storage container generate-sas -n made {account} {times} --account-key", key)
    az(f"storage blob upload {account} -c made -n a/one -f {file} --sas-token", shared)
    az(f"storage blob upload {account} -c made -n a/two -f {file} --account-key", key)
    listed = az(f"storage blob list {account} -c made --sas-token", delegated)
    assert [one["name"] for one in listed] == ["a/one", "a/two"]
    folders = az(f"storage blob list {login} -c made --delimiter /")
    assert [one["name"] for one in folders] == ["a/"]
    assert az(f"storage blob show {login} -c made -n a/one")["properties"]["contentLength"] == 7
    assert az(f"storage blob exists {login} -c made -n a/none")["exists"] is False
    az(f"storage blob download {login} -c made -n a/one -f {out}")
    assert out.read_text() == "content"
    copied = az(
        f"storage blob copy start {login} --destination-container made --destination-blob copy"
        " --source-container made --source-blob a/one"
    )
    assert copied["copy_status"] == "success"
    az(f"storage blob metadata update {login} -c made -n copy --metadata a=b")
    assert az(f"storage blob metadata show {login} -c made -n copy") == {"a": "b"}
    az(f"storage blob lease acquire {login} -c made -b copy --lease-duration -1")
    refused = az(f"storage blob delete {login} -c made -n copy", code=1)
    assert "LeaseIdMissing" in refused.err
    az(f"storage blob lease break {login} -c made -b copy --lease-break-period 0")
    az(f"storage blob delete {login} -c made -n copy")
    az(
        f"storage blob generate-sas {account} -c made -n a/one {times.replace('l', '')} --account-key",
        key,
    )
    refused = az(f"storage blob list {account} -c made --sas-token", "sv=2022&sig=x", code=1)
    assert "Authentication failure" in refused.err
    az(f"storage container delete -n made {login}")


def test_a_blob_role_is_given_by_resource_manager(lab: Any, az: Any) -> None:
    status = lab.status
    scope = (
        f"/subscriptions/{status['subscription']}/resourceGroups/{status['resource_group']}"
        f"/providers/Microsoft.Storage/storageAccounts/{status['storage']['account']}"
    )
    person = "8a6e1c43-6b0c-4f5f-9a0f-2d7f7d0b7f11"
    role = "ba92f5b4-2d11-453d-a403-e96b0029c9fe"
    az(
        f"role assignment create --scope {scope} --role {role} --assignee-object-id {person}"
        " --assignee-principal-type ServicePrincipal"
    )
    found = [one["principalId"] for one in az(f"role assignment list --scope {scope}")]
    assert found.count(person) == 1


def test_a_private_endpoint_is_made_named_and_judged(lab: Any, az: Any, group: str) -> None:
    sub, name = lab.status["subscription"], lab.status["resource_group"]
    hsm = (
        f"/subscriptions/{sub}/resourceGroups/{name}/providers/Microsoft.KeyVault/managedHSMs/{HSM}"
    )
    at = f"keyvault private-endpoint-connection {{}} --hsm-name {HSM} {group}"
    assert az(f"keyvault private-link-resource list --hsm-name {HSM} {group}")
    az(
        f"network vnet create {group} -n hub -l westeurope --address-prefix 10.200.0.0/16"
        " --subnet-name endpoints --subnet-prefixes 10.200.0.0/24"
    )
    az(
        f"network private-endpoint create {group} -n pe -l westeurope --vnet-name hub"
        f" --subnet endpoints --group-id managedhsm --connection-name pec"
        f" --private-connection-resource-id {hsm}"
    )
    assert az(f"network private-endpoint show {group} -n pe")["provisioningState"] == "Succeeded"
    az(f"network private-dns zone create {group} -n {ZONE}")
    az(f"network private-dns link vnet create {group} -n hub -z {ZONE} -v hub -e false")
    az(
        f"network private-endpoint dns-zone-group create {group} --endpoint-name pe -n default"
        f" --private-dns-zone {ZONE} --zone-name hsm"
    )
    records = az(f"network private-dns record-set a list {group} -z {ZONE}")
    assert [(one["name"], one["aRecords"][0]["ipv4Address"]) for one in records] == [
        (HSM, "10.200.0.4")
    ]
    # the recorded service names the connections of a list by their ids only
    assert [one["id"].rsplit("/", 1)[1] for one in az(at.format("list"))] == ["pec"]
    assert az(at.format("reject") + " -n pec --description no")["name"] == "pec"
    az(at.format("approve") + " -n pec --description yes")
    state = az(at.format("show") + " -n pec")["privateLinkServiceConnectionState"]
    assert (state["status"], state["description"]) == ("Approved", "yes")
    az(at.format("delete") + " -n pec")
    assert az(at.format("list")) == []
    az(f"network private-endpoint delete {group} -n pe")


def test_az_reads_back_an_endpoint_and_its_records_that_were_put_with_plain_bodies(
    lab: Any, az: Any, group: str
) -> None:
    status = lab.status
    top = f"/subscriptions/{status['subscription']}/resourceGroups/{status['resource_group']}"
    network = f"{top}/providers/Microsoft.Network"
    zone = f"{network}/privateDnsZones/{ZONE}"

    def put(path: str, properties: object, **more: object) -> None:
        url = f"https://management.azure.com{path}?api-version=2024-05-01"
        code, _, body = lab.call("PUT", url, {**more, "properties": properties})
        assert code in {200, 201}, body

    hsm = f"{top}/providers/Microsoft.KeyVault/managedHSMs/{HSM}"
    link = {"name": "c", "properties": {"privateLinkServiceId": hsm, "groupIds": ["managedhsm"]}}
    subnet = {"id": f"{network}/virtualNetworks/vnet-sqlmi-c/subnets/endpoints"}
    own = {"subnet": subnet, "privateLinkServiceConnections": [link]}
    put(zone, {}, location="global")
    put(f"{network}/privateEndpoints/plain", own, location="westeurope", tags={"cost": "7"})
    az(f"network private-endpoint wait {group} -n plain --created --interval 1")
    found = az(f"network private-endpoint show {group} -n plain")
    assert (found["tags"], found["subnet"]["id"]) == ({"cost": "7"}, subnet["id"])
    (address,) = found["customDnsConfigs"][0]["ipAddresses"]
    card = az(f"network nic show --ids {found['networkInterfaces'][0]['id']}")
    assert card["ipConfigurations"][0]["privateIPAddress"] == address
    zones = {"privateDnsZoneConfigs": [{"name": "hsm", "properties": {"privateDnsZoneId": zone}}]}
    put(f"{network}/privateEndpoints/plain/privateDnsZoneGroups/default", zones)
    (shown,) = az(f"network private-endpoint dns-zone-group list {group} --endpoint-name plain")
    assert shown["privateDnsZoneConfigs"][0]["recordSets"][0]["ipAddresses"] == [address]
    put(f"{zone}/A/by-hand", {"ttl": 60, "aRecords": [{"ipv4Address": address}]})
    record = az(f"network private-dns record-set a show {group} -z {ZONE} -n by-hand")
    assert (record["ttl"], record["aRecords"]) == (60, [{"ipv4Address": address}])
    connection = az(f"keyvault private-endpoint-connection show --hsm-name {HSM} {group} -n c")
    assert connection["privateEndpoint"]["id"] == found["id"]
    assert connection["privateLinkServiceConnectionState"]["status"] == "Approved"
    az(f"network private-endpoint delete {group} -n plain")
    az(f"network private-dns zone delete {group} -n {ZONE} --yes")


def test_groups_and_identities(az: Any, group: str) -> None:
    name = group.removeprefix("-g ")
    assert az(f"group show -n {name}")["name"] == name
    assert name in [one["name"] for one in az("group list")]
    assert az("group exists -n other") is False
    assert az("group create -n other -l uksouth")["location"] == "uksouth"
    az("group delete -n other --yes")
    assert az("group exists -n other") is False
    assert az("identity list")[0]["name"] == "contoso-dr-identity"
    assert az(f"identity show {group} -n contoso-dr-identity")["principalId"]
    assert az("storage account list")[0]["name"] == "contoso-backups"
