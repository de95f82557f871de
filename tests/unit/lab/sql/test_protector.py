"""Setting the protector: order in a group, one change at a time, what is refused."""

from typing import Any

import pytest

from drengine.lab.hsm import roles
from drengine.lab.sql import state

pytestmark = pytest.mark.expensive


def current(sql_lab: Any, instance: str) -> dict[str, Any]:
    return sql_lab.arm("GET", f"{sql_lab.instance(instance)}/encryptionProtector/current").body


def body_for(uri: str, *, rotates: bool = False) -> dict[str, Any]:
    _, _, host, _, key, version = uri.split("/")
    name = f"{host.split('.')[0]}_{key}_{version}"
    return {
        "properties": {
            "serverKeyName": name,
            "serverKeyType": "AzureKeyVault",
            "autoRotationEnabled": rotates,
        }
    }


def path(sql_lab: Any, instance: str) -> str:
    return f"{sql_lab.instance(instance)}/encryptionProtector/current"


def test_the_primary_may_not_use_material_that_the_secondary_lacks(sql_lab: Any) -> None:
    uri = sql_lab.key_uri("contoso--hsm", "sqlmi-tde-hr")
    sql_lab.link("sqlmi-a", uri)
    before = current(sql_lab, "sqlmi-a")
    ended = sql_lab.protect("sqlmi-a", uri)
    assert ended["status"] == "Failed"
    assert ended["error"]["code"] == "SameKeyMaterialNotFoundOnRemoteServer"
    assert "sqlmi-b" in ended["error"]["message"]
    assert uri in ended["error"]["message"]
    assert current(sql_lab, "sqlmi-a") == before
    sql_lab.link("sqlmi-b", uri)
    assert sql_lab.protect("sqlmi-a", uri)["status"] == "Succeeded"


