"""A managed instance in the lab can be stopped and started, and refuses what Azure refuses."""

from typing import Any

import pytest

LONG_TERM = "databases/hr/backupLongTermRetentionPolicies/default"


def ask(sql_lab: Any, method: str, path: str, name: str = "sqlmi-c") -> tuple[int, str]:
    status, body, *_ = sql_lab.arm(method, f"{sql_lab.instance(name)}/{path}")
    return status, (body.get("error") or {}).get("code", "")


def stop(sql_lab: Any) -> None:
    assert ask(sql_lab, "POST", "stop") == (202, "")
    sql_lab.advance(300)


@pytest.mark.parametrize(
    "path", ["keys", "encryptionProtector/current", "inaccessibleManagedDatabases", LONG_TERM]
)
def test_a_stopped_or_starting_instance_refuses_to_show_its_settings(
    sql_lab: Any, path: str
) -> None:
    stop(sql_lab)
    assert ask(sql_lab, "GET", path) == (400, "ManagedInstanceStoppingOrStopped")
    assert ask(sql_lab, "POST", "start") == (202, "")
    assert ask(sql_lab, "GET", path) == (400, "ManagedInstanceStarting")
    sql_lab.advance(1200)
    assert ask(sql_lab, "GET", path) == (200, "")


def test_a_stopped_instance_shows_its_key_and_stopped_databases(sql_lab: Any) -> None:
    stop(sql_lab)
    properties = sql_lab.arm("GET", sql_lab.instance("sqlmi-c")).body["properties"]
    assert properties["state"] == "Stopped"
    assert properties["keyId"] == sql_lab.key_uri("contoso--hsm", "sqlmi-tde-hr")
    assert sql_lab.statuses("sqlmi-c") == {"archive": "Stopped", "hr": "Stopped"}


def test_an_instance_that_is_started_without_its_key_is_inaccessible_at_once(sql_lab: Any) -> None:
    stop(sql_lab)
    sql_lab.kill_hsm()
    ask(sql_lab, "POST", "start")
    sql_lab.advance(1200)
    assert set(sql_lab.statuses("sqlmi-c").values()) == {"Inaccessible"}


def test_only_a_running_standalone_instance_stops_and_only_a_stopped_one_starts(
    sql_lab: Any,
) -> None:
    in_group = "ManagementServiceStopManagedInstancePartOfFailoverGroup"
    not_stopped = "ManagementServiceStartManagedInstanceTriggeredWhileStartInProgress"
    already = "ManagementServiceStopManagedInstanceAlreadyInProgress"
    assert ask(sql_lab, "POST", "stop", "sqlmi-a") == (400, in_group)
    assert ask(sql_lab, "POST", "start") == (400, not_stopped)
    stop(sql_lab)
    assert ask(sql_lab, "POST", "stop") == (409, already)
