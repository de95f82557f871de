"""Unknown never replaces known: the merge of a new inventory with the previous one."""

from typing import Any

import pytest

from drengine.estate.complete_inventory import describe_kept, is_kept, keep_known

MONDAY, TUESDAY, WEDNESDAY = (f"2026-11-{day}T04:17:00Z" for day in (16, 17, 18))
CONTAINER = "https://account.blob.core.windows.net/backups"
SALES = {"name": "Sales", "retention": {"days": 35}, "canary": "row"}
INSTANCE = {"id": "/s/MI", "keys": ["tde"], "databases": [SALES]}
ENDPOINT = {"id": "/s/pe", "subnet": "a", "records": {"/hub/Zone": 30}, "in_dns": True}
KEY_ROLE = {"name": "2", "scope": "/keys/tde"}
COMPLETE: dict[str, Any] = {
    "taken_at": MONDAY,
    "hsm": {"name": "hsm"},
    "keys": [{"name": "tde"}],
    "instances": [INSTANCE],
    "retention_known": True,
    "consumers": [{"id": "/s/disks"}],
    "failover_groups": [{"id": "/s/fog"}],
    "standbys": [{"id": "/s/standby"}],
    "endpoints": [ENDPOINT],
    "locks": [{"name": "keep"}],
    "diagnostic_settings": [{"name": "audit"}],
    "azure_roles": [{"properties": {}}],
    "hsm_settings": {"AllowKeyManagementOperationsThroughARM": "true"},
    "roles": [{"name": "1", "scope": "/"}, KEY_ROLE],
    "key_roles_known": True,
    "canaries": [{"name": "tde", "version": "v1"}],
    "backups": [{"folder": "f", "container": CONTAINER}],
    "backup_container": {"url": CONTAINER, "listed": True},
    "backup_account": {"id": "/s/account"},
}


def taken(at: str, **members: Any) -> dict[str, Any]:
    return {**COMPLETE, "taken_at": at, **members}


def with_sales(**changes: Any) -> list[Any]:
    return [{**INSTANCE, "databases": [{**SALES, **changes}]}]


@pytest.mark.parametrize(
    ("member", "value", "unread", "path"),
    [
        ("instances", [], "/s/mi", "/s/mi"),
        ("instances", [{**INSTANCE, "databases": []}], "/s/mi#databases", "/s/mi#databases"),
        ("instances", with_sales(retention=None), "", "/s/mi#databases#sales#retention"),
        ("consumers", [], "/s/disks", "/s/disks"),
        ("failover_groups", [], "/s/fog", "/s/fog"),
        ("standbys", [], "/s/standby", "/s/standby"),
        ("endpoints", [{"id": "/s/pe", "unread": "403"}], "/s/pe", "/s/pe"),
        ("endpoints", [{**ENDPOINT, "records": {}, "in_dns": False}], "/hub/zone", "/s/pe#records"),
        ("canaries", [], "canaries#tde#v1", "canaries#tde#v1"),
        *(
            (member, None, "", member)
            for member in ("locks", "diagnostic_settings", "azure_roles", "hsm_settings")
        ),
        ("backup_account", None, "", "backup_account"),
    ],
)
def test_an_unread_value_is_kept_with_the_date_of_its_last_read(member, value, unread, path):
    tuesday = keep_known(taken(TUESDAY, **{member: value}), COMPLETE, {unread})
    wednesday = keep_known(taken(WEDNESDAY, **{member: value}), tuesday, {unread})
    assert wednesday == taken(WEDNESDAY, kept={path: MONDAY})
    assert keep_known(taken(WEDNESDAY), tuesday, ()) == taken(WEDNESDAY)


@pytest.mark.parametrize(("unread", "in_dns"), [({"/hub/zone"}, True), (set(), False)])
def test_the_record_of_a_dns_zone_group_is_kept_while_its_zone_is_unread(unread, in_dns):
    by_group = {**ENDPOINT, "records": {}, "zones": ["/hub/Zone"]}
    monday = taken(MONDAY, endpoints=[by_group])
    tuesday = taken(TUESDAY, endpoints=[{**by_group, "in_dns": False}])
    assert keep_known(tuesday, monday, unread)["endpoints"] == [{**by_group, "in_dns": in_dns}]