def test_auto_rotation_needs_the_same_uri_on_the_secondary(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    uri = sql_lab.key_uri("contoso--dr")
    sql_lab.link("sqlmi-a", uri)
    ended = sql_lab.finished("PUT", path(sql_lab, "sqlmi-a"), body_for(uri, rotates=True))
    assert ended["error"]["code"] == "SameKeyUriNotFoundOnRemoteServer"
    assert sql_lab.protect("sqlmi-a", uri)["status"] == "Succeeded"


def test_a_key_that_is_not_linked_is_refused_at_once(sql_lab: Any) -> None:
    body = body_for(sql_lab.key_uri("contoso--hsm", "sqlmi-tde-hr"))
    status, answer, _ = sql_lab.arm("PUT", path(sql_lab, "sqlmi-a"), body)
    assert (status, answer["error"]["code"]) == (404, "ServerKeyNotFound")


def test_a_second_change_is_refused_while_one_runs(sql_lab: Any) -> None:
    uri = sql_lab.key_uri("contoso--hsm", "sqlmi-tde")
    sql_lab.link("sqlmi-c", uri)
    assert sql_lab.arm("PUT", path(sql_lab, "sqlmi-c"), body_for(uri)).status == 202
    status, answer, _ = sql_lab.arm("PUT", path(sql_lab, "sqlmi-c"), body_for(uri))
    assert (status, answer["error"]["code"]) == (409, "EncryptionProtectorChangeInProgress")
    sql_lab.advance(200)
    assert sql_lab.arm("PUT", path(sql_lab, "sqlmi-c"), body_for(uri)).status == 202


def test_a_change_takes_its_time(sql_lab: Any) -> None:
    uri = sql_lab.key_uri("contoso--hsm", "sqlmi-tde")
    sql_lab.link("sqlmi-c", uri)
    _, _, headers = sql_lab.arm("PUT", path(sql_lab, "sqlmi-c"), body_for(uri))
    sql_lab.advance(100)
    assert sql_lab.arm("GET", headers["azure-asyncoperation"]).body["status"] == "InProgress"
    assert current(sql_lab, "sqlmi-c")["properties"]["uri"] != uri
    sql_lab.advance(10)
    assert sql_lab.arm("GET", headers["azure-asyncoperation"]).body["status"] == "Succeeded"
    assert current(sql_lab, "sqlmi-c")["properties"]["uri"] == uri


def test_a_change_with_inaccessible_databases_can_be_refused(sql_lab: Any) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    sql_lab.copy_hsm("contoso--dr")
    uri = sql_lab.key_uri("contoso--dr", "sqlmi-tde-hr")
    sql_lab.link("sqlmi-c", uri)
    sql_lab.set(protector_put_when_inaccessible="CMKOperationNotAllowed")
    status, answer, _ = sql_lab.arm("PUT", path(sql_lab, "sqlmi-c"), body_for(uri))
    assert (status, answer["error"]["code"]) == (400, "CMKOperationNotAllowed")


def test_after_a_reevaluation_the_refused_change_is_accepted(sql_lab: Any) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    sql_lab.copy_hsm("contoso--dr")
    uri = sql_lab.key_uri("contoso--dr", "sqlmi-tde-hr")
    sql_lab.link("sqlmi-c", uri)
    sql_lab.set(protector_put_when_inaccessible="CMKOperationNotAllowed")
    again = f"{sql_lab.instance('sqlmi-c')}/reevaluateInaccessibleDatabaseState"
    assert sql_lab.finished("POST", again)["status"] == "Succeeded"
    assert sql_lab.protect("sqlmi-c", uri)["status"] == "Succeeded"
    assert sql_lab.canary("sqlmi-c", "hr").status == 200


@pytest.mark.parametrize(("is_linked_before", "status"), [(True, "Succeeded"), (False, "Failed")])
def test_sql_can_refuse_a_key_that_was_linked_after_the_loss(
    sql_lab: Any, is_linked_before: bool, status: str
) -> None:
    sql_lab.set(key_linked_after_loss="refuse")
    sql_lab.copy_hsm("contoso--dr")
    uri = sql_lab.key_uri("contoso--dr", "sqlmi-tde-hr")
    if is_linked_before:
        sql_lab.link("sqlmi-c", uri)
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    sql_lab.link("sqlmi-c", uri)
    again = f"{sql_lab.instance('sqlmi-c')}/reevaluateInaccessibleDatabaseState"
    assert sql_lab.finished("POST", again)["status"] == status
    assert sql_lab.protect("sqlmi-c", uri)["status"] == status
    assert ("key_linked_after_loss" in sql_lab.lab.reached) != is_linked_before


def test_a_change_alone_brings_databases_back_where_that_is_so(sql_lab: Any) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(4000)
    sql_lab.copy_hsm("contoso--dr")
    uri = sql_lab.key_uri("contoso--dr", "sqlmi-tde-hr")
    sql_lab.link("sqlmi-c", uri)
    sql_lab.set(reevaluate_needed_after_protector=False)
    assert sql_lab.protect("sqlmi-c", uri)["status"] == "Succeeded"
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Online"}


def test_the_service_managed_key_works_and_is_no_way_out_of_an_outage(sql_lab: Any) -> None:
    before = sql_lab.canary("sqlmi-c", "hr").body
    body = {"properties": {"serverKeyName": "ServiceManaged", "serverKeyType": "ServiceManaged"}}
    assert sql_lab.finished("PUT", path(sql_lab, "sqlmi-c"), body)["status"] == "Succeeded"
    assert current(sql_lab, "sqlmi-c")["kind"] == "servicemanaged"
    sql_lab.kill_hsm()
    sql_lab.advance(2000)
    assert sql_lab.canary("sqlmi-c", "hr").body == before
    status, answer, _ = sql_lab.arm("PUT", path(sql_lab, "sqlmi-a"), body)
    assert (status, answer["error"]["code"]) == (400, "CMKOperationNotAllowed")


def test_revalidation_says_whether_the_protector_can_be_used(sql_lab: Any) -> None:
    revalidate = path(sql_lab, "sqlmi-c") + "/revalidate"
    assert sql_lab.finished("POST", revalidate)["status"] == "Succeeded"
    sql_lab.kill_hsm()
    assert sql_lab.finished("POST", revalidate)["error"]["code"] == "AkvKeyDeleted"


def test_an_instance_without_an_identity_is_refused(sql_lab: Any) -> None:
    with sql_lab.lab.store.transaction() as tx:
        key = sql_lab.instance("sqlmi-c").lower()
        doc = state.instance(tx, key)
        doc["identity"] |= {"type": "None", "principal_id": None}
        tx.put(state.INSTANCES, key, doc)
    uri = sql_lab.key_uri("contoso--hsm")
    name = body_for(uri)["properties"]["serverKeyName"]
    body = {"properties": {"serverKeyType": "AzureKeyVault", "uri": uri}}
    status, answer, _ = sql_lab.arm("PUT", f"{sql_lab.instance('sqlmi-c')}/keys/{name}", body)
    assert (status, answer["error"]["code"]) == (400, "AzureKeyVaultNoServerIdentity")


def test_a_user_assigned_identity_is_used_when_it_is_primary(sql_lab: Any) -> None:
    identity = f"{sql_lab.instance('x').split('/providers/')[0]}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/uami"
    with sql_lab.lab.store.transaction() as tx:
        tx.put(
            "arm.identity",
            identity.lower(),
            {"id": identity, "principalId": "uami-oid", "clientId": "uami-app"},
        )
    body = {
        "identity": {"type": "UserAssigned", "userAssignedIdentities": {identity: {}}},
        "properties": {"primaryUserAssignedIdentityId": identity},
    }
    refused = sql_lab.arm("PATCH", sql_lab.instance("sqlmi-c"), body)
    assert refused.body["error"]["code"] == "UmiMissingAkvPermissions"
    with sql_lab.lab.store.transaction() as tx:
        roles.assign(
            tx,
            "contoso--hsm",
            principal_id="uami-oid",
            definition=roles.SERVICE_ENCRYPTION_USER,
            scope="/keys",
            immediate=True,
        )
    assert sql_lab.finished("PATCH", sql_lab.instance("sqlmi-c"), body)["status"] == "Succeeded"
    shown = sql_lab.arm("GET", sql_lab.instance("sqlmi-c")).body
    assert shown["properties"]["primaryUserAssignedIdentityId"] == identity
    assert shown["identity"]["userAssignedIdentities"][identity]["principalId"] == "uami-oid"
    assert sql_lab.canary("sqlmi-c", "hr").status == 200
