"""A point-in-time restore needs the key that protected the database at that time."""

import pytest

from drengine.common.times import utc_text


def restore_request(sql_lab, instance="sqlmi-c", database="hr", ms_ago=0):
    databases = f"{sql_lab.instance(instance)}/databases"
    properties = {
        "createMode": "PointInTimeRestore",
        "sourceDatabaseId": sql_lab.arm("GET", f"{databases}/{database}").body["id"],
        "restorePointInTime": utc_text(sql_lab.lab.clock.now_ms() - ms_ago),
    }
    return "PUT", f"{databases}/copy", {"location": "westeurope", "properties": properties}


@pytest.mark.parametrize(
    ("match", "has_same_keys", "is_restored"),
    [("thumbprint", True, True), ("thumbprint", False, False), ("uri", True, False)],
)
def test_a_backup_from_before_a_new_hsm_name_needs_a_matching_key(
    sql_lab, match, has_same_keys, is_restored
):
    sql_lab.set(backup_key_match=match)
    earlier = restore_request(sql_lab)
    sql_lab.copy_hsm("new--hsm")
    new_uri = sql_lab.key_uri("new--hsm", "sqlmi-tde-hr" if has_same_keys else "sqlmi-tde")
    sql_lab.link("sqlmi-c", new_uri)
    sql_lab.protect("sqlmi-c", new_uri)
    sql_lab.kill_hsm()
    ended = sql_lab.finished(*earlier)
    if not is_restored:
        assert ended["error"]["code"] == "MissingThumbprint"
        sql_lab.finished(*restore_request(sql_lab))  # a backup under the new key
    copy, original = (sql_lab.canary("sqlmi-c", name).body for name in ("copy", "hr"))
    assert copy["rows"] == original["rows"]


@pytest.mark.parametrize("ms_ago", [-60_000, 10**12])
def test_a_time_outside_the_history_is_refused(sql_lab, ms_ago):
    response = sql_lab.arm(*restore_request(sql_lab, ms_ago=ms_ago))
    assert response.body["error"]["code"] == "PitrPointInTimeInvalid"


def test_only_a_primary_restores_and_its_secondary_gets_the_copy(sql_lab):
    assert sql_lab.arm(*restore_request(sql_lab, "sqlmi-b", "orders")).status == 400
    sql_lab.finished(*restore_request(sql_lab, "sqlmi-a", "orders"))
    assert sql_lab.statuses("sqlmi-b")["copy"] == "Online"


def create_instance(sql_lab, name, *, subnet_of="sqlmi-b", **properties):
    neighbor = sql_lab.arm("GET", sql_lab.instance(subnet_of)).body
    location = sql_lab.arm("GET", sql_lab.instance("sqlmi-b")).body["location"]
    properties = {
        "subnetId": neighbor["properties"]["subnetId"],
        "administratorLogin": "admin",
        "administratorLoginPassword": "secret",
        **properties,
    }
    return "PUT", sql_lab.instance(name), {"location": location, "properties": properties}


def geo_restore(sql_lab, source, database):
    backup = f"{sql_lab.arm('GET', sql_lab.instance(source)).body['id']}/recoverableDatabases"
    properties = {"createMode": "Recovery", "recoverableDatabaseId": f"{backup}/{database}"}
    body = {"location": "northeurope", "properties": properties}
    return "PUT", f"{sql_lab.instance('new')}/databases/{database}", body


def test_a_new_instance_needs_an_administrator_and_a_subnet_in_its_region(sql_lab):
    for wrong in ({"administratorLoginPassword": ""}, {"subnetId": "x"}, {"subnet_of": "sqlmi-c"}):
        assert sql_lab.arm(*create_instance(sql_lab, "new", **wrong)).status == 400
    assert sql_lab.arm("GET", sql_lab.instance("new")).status == 404


def test_a_geo_restore_needs_a_geo_backup_and_its_key(sql_lab):
    def list_backups(name):
        listed = sql_lab.arm("GET", f"{sql_lab.instance(name)}/recoverableDatabases").body
        return [backup["name"] for backup in listed["value"]]

    sql_lab.finished(*create_instance(sql_lab, "new", requestedBackupStorageRedundancy="Local"))
    assert (list_backups("sqlmi-a"), list_backups("sqlmi-b")) == (["orders", "payments"], [])
    assert sql_lab.arm(*geo_restore(sql_lab, "sqlmi-b", "orders")).status == 404
    local = sql_lab.arm(*geo_restore(sql_lab, "new", "orders")).body
    assert local["error"]["code"] == "MiGeoRestoreWithWrongBackupStorageRedundancy"
    without_key = sql_lab.finished(*geo_restore(sql_lab, "sqlmi-a", "orders"))
    assert without_key["error"]["code"] == "MissingThumbprint"
