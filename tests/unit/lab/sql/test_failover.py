"""Failover groups as each region sees them, and what failover refuses."""

from typing import Any

import pytest

from drengine.lab import disasters
from drengine.lab.http_messages import LabFault
from drengine.lab.sql import failover, state

pytestmark = pytest.mark.expensive


def roles(sql_lab: Any) -> dict[str, str]:
    return {
        region: sql_lab.arm("GET", sql_lab.group(region)).body["properties"]["replicationRole"]
        for region in ("westeurope", "northeurope")
    }


def test_each_region_sees_its_own_role_and_display_name(sql_lab: Any) -> None:
    west = sql_lab.arm("GET", sql_lab.group("westeurope")).body
    north = sql_lab.arm("GET", sql_lab.group("northeurope")).body
    assert "/locations/West Europe/" in west["id"]
    assert "/locations/North Europe/" in north["id"]
    assert roles(sql_lab) == {"westeurope": "Primary", "northeurope": "Secondary"}
    assert west["properties"]["managedInstancePairs"] == north["properties"]["managedInstancePairs"]
    assert "failoverWithDataLossGracePeriodMinutes" not in west["properties"]["readWriteEndpoint"]


def test_a_planned_failover_swaps_roles_and_ids(sql_lab: Any) -> None:
    before = sql_lab.arm("GET", sql_lab.group("westeurope")).body["properties"][
        "managedInstancePairs"
    ][0]
    status, first, headers = sql_lab.arm("POST", sql_lab.group("northeurope") + "/failover")
    assert (status, first["operation"]) == (202, "FailoverManagedFailoverGroup")
    assert "/resourceGroups/" not in headers["location"]
    sql_lab.advance(40)
    assert sql_lab.arm("GET", headers["azure-asyncoperation"]).body["status"] == "Succeeded"
    final = sql_lab.arm("GET", headers["location"]).body
    assert final["properties"]["replicationRole"] == "Primary"
    after = final["properties"]["managedInstancePairs"][0]
    assert after["primaryManagedInstanceId"] == before["partnerManagedInstanceId"]
    assert roles(sql_lab) == {"westeurope": "Secondary", "northeurope": "Primary"}


def test_a_failover_is_asked_of_the_secondary(sql_lab: Any) -> None:
    status, answer, _ = sql_lab.arm("POST", sql_lab.group("westeurope") + "/failover")
    assert (status, answer["error"]["code"]) == (
        400,
        "InstanceFailoverGroupFailoverRequestOnPrimary",
    )


def test_a_second_failover_is_refused_while_one_runs(sql_lab: Any) -> None:
    assert sql_lab.arm("POST", sql_lab.group("northeurope") + "/failover").status == 202
    status, answer, _ = sql_lab.arm("POST", sql_lab.group("northeurope") + "/failover")
    assert (status, answer["error"]["code"]) == (409, "InstanceFailoverGroupBusy")


def test_a_planned_failover_is_refused_with_inaccessible_databases(sql_lab: Any) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    status, answer, _ = sql_lab.arm("POST", sql_lab.group("northeurope") + "/failover")
    assert (status, answer["error"]["code"]) == (
        409,
        "ManagedInstanceContainsInaccessibleDatabases",
    )
    assert roles(sql_lab)["westeurope"] == "Primary"


def test_a_forced_failover_with_inaccessible_databases_blocks_their_reevaluation(
    sql_lab: Any,
) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(4000)
    forced = sql_lab.group("northeurope") + "/forceFailoverAllowDataLoss"
    assert sql_lab.finished("POST", forced)["status"] == "Succeeded"
    sql_lab.revive_hsm()
    again = f"{sql_lab.instance('sqlmi-a')}/reevaluateInaccessibleDatabaseState"
    ended = sql_lab.finished("POST", again)
    assert ended["error"]["code"] == "CloudLifterFogInaccessibleDbRoleMismatch"
    on_new_primary = sql_lab.finished("POST", again.replace("sqlmi-a", "sqlmi-b"))
    assert on_new_primary["error"]["code"] == "CloudLifterFogInaccessibleDbRoleMismatch"
    back = sql_lab.group("westeurope") + "/forceFailoverAllowDataLoss"
    assert sql_lab.finished("POST", back)["status"] == "Succeeded"
    assert sql_lab.finished("POST", again)["status"] == "Succeeded"


