"""The check cycle: refusals against outages, the activity log, one chain for an instance."""

from typing import Any

import pytest

from drengine.lab.hsm import rotation
from drengine.lab.sql import activity, key_checks, state
from drengine.lab.sql import protector as protectors

pytestmark = pytest.mark.expensive

HSM = "contoso--hsm.managedhsm.azure.net"
DAY = 86_400


def test_an_outage_turns_databases_inaccessible_after_a_day_only(sql_lab: Any) -> None:
    sql_lab.wire.down.add(HSM)
    sql_lab.advance(DAY)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Online"}
    sql_lab.advance(1200)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Inaccessible"}


def test_an_outage_is_bridged_by_a_linked_key_of_the_same_material(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    sql_lab.link("sqlmi-c", sql_lab.key_uri("contoso--dr", "sqlmi-tde-hr"))
    sql_lab.set(outage_buffer=600)
    sql_lab.wire.down.add(HSM)
    sql_lab.advance(3000)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Online"}


def test_a_refusal_is_not_bridged_by_another_linked_key(sql_lab: Any) -> None:
    sql_lab.copy_hsm("contoso--dr")
    sql_lab.link("sqlmi-c", sql_lab.key_uri("contoso--dr", "sqlmi-tde-hr"))
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Inaccessible"}


def test_healing_takes_no_longer_than_it_may(sql_lab: Any) -> None:
    sql_lab.set(heal_within=100)
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    sql_lab.revive_hsm()
    sql_lab.advance(101)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Online"}


def test_an_expired_key_makes_databases_inaccessible(sql_lab: Any) -> None:
    with sql_lab.lab.store.transaction() as tx:
        doc = tx.get("hsm.key", "contoso--hsm/sqlmi-tde-hr")
        doc["versions"][-1]["attributes"]["exp"] = tx.now_ms // 1000 + 60
        tx.put("hsm.key", "contoso--hsm/sqlmi-tde-hr", doc)
    sql_lab.advance(1300)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Inaccessible"}
    assert set(sql_lab.statuses("sqlmi-a").values()) == {"Online"}


def test_a_role_that_is_taken_away_shows_as_missing_permissions(sql_lab: Any) -> None:
    principal = sql_lab.arm("GET", sql_lab.instance("sqlmi-c")).body["identity"]["principalId"]
    with sql_lab.lab.store.transaction() as tx:
        for key, doc in list(tx.find("hsm.role", "contoso--hsm/")):
            if doc["principal"] == principal:
                tx.delete("hsm.role", key)
    sql_lab.advance(700)
    row = sql_lab.arm("GET", f"{sql_lab.instance('sqlmi-c')}/databases/hr").body
    found = row["properties"]["extendedAccessibilityInfo"]
    assert found["inaccessibilityReasonErrorCode"] == "AzureKeyVaultMissingPermissions"
    assert set(sql_lab.statuses("sqlmi-a").values()) == {"Online"}


def test_the_activity_log_tells_when_the_window_of_healing_has_closed(sql_lab: Any) -> None:
    subscription = sql_lab.instance("x").split("/")[2]
    path = (
        f"/subscriptions/{subscription}/providers/Microsoft.Insights/eventtypes/management/values"
    )

    def told() -> set[str]:
        return {one["status"]["value"] for one in sql_lab.arm("GET", path).body["value"]}

    sql_lab.kill_hsm()
    sql_lab.advance(1700)
    assert told() == {"Started"}
    sql_lab.advance(800)
    assert told() == {"Started", "Succeeded"}


def test_the_activity_log_tells_when_databases_went_and_came(
    sql_lab: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    sql_lab.set(lost_secondary="heals")
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    sql_lab.revive_hsm()
    sql_lab.advance(700)
    subscription = sql_lab.instance("x").split("/")[2]
    path = (
        f"/subscriptions/{subscription}/providers/Microsoft.Insights/eventtypes/management/values"
    )
    events = sql_lab.arm("GET", path).body["value"]
    told = {(e["properties"]["eventName"], e["status"]["value"]) for e in events}
    assert told == {
        ("MakeManagedDbInaccessible", "Started"),
        ("MakeManagedDatabaseAccessible", "Started"),
        ("MakeManagedDatabaseAccessible", "Succeeded"),
    }
    assert len(events) == 6 * 3
    since = events[-1]["eventTimestamp"]
    narrowed = sql_lab.arm(
        "GET", f"{path}?$filter=eventTimestamp%20ge%20'{since}'&api-version=2015-04-01"
    )
    assert len(narrowed[1]["value"]) == 18
    later = f"{path}?$filter=eventTimestamp%20ge%20'2999-01-01T00:00:00Z'&api-version=2015-04-01"
    assert sql_lab.arm("GET", later).body["value"] == []
    monkeypatch.setattr(activity, "PAGE", 7)
    first = sql_lab.arm("GET", path).body
    second = sql_lab.arm("GET", first["nextLink"].partition(".com")[2]).body
    third = sql_lab.arm("GET", second["nextLink"].partition(".com")[2]).body
    assert [*first["value"], *second["value"], *third["value"]] == events
    assert "nextLink" not in third


def test_an_old_link_of_the_chain_of_checks_does_nothing(sql_lab: Any) -> None:
    key = sql_lab.instance("sqlmi-c").lower()
    with sql_lab.lab.store.transaction() as tx:
        before = len([job for job in tx.jobs() if job.name == "sql.check"])
    key_checks.check_job(sql_lab.lab, {"instance": key, "due_ms": 1})
    with sql_lab.lab.store.transaction() as tx:
        assert len([job for job in tx.jobs() if job.name == "sql.check"]) == before


def test_the_operation_history_lists_what_was_done(sql_lab: Any) -> None:
    sql_lab.finished("PATCH", sql_lab.instance("sqlmi-c"), {"tags": {"drill": "true"}})
    value = sql_lab.arm("GET", f"{sql_lab.instance('sqlmi-c')}/operations").body["value"]
    assert [row["properties"]["state"] for row in value] == ["Succeeded"]
    assert value[0]["properties"]["percentComplete"] == 100
    assert sql_lab.arm("GET", sql_lab.instance("sqlmi-c")).body["tags"] == {"drill": "true"}
    one = sql_lab.arm("GET", f"{sql_lab.instance('sqlmi-c')}/operations/{value[0]['name']}").body
    assert one == value[0]


def test_lists_are_limited_to_the_group_that_was_asked(sql_lab: Any) -> None:
    subscription = sql_lab.instance("x").split("/")[2]
    found = sql_lab.arm(
        "GET", f"/subscriptions/{subscription}/providers/Microsoft.Sql/managedInstances"
    ).body
    assert [row["name"] for row in found["value"]] == ["sqlmi-a", "sqlmi-b", "sqlmi-c"]
    other = f"/subscriptions/{subscription}/resourceGroups/other/providers/Microsoft.Sql/managedInstances"
    assert sql_lab.arm("GET", other).body == {"value": []}
    assert sql_lab.arm("GET", sql_lab.instance("nobody")).status == 404


def rotate(sql_lab: Any, name: str = "sqlmi-tde-hr") -> str:
    """Have the policy of a key make a new version by itself; return its identifier."""
    trigger = {"trigger": {"timeAfterCreate": "P30D"}, "action": {"type": "Rotate"}}
    before = sql_lab.key_uri("contoso--hsm", name)
    with sql_lab.lab.store.transaction() as tx:
        document = tx.get("hsm.key", f"contoso--hsm/{name}")
        document["rotation_policy"] = {
            "lifetimeActions": [trigger],
            "attributes": {"expiryTime": "P90D"},
        }
        rotation.schedule_rotation(tx, tx.get("hsm", "contoso--hsm"), document)
    with sql_lab.lab.store.transaction() as tx:
        (job,) = (one for one in tx.jobs() if one.name == rotation.JOB)
    sql_lab.set(check_cycle=DAY, auto_rotation_check=DAY / 2)
    sql_lab.advance((job.due_ms - sql_lab.lab.clock.now_ms()) // 1000 - 1)
    assert sql_lab.key_uri("contoso--hsm", name) == before
    sql_lab.advance(2)
    after = str(sql_lab.key_uri("contoso--hsm", name))
    assert after != before
    with sql_lab.lab.store.transaction() as tx:
        newest = tx.get("hsm.key", f"contoso--hsm/{name}")["versions"][-1]["attributes"]
    assert newest["exp"] - newest["created"] == 90 * DAY
    return after


def follows(sql_lab: Any, instance: str) -> None:
    path = f"{sql_lab.instance(instance)}/encryptionProtector/current"
    found = sql_lab.arm("GET", path).body["properties"]
    wanted = {
        "serverKeyName": found["serverKeyName"],
        "serverKeyType": "AzureKeyVault",
        "autoRotationEnabled": True,
    }
    assert sql_lab.finished("PUT", path, {"properties": wanted})["status"] == "Succeeded"


def protector(sql_lab: Any, instance: str) -> str:
    path = f"{sql_lab.instance(instance)}/encryptionProtector/current"
    return str(sql_lab.arm("GET", path).body["properties"]["uri"])


def test_a_key_rotates_by_its_policy_and_a_protector_follows_it_where_it_may(sql_lab: Any) -> None:
    old = protector(sql_lab, "sqlmi-c")
    new = rotate(sql_lab)
    sql_lab.advance(2 * DAY)
    assert protector(sql_lab, "sqlmi-c") == old
    follows(sql_lab, "sqlmi-c")
    sql_lab.advance(2 * DAY)
    assert protector(sql_lab, "sqlmi-c") == new
    assert sql_lab.canary("sqlmi-c", "hr").status == 200
    names = [
        one["name"]
        for one in sql_lab.arm("GET", f"{sql_lab.instance('sqlmi-c')}/keys").body["value"]
    ]
    assert len(names) == 3  # the service-managed one, the old one and the new one


def test_the_primary_of_a_group_follows_after_its_secondary_only(sql_lab: Any) -> None:
    old = protector(sql_lab, "sqlmi-a")
    follows(sql_lab, "sqlmi-a")
    new = rotate(sql_lab, "sqlmi-tde")
    sql_lab.advance(2 * DAY)
    assert protector(sql_lab, "sqlmi-a") == old
    follows(sql_lab, "sqlmi-b")
    sql_lab.advance(2 * DAY)
    assert (protector(sql_lab, "sqlmi-b"), protector(sql_lab, "sqlmi-a")) == (new, new)
    assert sql_lab.canary("sqlmi-a", "orders").status == 200


@pytest.mark.slow
def test_a_protector_that_a_client_changes_meanwhile_is_left_to_the_client(
    sql_lab: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = protector(sql_lab, "sqlmi-c")
    follows(sql_lab, "sqlmi-c")
    real, said = protectors._rewrap, []

    def rewrap(lab: Any, switch: Any) -> Any:
        monkeypatch.undo()
        path = f"{sql_lab.instance('sqlmi-c')}/encryptionProtector/current"
        name = sql_lab.arm("GET", path).body["properties"]["serverKeyName"]
        wanted = {"serverKeyName": name, "serverKeyType": "AzureKeyVault"}
        said.append(sql_lab.arm("PUT", path, {"properties": wanted}).status)
        return real(lab, switch)

    monkeypatch.setattr(protectors, "_rewrap", rewrap)
    rotate(sql_lab)
    sql_lab.advance(2 * DAY)
    assert said == [202]
    with sql_lab.lab.store.transaction() as tx:
        assert "sql.protector.rotated sqlmi-c" not in tx.count_effects()
    assert protector(sql_lab, "sqlmi-c") == old
    assert sql_lab.canary("sqlmi-c", "hr").status == 200


def test_a_late_heal_may_cost_the_history_of_backups(sql_lab: Any) -> None:
    sql_lab.set(late_heal_drops="group-tags-and-history")
    path = f"{sql_lab.instance('sqlmi-c')}/databases/hr"
    before = sql_lab.arm("GET", path).body["properties"]["earliestRestorePoint"]
    sql_lab.kill_hsm()
    sql_lab.advance(700 + 1900)
    sql_lab.revive_hsm()
    tail = "reevaluateInaccessibleDatabaseState"
    assert (
        sql_lab.finished("POST", f"{sql_lab.instance('sqlmi-c')}/{tail}")["status"] == "Succeeded"
    )
    after = sql_lab.arm("GET", path).body["properties"]["earliestRestorePoint"]
    assert after > before


def test_a_late_heal_resets_the_retention_and_the_tags_of_a_database(sql_lab: Any) -> None:
    path = f"{sql_lab.instance('sqlmi-c')}/databases/hr"
    short, long = (f"{path}/backup{one}TermRetentionPolicies/default" for one in ("Short", "Long"))

    def settings() -> tuple[int, str, dict[str, str]]:
        days, weeks, database = (sql_lab.arm("GET", one).body for one in (short, long, path))
        kept = days["properties"]["retentionDays"], weeks["properties"]["weeklyRetention"]
        return *kept, database["tags"]

    sql_lab.finished("PUT", short, {"properties": {"retentionDays": 35}})
    sql_lab.finished("PUT", long, {"properties": {"weeklyRetention": "P4W"}})
    sql_lab.arm("PATCH", path, {"tags": {"owner": "hr"}})
    assert sql_lab.arm("PUT", long, {"properties": {"yearlyRetention": "P1Y"}}).status == 400
    assert settings() == (35, "P4W", {"owner": "hr"})
    sql_lab.kill_hsm()
    sql_lab.advance(700 + 1900)
    sql_lab.revive_hsm()
    sql_lab.finished("POST", f"{sql_lab.instance('sqlmi-c')}/reevaluateInaccessibleDatabaseState")
    assert settings() == (7, "PT0S", {})


@pytest.mark.parametrize(("left_ms", "status"), [(1, "Online"), (0, "Inaccessible")])
def test_a_check_heals_nothing_at_the_instant_at_which_the_window_ends(
    sql_lab: Any, left_ms: int, status: str
) -> None:
    sql_lab.kill_hsm()
    sql_lab.advance(700)
    sql_lab.revive_hsm()
    key = sql_lab.instance("sqlmi-b").lower()
    with sql_lab.lab.store.transaction() as tx:
        _, database = next(iter(state.databases(tx, key)))
        check = {"instance": key, "due_ms": state.instance(tx, key)["next_check_ms"]}
    # The jobs that end the window are due at the same instant, and may run after the check.
    sql_lab._move_to(database["inaccessible"]["since_ms"] + 1_800_000 - left_ms)
    key_checks.check_job(sql_lab.lab, check)
    assert sql_lab.statuses("sqlmi-b") == {"orders": status, "payments": status}
