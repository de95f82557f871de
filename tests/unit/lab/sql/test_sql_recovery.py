"""The story that the lab exists for: the HSM dies, the databases go, the keys come back."""

import base64
from typing import Any

import pytest

from drengine.lab.sql import database_keys, protector, state

pytestmark = pytest.mark.expensive


def lose_all(sql_lab: Any) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(700)


def test_every_database_can_be_read_while_the_hsm_lives(sql_lab: Any) -> None:
    for instance, database in (("sqlmi-a", "orders"), ("sqlmi-b", "orders"), ("sqlmi-c", "hr")):
        status, body = sql_lab.canary(instance, database)
        assert status == 200
        assert len(body["rows"]) == 3
    assert (
        sql_lab.canary("sqlmi-a", "orders").body["rows"]
        == sql_lab.canary("sqlmi-b", "orders").body["rows"]
    )


def test_databases_stay_online_over_many_cycles_while_the_hsm_lives(sql_lab: Any) -> None:
    sql_lab.advance(6000)
    assert set(sql_lab.statuses("sqlmi-a").values()) == {"Online"}


def test_databases_turn_inaccessible_within_one_cycle_after_the_hsm_is_gone(sql_lab: Any) -> None:
    lose_all(sql_lab)
    for instance in ("sqlmi-a", "sqlmi-b", "sqlmi-c"):
        assert set(sql_lab.statuses(instance).values()) == {"Inaccessible"}
    assert sql_lab.canary("sqlmi-c", "hr").status == 503
    value = sql_lab.arm("GET", f"{sql_lab.instance('sqlmi-c')}/inaccessibleManagedDatabases").body[
        "value"
    ]
    found = value[0]["properties"]["extendedAccessibilityInfo"]
    assert found["inaccessibilityReasonErrorCode"] == "AkvKeyDeleted"
    assert found["inaccessibilityReasonKind"] == "TransparentDataEncryption"
    assert found["inaccessibilityReasonTdeKeyUri"] == sql_lab.key_uri(
        "contoso--hsm", "sqlmi-tde-hr"
    )


def test_an_hsm_that_returns_within_the_window_heals_the_databases(sql_lab: Any) -> None:
    before = sql_lab.canary("sqlmi-c", "hr").body
    lose_all(sql_lab)
    sql_lab.revive_hsm()
    sql_lab.advance(700)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Online"}
    assert sql_lab.canary("sqlmi-c", "hr").body == before


def test_an_hsm_that_returns_late_needs_a_reevaluation(sql_lab: Any) -> None:
    lose_all(sql_lab)
    sql_lab.advance(3600)
    sql_lab.revive_hsm()
    sql_lab.advance(1300)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Inaccessible"}
    ended = sql_lab.finished(
        "POST", f"{sql_lab.instance('sqlmi-c')}/reevaluateInaccessibleDatabaseState"
    )
    assert ended["status"] == "Succeeded"
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Online"}


def test_a_late_heal_may_cost_the_failover_group(sql_lab: Any) -> None:
    sql_lab.set(late_heal_drops="group-and-tags")
    lose_all(sql_lab)
    sql_lab.advance(3600)
    sql_lab.revive_hsm()
    sql_lab.finished("POST", f"{sql_lab.instance('sqlmi-a')}/reevaluateInaccessibleDatabaseState")
    with sql_lab.lab.store.transaction() as tx:
        assert list(tx.find(state.GROUPS)) == []
        assert {doc["group"] for _, doc in tx.find(state.INSTANCES)} == {None}


def test_the_same_material_on_another_hsm_brings_the_rows_back(sql_lab: Any) -> None:
    sql_lab.set(lost_secondary="heals")
    before = {i: sql_lab.canary(i, "orders").body for i in ("sqlmi-a", "sqlmi-b")}
    lose_all(sql_lab)
    sql_lab.advance(3600)
    sql_lab.copy_hsm("contoso--dr")
    new = sql_lab.key_uri("contoso--dr")
    for instance in ("sqlmi-b", "sqlmi-a"):
        assert sql_lab.link(instance, new)["status"] == "Succeeded"
    for instance in ("sqlmi-b", "sqlmi-a"):
        assert sql_lab.protect(instance, new)["status"] == "Succeeded"
        assert set(sql_lab.statuses(instance).values()) == {"Inaccessible"}
        path = f"{sql_lab.instance(instance)}/reevaluateInaccessibleDatabaseState"
        assert sql_lab.finished("POST", path)["status"] == "Succeeded"
        assert set(sql_lab.statuses(instance).values()) == {"Online"}
        assert sql_lab.canary(instance, "orders").body == before[instance]


