"""What SQL refuses by its documents: old key versions, and secondaries that were cut off."""

from __future__ import annotations

from typing import Any

import pytest


def code_of(ended: dict[str, Any]) -> str:
    return str((ended.get("error") or {}).get("code", ""))


def test_an_old_version_cannot_become_the_protector(world: Any) -> None:
    old, newest = (world.key_uri("contoso--hsm", version=one) for one in (0, 1))
    for instance in ("sqlmi-b", "sqlmi-a"):
        world.link(instance, old)
        world.link(instance, newest)
    assert world.protect("sqlmi-b", newest)["status"] == "Succeeded"
    refused = world.protect("sqlmi-b", old)
    assert code_of(refused) == "OldGenerationOfAKVKeyBeingUsedError"
    world.set(old_protector_version="accept")
    assert world.protect("sqlmi-b", old)["status"] == "Succeeded"


@pytest.mark.parametrize(("newest", "code"), [("counts", "OldGen"), ("ignored", "")])
def test_whether_a_disabled_newest_version_counts_is_a_setting(
    world: Any, newest: str, code: str
) -> None:
    world.set(disabled_newest_version=newest)
    old, latest = (world.key_uri("contoso--hsm", version=one) for one in (0, 1))
    world.link("sqlmi-b", old)
    world.link("sqlmi-b", latest)
    assert world.protect("sqlmi-b", latest)["status"] == "Succeeded"
    world.link("sqlmi-c", old)
    with world.lab.store.transaction() as tx:
        key = tx.get("hsm.key", "contoso--hsm/sqlmi-tde")
        key["versions"][1]["attributes"]["enabled"] = False
        tx.put("hsm.key", "contoso--hsm/sqlmi-tde", key)
    assert code_of(world.protect("sqlmi-c", old)).startswith(code)
    assert bool(code) == bool(code_of(world.protect("sqlmi-c", old)))


def lose(world: Any) -> None:
    """Take the HSM away until all databases are lost, and bring it back too late."""
    world.kill_hsm()
    world.advance(4000)
    world.revive_hsm()


@pytest.mark.slow
def test_a_lost_secondary_is_dropped_and_seeded_again(world: Any) -> None:
    world.set(lost_secondary="stays-lost", late_heal_drops="nothing")
    lose(world)
    path = f"{world.instance('sqlmi-a')}/reevaluateInaccessibleDatabaseState"
    assert world.finished("POST", path)["status"] == "Succeeded"
    path = f"{world.instance('sqlmi-b')}/reevaluateInaccessibleDatabaseState"
    refused = world.finished("POST", path)
    assert code_of(refused) == "ManagedInstanceNoConditionToMakeDatabaseAccessible"
    world.advance(90_000)
    assert set(world.statuses("sqlmi-b").values()) == {"Inaccessible"}
    group = world.arm("GET", world.group("westeurope"))[1]["properties"]
    assert world.finished("DELETE", world.group("westeurope"))["status"] == "Succeeded"
    for name in world.statuses("sqlmi-b"):
        ended = world.finished("DELETE", f"{world.instance('sqlmi-b')}/databases/{name}")
        assert ended["status"] == "Succeeded"
    wanted = {"properties": {"managedInstancePairs": group["managedInstancePairs"]}}
    assert world.finished("PUT", world.group("westeurope"), wanted)["status"] == "Succeeded"
    assert set(world.statuses("sqlmi-b").values()) == {"Online"}
    assert world.canary("sqlmi-b", "orders")[0] == 200


def test_a_group_is_not_made_from_databases_that_are_lost(world: Any) -> None:
    world.set(late_heal_drops="nothing")
    group = world.arm("GET", world.group("westeurope"))[1]["properties"]
    assert world.finished("DELETE", world.group("westeurope"))["status"] == "Succeeded"
    for name in world.statuses("sqlmi-b"):
        world.finished("DELETE", f"{world.instance('sqlmi-b')}/databases/{name}")
    lose(world)
    wanted = {"properties": {"managedInstancePairs": group["managedInstancePairs"]}}
    refused = world.finished("PUT", world.group("westeurope"), wanted)
    assert code_of(refused) == "ManagedInstanceContainsInaccessibleDatabases"


def test_a_replicated_database_is_deleted_on_the_primary(world: Any) -> None:
    status, refused, _ = world.arm("DELETE", f"{world.instance('sqlmi-b')}/databases/orders")
    assert (status, refused["error"]["code"]) == (409, "ManagedDatabaseInFailoverGroup")
    world.finished("DELETE", f"{world.instance('sqlmi-a')}/databases/orders")
    assert "orders" not in {**world.statuses("sqlmi-a"), **world.statuses("sqlmi-b")}
    assert world.arm("DELETE", f"{world.instance('sqlmi-a')}/databases/orders")[0] == 204
