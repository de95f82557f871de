"""What SQL refuses by its documents: old key versions, and secondaries that were cut off."""

from typing import Any

import pytest


def code_of(ended: dict[str, Any]) -> str:
    return str((ended.get("error") or {}).get("code", ""))


def test_an_old_version_cannot_become_the_protector(sql_lab: Any) -> None:
    old, newest = (sql_lab.key_uri("contoso--hsm", version=one) for one in (0, 1))
    for instance in ("sqlmi-b", "sqlmi-a"):
        sql_lab.link(instance, old)
        sql_lab.link(instance, newest)
    assert sql_lab.protect("sqlmi-b", newest)["status"] == "Succeeded"
    refused = sql_lab.protect("sqlmi-b", old)
    assert code_of(refused) == "OldGenerationOfAKVKeyBeingUsedError"
    sql_lab.set(old_protector_version="accept")
    assert sql_lab.protect("sqlmi-b", old)["status"] == "Succeeded"


@pytest.mark.parametrize(("newest", "code"), [("counts", "OldGen"), ("ignored", "")])
def test_whether_a_disabled_newest_version_counts_is_a_setting(
    sql_lab: Any, newest: str, code: str
) -> None:
    sql_lab.set(disabled_newest_version=newest)
    old, latest = (sql_lab.key_uri("contoso--hsm", version=one) for one in (0, 1))
    sql_lab.link("sqlmi-b", old)
    sql_lab.link("sqlmi-b", latest)
    assert sql_lab.protect("sqlmi-b", latest)["status"] == "Succeeded"
    sql_lab.link("sqlmi-c", old)
    with sql_lab.lab.store.transaction() as tx:
        key = tx.get("hsm.key", "contoso--hsm/sqlmi-tde")
        key["versions"][1]["attributes"]["enabled"] = False
        tx.put("hsm.key", "contoso--hsm/sqlmi-tde", key)
    assert code_of(sql_lab.protect("sqlmi-c", old)).startswith(code)
    assert bool(code) == bool(code_of(sql_lab.protect("sqlmi-c", old)))


def lose(sql_lab: Any) -> None:
    """Take the HSM away until all databases are lost, and bring it back too late."""
    sql_lab.kill_hsm()
    sql_lab.advance(4000)
    sql_lab.revive_hsm()


@pytest.mark.slow
def test_a_lost_secondary_is_dropped_and_seeded_again(sql_lab: Any) -> None:
    sql_lab.set(lost_secondary="stays-lost", late_heal_drops="nothing")
    lose(sql_lab)
    path = f"{sql_lab.instance('sqlmi-a')}/reevaluateInaccessibleDatabaseState"
    assert sql_lab.finished("POST", path)["status"] == "Succeeded"
    path = f"{sql_lab.instance('sqlmi-b')}/reevaluateInaccessibleDatabaseState"
    refused = sql_lab.finished("POST", path)
    assert code_of(refused) == "SecNoConditionsToMakeDBAccessible"
    sql_lab.advance(90_000)
    assert set(sql_lab.statuses("sqlmi-b").values()) == {"Inaccessible"}
    group = sql_lab.arm("GET", sql_lab.group("westeurope")).body["properties"]
    assert sql_lab.finished("DELETE", sql_lab.group("westeurope"))["status"] == "Succeeded"
    for name in sql_lab.statuses("sqlmi-b"):
        ended = sql_lab.finished("DELETE", f"{sql_lab.instance('sqlmi-b')}/databases/{name}")
        assert ended["status"] == "Succeeded"
    wanted = {"properties": {"managedInstancePairs": group["managedInstancePairs"]}}
    assert sql_lab.finished("PUT", sql_lab.group("westeurope"), wanted)["status"] == "Succeeded"
    assert set(sql_lab.statuses("sqlmi-b").values()) == {"Online"}
    assert sql_lab.canary("sqlmi-b", "orders").status == 200


def test_a_group_is_not_made_from_databases_that_are_lost(sql_lab: Any) -> None:
    sql_lab.set(late_heal_drops="nothing")
    group = sql_lab.arm("GET", sql_lab.group("westeurope")).body["properties"]
    assert sql_lab.finished("DELETE", sql_lab.group("westeurope"))["status"] == "Succeeded"
    for name in sql_lab.statuses("sqlmi-b"):
        sql_lab.finished("DELETE", f"{sql_lab.instance('sqlmi-b')}/databases/{name}")
    lose(sql_lab)
    wanted = {"properties": {"managedInstancePairs": group["managedInstancePairs"]}}
    refused = sql_lab.finished("PUT", sql_lab.group("westeurope"), wanted)
    assert code_of(refused) == "ManagedInstanceContainsInaccessibleDatabases"


def test_a_replicated_database_is_deleted_on_the_primary(sql_lab: Any) -> None:
    status, refused, _ = sql_lab.arm("DELETE", f"{sql_lab.instance('sqlmi-b')}/databases/orders")
    assert (status, refused["error"]["code"]) == (400, "GeoReplicationDatabaseNotPrimary")
    sql_lab.finished("DELETE", f"{sql_lab.instance('sqlmi-a')}/databases/orders")
    assert "orders" not in {**sql_lab.statuses("sqlmi-a"), **sql_lab.statuses("sqlmi-b")}
    assert sql_lab.arm("DELETE", f"{sql_lab.instance('sqlmi-a')}/databases/orders").status == 204
