"""Linking, validating and unlinking keys."""

from typing import Any

import pytest

from drengine.lab.sql import key_checks, state

pytestmark = pytest.mark.expensive


def put(
    sql_lab: Any, instance: str, name: str, uri: object, kind: str = "AzureKeyVault"
) -> tuple[int, Any]:
    body = {"properties": {"serverKeyType": kind, "uri": uri}}
    status, answer, _ = sql_lab.arm("PUT", f"{sql_lab.instance(instance)}/keys/{name}", body)
    return status, answer


def edit_key(sql_lab: Any, hsm: str, name: str, **changes: Any) -> None:
    with sql_lab.lab.store.transaction() as tx:
        doc = tx.get("hsm.key", f"{hsm}/{name}")
        doc["versions"][-1]["attributes"] |= changes
        tx.put("hsm.key", f"{hsm}/{name}", doc)


def revoke_all(sql_lab: Any, hsm: str) -> None:
    with sql_lab.lab.store.transaction() as tx:
        for key, _ in list(tx.find("hsm.role", f"{hsm}/")):
            tx.delete("hsm.role", key)


def rows(sql_lab: Any, instance: str) -> list[dict[str, Any]]:
    return sql_lab.arm("GET", f"{sql_lab.instance(instance)}/keys").body["value"]


def name_of(uri: str) -> str:
    _, _, host, _, key, version = uri.split("/")
    return f"{host.split('.')[0]}_{key}_{version}"


def test_the_list_ends_with_the_service_managed_key(sql_lab: Any) -> None:
    found = rows(sql_lab, "sqlmi-a")
    assert [row["kind"] for row in found] == ["azurekeyvault", "azurekeyvault", "servicemanaged"]
    assert "thumbprint" not in found[-1]["properties"]


def test_a_thumbprint_does_not_depend_on_the_host(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    uri = sql_lab.key_uri("contoso--dr")
    assert sql_lab.link("sqlmi-a", uri)["status"] == "Succeeded"
    old = sql_lab.arm(
        "GET", f"{sql_lab.instance('sqlmi-a')}/keys/{name_of(sql_lab.key_uri('contoso--hsm'))}"
    ).body
    new = sql_lab.arm("GET", f"{sql_lab.instance('sqlmi-a')}/keys/{name_of(uri)}").body
    assert new["properties"]["thumbprint"] == old["properties"]["thumbprint"]
    assert len(new["properties"]["thumbprint"]) == 40


def test_linking_the_same_key_twice_succeeds_and_keeps_its_date(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    uri = sql_lab.key_uri("contoso--dr")
    sql_lab.link("sqlmi-a", uri)
    path = f"{sql_lab.instance('sqlmi-a')}/keys/{name_of(uri)}"
    first = sql_lab.arm("GET", path).body
    assert sql_lab.link("sqlmi-a", uri)["status"] == "Succeeded"
    assert sql_lab.arm("GET", path).body == first


def test_the_202_has_both_urls_and_the_api_version_of_the_request(sql_lab: Any) -> None:
    uri = sql_lab.key_uri("contoso--hsm", "sqlmi-tde-hr")
    body = {"properties": {"serverKeyType": "AzureKeyVault", "uri": uri}}
    path = f"{sql_lab.instance('sqlmi-a')}/keys/{name_of(uri)}?api-version=2020-11-01-preview"
    status, answer, headers = sql_lab.arm("PUT", path, body)
    assert status == 202
    assert answer["operation"] == "UpsertManagedServerEncryptionKeys"
    assert (
        "/locations/westeurope/managedInstanceKeyAzureAsyncOperation/"
        in headers["azure-asyncoperation"]
    )
    assert "/locations/westeurope/managedInstanceKeyOperationResults/" in headers["location"]
    assert "?api-version=2020-11-01-preview&t=" in headers["azure-asyncoperation"]
    assert headers["retry-after"] == "10"
    status, _, later = sql_lab.arm("GET", headers["location"])
    assert (status, len(later["location"])) == (202, 5600)
    assert later["location"] != headers["location"]
    sql_lab.advance(10)
    status, answer, _ = sql_lab.arm("GET", headers["location"])
    assert status == 200
    assert answer["properties"]["uri"] == uri


@pytest.mark.parametrize(
    ("name", "uri", "kind", "code"),
    [
        ("wrong", None, "AzureKeyVault", "SecurityAzureKeyVaultUrlNullOrEmpty"),
        ("wrong", "https://a.example.com/keys/k/1", "AzureKeyVault", "AzureKeyVaultInvalidUri"),
        ("wrong", "https://a.managedhsm.azure.net/keys/k/1", "AzureKeyVault", "InvalidKeyName"),
        ("x", "https://x", "ServiceManaged", "InvalidUpsertKeyType"),
        ("x", "https://x", "Other", "InvalidKeyType"),
    ],
)
def test_a_bad_name_or_shape_is_refused_at_once(
    sql_lab: Any, name: str, uri: str | None, kind: str, code: str
) -> None:
    before = rows(sql_lab, "sqlmi-a")
    status, answer = put(sql_lab, "sqlmi-a", name, uri, kind)
    assert status == 400
    assert answer["error"]["code"] == code
    assert rows(sql_lab, "sqlmi-a") == before


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"enabled": False}, "AzureKeyVaultKeyDisabled"),
        ({"exp": 1}, "AzureKeyVaultInvalidExpirationDate"),
        ({"nbf": 9_999_999_999}, "AzureKeyVaultInvalidExpirationDate"),
    ],
)
def test_a_bad_key_fails_in_the_poll_and_links_nothing(
    sql_lab: Any, change: dict[str, Any], code: str
) -> None:
    sql_lab.copy_hsm("contoso--dr")
    edit_key(sql_lab, "contoso--dr", "sqlmi-tde", **change)
    before = rows(sql_lab, "sqlmi-a")
    ended = sql_lab.link("sqlmi-a", sql_lab.key_uri("contoso--dr"))
    assert (ended["status"], ended["error"]["code"]) == ("Failed", code)
    assert rows(sql_lab, "sqlmi-a") == before