def test_a_reevaluation_alone_uses_a_linked_key_of_the_same_material(sql_lab: Any) -> None:
    lose_all(sql_lab)
    sql_lab.advance(3600)
    sql_lab.copy_hsm("contoso--dr")
    sql_lab.link("sqlmi-c", sql_lab.key_uri("contoso--dr", "sqlmi-tde-hr"))
    path = f"{sql_lab.instance('sqlmi-c')}/databases/hr/reevaluateInaccessibleDatabaseState"
    assert sql_lab.finished("POST", path)["status"] == "Succeeded"
    assert sql_lab.statuses("sqlmi-c") == {"archive": "Inaccessible", "hr": "Online"}
    assert sql_lab.canary("sqlmi-c", "hr").status == 200


def test_a_reevaluation_without_any_key_fails_and_says_why(sql_lab: Any) -> None:
    lose_all(sql_lab)
    ended = sql_lab.finished(
        "POST", f"{sql_lab.instance('sqlmi-c')}/reevaluateInaccessibleDatabaseState"
    )
    assert ended["status"] == "Failed"
    assert ended["error"]["code"] == "SecNoConditionsToMakeDBAccessible"
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Inaccessible"}


def test_other_key_material_does_not_open_the_databases(sql_lab: Any) -> None:
    lose_all(sql_lab)
    sql_lab.copy_hsm("contoso--dr", fresh_keys=True)
    new = sql_lab.key_uri("contoso--dr")
    sql_lab.link("sqlmi-b", new)
    ended = sql_lab.protect("sqlmi-b", new)
    assert ended["status"] == "Failed"
    assert ended["error"]["code"] == "CMKOperationNotAllowed"
    current = sql_lab.arm("GET", f"{sql_lab.instance('sqlmi-b')}/encryptionProtector/current").body
    assert current["properties"]["uri"] == sql_lab.key_uri("contoso--hsm")


def test_a_switch_while_the_hsm_lives_wraps_the_keys_anew(sql_lab: Any) -> None:
    before = sql_lab.canary("sqlmi-c", "hr").body
    tde = sql_lab.key_uri("contoso--hsm", "sqlmi-tde")
    sql_lab.link("sqlmi-c", tde)
    assert sql_lab.protect("sqlmi-c", tde)["status"] == "Succeeded"
    with sql_lab.lab.store.transaction() as tx:
        doc = tx.get("hsm.key", "contoso--hsm/sqlmi-tde-hr")
        tx.delete("hsm.key", "contoso--hsm/sqlmi-tde-hr")
    assert doc is not None
    assert sql_lab.canary("sqlmi-c", "hr").body == before


def test_no_key_of_a_database_is_stored_in_the_clear(sql_lab: Any) -> None:
    with sql_lab.lab.store.transaction() as tx:
        key = sql_lab.instance("sqlmi-c").lower()
        ring = database_keys.ring_of(sql_lab.lab, tx, key, state.instance(tx, key))
        rows = state.databases(tx, key)
    assert ring is not None
    dek, _ = ring.unwrap_dek(rows[0][1], spares=False)
    raw = (sql_lab.lab.home / "lab.db").read_bytes()
    wal = sql_lab.lab.home / "lab.db-wal"
    raw += wal.read_bytes() if wal.exists() else b""
    for form in (dek, base64.b64encode(dek), base64.urlsafe_b64encode(dek), dek.hex().encode()):
        assert form not in raw


def test_a_killed_switch_that_runs_again_leaves_readable_databases(sql_lab: Any) -> None:
    tde = sql_lab.key_uri("contoso--hsm", "sqlmi-tde")
    sql_lab.link("sqlmi-c", tde)
    sql_lab.protect("sqlmi-c", tde)
    with sql_lab.lab.store.transaction() as tx:
        guid = next(k for k, d in tx.find("sql.operation") if "Protector" in d["operation"])
    payload = {"operation": guid, "instance": sql_lab.instance("sqlmi-c").lower()}
    protector.set_job(sql_lab.lab, payload)
    assert sql_lab.canary("sqlmi-c", "hr").status == 200