def test_what_was_read_and_is_absent_is_gone():
    empty = dict.fromkeys(("instances", "consumers", "standbys", "locks", "canaries"), ())
    merged = keep_known(taken(TUESDAY, **empty), COMPLETE, ())
    assert [len(merged[member]) for member in empty] == [0] * 5
    assert "kept" not in merged


def test_a_part_that_is_older_than_its_instance_keeps_its_own_date():
    tuesday = keep_known(taken(TUESDAY, instances=with_sales(retention=None)), COMPLETE, ())
    wednesday = keep_known(taken(WEDNESDAY, instances=[]), tuesday, {"/s/mi"})
    assert describe_kept(wednesday) == [
        "the inventory keeps values that were last read on 2026-11-16: mi (retention)",
        "the inventory keeps values that were last read on 2026-11-17: mi",
    ]
    assert (is_kept(tuesday, "/s/MI"), is_kept(tuesday, "/s/m")) == (True, False)


def test_roles_of_single_keys_are_kept_only_for_keys_that_still_exist():
    unread = {"roles": COMPLETE["roles"][:1], "key_roles_known": False}
    assert KEY_ROLE in keep_known(taken(TUESDAY, **unread), COMPLETE, ())["roles"]
    assert KEY_ROLE not in keep_known(taken(TUESDAY, keys=[], **unread), COMPLETE, ())["roles"]


@pytest.mark.parametrize(("url", "count"), [(CONTAINER, 1), (f"{CONTAINER}-new", 0)])
def test_unlisted_backups_are_kept_only_for_the_same_container(url, count):
    unlisted = taken(TUESDAY, backups=[], backup_container={"url": url, "listed": False})
    assert len(keep_known(unlisted, COMPLETE, ())["backups"]) == count


def test_a_successor_keeps_the_consumers_of_its_predecessor_but_not_its_locks():
    successor = taken(TUESDAY, hsm={"name": "new"}, consumers=[], locks=None)
    merged = keep_known(successor, COMPLETE, {"/s/disks"})
    assert (merged["consumers"], merged["locks"]) == (COMPLETE["consumers"], None)


def test_an_inventory_of_an_early_release_can_be_the_previous_one():
    early = {"taken_at": MONDAY, "hsm": {"name": "hsm"}, "keys": [], "roles": [], "instances": []}
    assert keep_known(taken(TUESDAY, locks=None), early, ()) == taken(TUESDAY, locks=None)


@pytest.mark.parametrize(("key_id", "thumbprint"), [("tde/1", "AA"), ("tde/2", "")])
def test_a_stopped_instance_keeps_what_was_last_read_beside_its_present_key(key_id, thumbprint):
    protector = {"uri": "tde/1", "thumbprint": "AA", "auto_rotation": True}
    shown = {"uri": key_id, "thumbprint": "", "auto_rotation": False}
    stopped = {"id": "/s/MI", "state": "Stopped", "keys": [], "protector": shown, "databases": []}
    inventory = taken(MONDAY, instances=[{**INSTANCE, "state": "Ready", "protector": protector}])
    for day in (TUESDAY, WEDNESDAY):
        unread = {"/s/mi#keys", "/s/mi#databases"}
        inventory = keep_known(taken(day, instances=[stopped]), inventory, unread)
    expected = {"uri": key_id, "thumbprint": thumbprint, "auto_rotation": True}
    assert inventory["instances"] == [{**INSTANCE, "state": "Stopped", "protector": expected}]
    assert inventory["retention_known"] is True
    assert inventory["kept"] == {
        f"/s/mi#{part}": MONDAY for part in ("databases", "keys", "protector")
    }


def test_a_key_id_in_a_vault_does_not_replace_a_protector_that_was_read_in_an_hsm():
    protector = {"uri": "https://prod.managedhsm.azure.net/keys/tde/1", "auto_rotation": True}
    shown = {"uri": "https://old.vault.azure.net/keys/tde/1", "auto_rotation": False}
    stopped = {"id": "/s/MI", "state": "Stopped", "keys": [], "protector": shown, "databases": []}
    before = taken(MONDAY, instances=[{**INSTANCE, "protector": protector}])
    inventory = keep_known(taken(TUESDAY, instances=[stopped]), before, {"/s/mi#keys"})
    assert inventory["instances"][0]["protector"] == protector