def test_a_missing_role_fails_and_names_the_principal(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    revoke_all(sql_lab, "contoso--dr")
    ended = sql_lab.link("sqlmi-a", sql_lab.key_uri("contoso--dr"))
    assert ended["error"]["code"] == "AzureKeyVaultMissingPermissions"
    principal = sql_lab.arm("GET", sql_lab.instance("sqlmi-a")).body["identity"]["principalId"]
    assert principal in ended["error"]["message"]


def test_a_missing_version_fails(sql_lab: Any) -> None:
    uri = sql_lab.key_uri("contoso--hsm").rsplit("/", 1)[0] + "/" + "0" * 32
    assert sql_lab.link("sqlmi-a", uri)["error"]["code"] == "AkvKeyDeleted"


def test_an_unreachable_host_fails_as_an_outage(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    sql_lab.wire.down.add("contoso--dr.managedhsm.azure.net")
    assert sql_lab.link("sqlmi-a", sql_lab.key_uri("contoso--dr"))["error"]["code"] == "AkvKeyDNS"


def test_a_key_without_purge_protection_is_refused_where_that_is_enforced(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    sql_lab.set(enforce_recovery_level=True)
    ended = sql_lab.link("sqlmi-a", sql_lab.key_uri("contoso--dr"))
    assert ended["error"]["code"] == "SecurityInvalidAzureKeyVaultRecoveryLevel"
    assert "CustomizedRecoverable+Purgeable" in ended["error"]["message"]


def test_a_linked_key_is_not_held_to_its_recovery_level_again(sql_lab: Any) -> None:
    sql_lab.set(enforce_recovery_level=True)
    assert sql_lab.protect("sqlmi-a", sql_lab.key_uri("contoso--hsm"))["status"] == "Succeeded"
    revalidate = f"{sql_lab.instance('sqlmi-a')}/encryptionProtector/current/revalidate"
    assert sql_lab.finished("POST", revalidate)["status"] == "Succeeded"


def test_validation_checks_but_links_nothing(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    path = f"{sql_lab.instance('sqlmi-a')}/validateAzureKeyVaultEncryptionKey"
    before = rows(sql_lab, "sqlmi-a")
    uri = sql_lab.key_uri("contoso--dr")
    assert sql_lab.finished("POST", path, {"tdeKeyUri": uri})["status"] == "Succeeded"
    revoke_all(sql_lab, "contoso--dr")
    assert sql_lab.finished("POST", path, {"tdeKeyUri": uri})["status"] == "Failed"
    assert rows(sql_lab, "sqlmi-a") == before


def test_the_protector_cannot_be_unlinked(sql_lab: Any) -> None:
    name = name_of(sql_lab.key_uri("contoso--hsm"))
    status, answer, _ = sql_lab.arm("DELETE", f"{sql_lab.instance('sqlmi-a')}/keys/{name}")
    assert (status, answer["error"]["code"]) == (409, "AzureKeyVaultKeyInUse")


def test_an_older_key_can_be_unlinked_and_then_is_gone(sql_lab: Any) -> None:
    name = name_of(sql_lab.key_uri("contoso--hsm", version=0))
    path = f"{sql_lab.instance('sqlmi-a')}/keys/{name}"
    assert sql_lab.finished("DELETE", path)["status"] == "Succeeded"
    assert sql_lab.arm("GET", path).status == 404
    assert sql_lab.arm("DELETE", path).status == 204


def test_a_secondary_keeps_the_material_that_its_primary_uses(sql_lab: Any) -> None:
    tde_hr = sql_lab.key_uri("contoso--hsm", "sqlmi-tde-hr")
    sql_lab.link("sqlmi-b", tde_hr)
    sql_lab.protect("sqlmi-b", tde_hr)
    name = name_of(sql_lab.key_uri("contoso--hsm"))
    status, answer, _ = sql_lab.arm("DELETE", f"{sql_lab.instance('sqlmi-b')}/keys/{name}")
    assert (status, answer["error"]["code"]) == (400, "AzureKeyVaultKeyUsedOnGeoPrimary")


def test_a_late_effect_shows_the_key_only_after_its_time(sql_lab: Any) -> None:
    sql_lab.set(effect_visible_after_ms=900_000)
    sql_lab.copy_hsm("contoso--dr")
    uri = sql_lab.key_uri("contoso--dr")
    assert sql_lab.link("sqlmi-a", uri)["status"] == "Succeeded"
    path = f"{sql_lab.instance('sqlmi-a')}/keys/{name_of(uri)}"
    assert sql_lab.arm("GET", path).status == 404
    sql_lab.advance(900)
    assert sql_lab.arm("GET", path).status == 200


def test_an_unknown_operation_is_a_404(sql_lab: Any) -> None:
    uri = sql_lab.key_uri("contoso--hsm", "sqlmi-tde-hr")
    body = {"properties": {"serverKeyType": "AzureKeyVault", "uri": uri}}
    _, _, headers = sql_lab.arm("PUT", f"{sql_lab.instance('sqlmi-a')}/keys/{name_of(uri)}", body)
    url = headers["azure-asyncoperation"]
    guid = url.split("/")[-1].split("?")[0]
    status, answer, _ = sql_lab.arm("GET", url.replace(guid, "0" * 8 + guid[8:]))
    assert (status, answer["error"]["code"]) == (404, "OperationIdNotFound")


@pytest.mark.slow
def test_two_hundred_instances_are_checked_with_two_requests_each(sql_lab: Any) -> None:
    with sql_lab.lab.store.transaction() as tx:
        source = sql_lab.instance("sqlmi-c").lower()
        doc = state.instance(tx, source)
        databases = state.databases(tx, source)
        for number in range(200):
            key = f"{source}-{number:03}"
            tx.put(state.INSTANCES, key, doc | {"group": None, "next_check_ms": tx.now_ms})
            for copy in range(25):
                tx.put(
                    state.DATABASES,
                    f"{key}/databases/db{copy:02}",
                    databases[0][1] | {"name": "hr"},
                )
        now = tx.now_ms
    before = len(sql_lab.wire.sent)
    for number in range(200):
        key_checks.check_job(sql_lab.lab, {"instance": f"{source}-{number:03}", "due_ms": now})
    assert len(sql_lab.wire.sent) - before == 400