def test_an_inaccessible_database_is_dropped_only_once_its_key_works(sql_lab: Any) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(4000)
    copy = f"{sql_lab.instance('sqlmi-b')}/databases/orders"
    assert sql_lab.finished("DELETE", copy)["error"]["code"] == "CannotDropDatabaseAKVError"
    assert "orders" in sql_lab.statuses("sqlmi-b")
    sql_lab.revive_hsm()
    assert sql_lab.finished("DELETE", copy)["status"] == "Succeeded"
    assert "orders" not in sql_lab.statuses("sqlmi-b")


def test_a_group_is_created_only_if_the_secondary_can_use_the_key(sql_lab: Any) -> None:
    group = sql_lab.group("westeurope")
    body = {"properties": sql_lab.arm("GET", group).body["properties"]}
    sql_lab.finished("DELETE", group)
    for name in sql_lab.statuses("sqlmi-b"):
        sql_lab.finished("DELETE", f"{sql_lab.instance('sqlmi-b')}/databases/{name}")
    sql_lab.kill_hsm()
    assert (
        sql_lab.finished("PUT", group, body)["error"]["code"] == "KeyMaterialNotFoundOnRemoteServer"
    )
    sql_lab.revive_hsm()
    sql_lab.advance(700)  # the primary heals
    assert sql_lab.finished("PUT", group, body)["status"] == "Succeeded"


def test_the_members_of_a_group_share_a_dns_zone(sql_lab: Any) -> None:
    documents = [sql_lab.arm("GET", sql_lab.instance(name)).body for name in ("sqlmi-a", "sqlmi-b")]
    assert len({document["properties"]["dnsZone"] for document in documents}) == 1


def test_a_forced_failover_can_be_refused_too(sql_lab: Any) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    sql_lab.set(fog_forced_with_inaccessible="refuse")
    status, _, _ = sql_lab.arm("POST", sql_lab.group("northeurope") + "/forceFailoverAllowDataLoss")
    assert status == 409


def test_a_group_can_be_deleted_and_made_again(sql_lab: Any) -> None:
    assert sql_lab.arm("DELETE", sql_lab.group("northeurope")).status == 400
    assert sql_lab.finished("DELETE", sql_lab.group("westeurope"))["status"] == "Succeeded"
    assert sql_lab.arm("GET", sql_lab.group("westeurope")).status == 404
    body = {
        "properties": {
            "readWriteEndpoint": {"failoverPolicy": "Manual"},
            "managedInstancePairs": [
                {
                    "primaryManagedInstanceId": sql_lab.instance("sqlmi-a"),
                    "partnerManagedInstanceId": sql_lab.instance("sqlmi-b"),
                }
            ],
        }
    }
    status, answer, _ = sql_lab.arm("PUT", sql_lab.group("westeurope"), body)
    assert (status, answer["error"]["code"]) == (409, "GeoDrSecondaryInstanceNotEmpty")
    with sql_lab.lab.store.transaction() as tx:
        for key, _ in state.databases(tx, sql_lab.instance("sqlmi-b").lower()):
            tx.delete(state.DATABASES, key)
    assert sql_lab.finished("PUT", sql_lab.group("westeurope"), body)["status"] == "Succeeded"
    assert sql_lab.canary("sqlmi-b", "orders") == sql_lab.canary("sqlmi-a", "orders")


def test_a_policy_can_be_changed_on_the_primary_only(sql_lab: Any) -> None:
    body = {
        "properties": {
            "readWriteEndpoint": {
                "failoverPolicy": "Automatic",
                "failoverWithDataLossGracePeriodMinutes": 60,
            }
        }
    }
    assert sql_lab.arm("PUT", sql_lab.group("northeurope"), body).status == 400
    assert sql_lab.finished("PUT", sql_lab.group("westeurope"), body)["status"] == "Succeeded"
    shown = sql_lab.arm("GET", sql_lab.group("northeurope")).body["properties"]["readWriteEndpoint"]
    assert shown == body["properties"]["readWriteEndpoint"]


@pytest.mark.parametrize(
    ("method", "region", "tail", "body"),
    [
        ("POST", "northeurope", "/failover", None),
        ("POST", "northeurope", "/forceFailoverAllowDataLoss", None),
        ("PUT", "westeurope", "", {"properties": {}}),
        ("DELETE", "westeurope", "", None),
    ],
)
def test_an_operation_of_a_group_that_is_dropped_meanwhile_ends(
    sql_lab: Any, method: str, region: str, tail: str, body: object
) -> None:
    """A late heal may take the group away; nobody must poll for ever."""
    status, _, headers = sql_lab.arm(method, sql_lab.group(region) + tail, body)
    assert status == 202
    drop(sql_lab)
    sql_lab.advance(40)
    ended = sql_lab.arm("GET", headers["azure-asyncoperation"]).body
    assert (ended["status"], ended["error"]["code"]) == (
        "Failed",
        "InstanceFailoverGroupDoesNotExist",
    )
    assert "'contoso-fog' does not exist in 'westeurope'" in ended["error"]["message"]


@pytest.mark.parametrize("part", ["before", "within"])
def test_a_switch_ends_when_the_group_of_its_instance_is_dropped(
    sql_lab: Any, part: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sql_lab.set(old_protector_version="accept")
    new = sql_lab.key_uri("contoso--hsm", version=0)
    wanted = {"serverKeyName": key_name(new), "serverKeyType": "AzureKeyVault"}
    path = f"{sql_lab.instance('sqlmi-a')}/encryptionProtector/current"
    status, _, headers = sql_lab.arm("PUT", path, {"properties": wanted})
    assert status == 202
    drop(sql_lab) if part == "before" else drop_at_the_next_call_of_the_hsm(sql_lab, monkeypatch)
    sql_lab.advance(200)
    assert sql_lab.arm("GET", headers["azure-asyncoperation"]).body["status"] == "Succeeded"
    assert sql_lab.arm("GET", sql_lab.group("westeurope")).status == 404
    assert sql_lab.arm("GET", path).body["properties"]["uri"] == new
    assert sql_lab.canary("sqlmi-a", "orders").status == 200
    status, _, _ = sql_lab.arm("PUT", path, {"properties": wanted})
    assert status == 202  # the instance is not taken for busy


def key_name(uri: str) -> str:
    host, _, name, version = uri.removeprefix("https://").split("/")
    return f"{host.split('.')[0]}_{name}_{version}"


def drop(sql_lab: Any) -> None:
    with sql_lab.lab.store.transaction() as tx:
        failover.drop_configuration(tx, sql_lab.instance("sqlmi-a").lower())


def drop_at_the_next_call_of_the_hsm(sql_lab: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    real = sql_lab.wire.request

    def request(*arguments: Any, **named: Any) -> Any:
        monkeypatch.undo()
        drop(sql_lab)
        return real(*arguments, **named)

    monkeypatch.setattr(sql_lab.lab.https, "request", request)


def strike(sql_lab: Any, kind: str, target: str = "") -> None:
    with sql_lab.lab.store.transaction() as tx:
        disasters.strike(tx, kind, target)


def secondary_view(sql_lab: Any) -> dict[str, Any]:
    return sql_lab.arm("GET", sql_lab.group("northeurope")).body["properties"]


@pytest.mark.parametrize("shown", ["SUSPENDED", "CATCH_UP"])
def test_a_planned_failover_without_its_primary_times_out_whatever_the_group_shows(
    sql_lab: Any, shown: str
) -> None:
    sql_lab.set(lost_region_replication=shown)
    strike(sql_lab, "region-lost", "westeurope:sql")
    assert secondary_view(sql_lab)["replicationState"] == shown
    ended = sql_lab.finished("POST", sql_lab.group("northeurope") + "/failover")
    assert ended["error"]["code"] == "PlannedFailoverTimedOut"


def test_azure_forces_only_an_automatic_group_and_only_after_its_grace_period(sql_lab: Any) -> None:
    strike(sql_lab, "region-lost", "westeurope:sql")
    with pytest.raises(LabFault, match="policy"):
        strike(sql_lab, "automatic-failover")
    strike(sql_lab, "policy-automatic")
    with pytest.raises(LabFault, match="grace period"):
        strike(sql_lab, "automatic-failover")
    sql_lab.advance(3600)
    strike(sql_lab, "automatic-failover")
    assert secondary_view(sql_lab)["replicationRole"] == "Primary"


def test_a_group_is_seeding_while_one_of_its_secondary_databases_is(sql_lab: Any) -> None:
    strike(sql_lab, "database-seeding")
    assert secondary_view(sql_lab)["replicationState"] == "SEEDING"
    strike(sql_lab, "database-seeded")
    assert secondary_view(sql_lab)["replicationState"] == "CATCH_UP"
