"""What an HSM has lost stays in its inventories until it is back; ordinary life adds nothing."""

import json
import random
from copy import deepcopy

import pytest

from drengine.common.addresses import NamedKeyStore
from drengine.common.times import DAY_MS, utc_text
from drengine.estate.consumers.key_problems import DISABLED, EXPIRED, NOT_VALID_YET
from drengine.estate.differences.check_snapshot import MISSING, batch_of
from drengine.estate.differences.handover import (
    describe_differences,
    find_differences,
    with_served_before,
)
from drengine.estate.differences.inventory_losses import (
    find_losses,
    list_lost_versions,
    with_losses_of,
)
from drengine.estate.differences.serving import Replication, judge_replication
from drengine.estate.hsm.lineage import succession
from drengine.estate.hsm.roles import ADMINISTRATOR, CRYPTO_SERVICE_USER, CRYPTO_USER, DAILY_JOB

START_MS = 1_798_761_600_000  # 2027-01-01
GROUP = "/subscriptions/s/resourceGroups/g/providers"
OPERATIONS = ["unwrapKey", "wrapKey"]


def key(name, version="1", **attributes):
    entry = {"name": name, "version": version, "kty": "RSA-HSM", "enabled": True, "created": 1}
    return {**entry, "key_ops": OPERATIONS, **attributes}


def role(principal, definition=CRYPTO_SERVICE_USER, scope="/keys"):
    return {"scope": scope, "role": definition, "principal": principal}


def uri(version, hsm="old"):
    return f"https://{hsm}.managedhsm.azure.net/keys/{version}"


def instance(name, *versions):
    return {
        "id": f"{GROUP}/Microsoft.Sql/managedInstances/{name}",
        "principals": [name],
        "protector": {"uri": uri(versions[-1])},
        "keys": [{"uri": uri(version)} for version in versions],
    }


class Estate:
    """An estate that tests change, and of which an inventory is taken each day."""

    def __init__(self):
        self.now_ms = START_MS
        self.previous = {}
        self.hsm = {"name": "old", "tenant": "ours", "regions": ["northeurope"]}
        self.keys = {"tde/1": key("tde"), "tde/2": key("tde", "2"), "app/1": key("app")}
        self.roles = [role("mi"), role("job", DAILY_JOB, "/"), role("shop", CRYPTO_USER)]
        self.instances = [instance("mi", "tde/1", "tde/2")]
        self.consumers = []
        self.compare = find_losses

    def take(self, applications=(("shop", "shop"),), **members):
        self.now_ms += DAY_MS
        name = self.hsm["name"]
        day = utc_text(self.now_ms)[:10].replace("-", "")
        inventory = {
            "taken_at": utc_text(self.now_ms),
            "hsm": self.hsm,
            "keys": [*self.keys.values()],
            "roles": self.roles,
            "key_roles_known": True,
            "instances": self.instances,
            "consumers": self.consumers,
            "backups": [{"folder": f"mhsm-{name}-{day}00000000", "blobs": 1}],
            **members,
        }
        named = None if applications is None else dict(applications)
        hsm = NamedKeyStore(name, "managedhsm.azure.net")
        lost = self.compare(self.previous, inventory, hsm, named)
        self.previous = json.loads(json.dumps({**inventory, "lost": lost}))
        return lost

    def move_to(self, name):
        """Let a successor serve. Its instance has the same versions linked."""
        self.hsm = {**self.hsm, "name": name, "uri": f"https://{name}.managedhsm.azure.net/"}
        self.instances = json.loads(json.dumps(self.instances).replace("//old.", f"//{name}."))

    def close_run(self, before_loss):
        """Take a run's closing inventory, which knows nothing of the last check."""
        checked, self.previous = self.previous, before_loss
        self.take(applications=None)
        self.previous = with_losses_of(self.previous, checked)

    def states(self, **members):
        return {entry["resource"]: entry["state"] for entry in self.take(**members)}


@pytest.fixture
def estate():
    estate = Estate()
    assert estate.take() == []
    return estate


HARMFUL = {
    "deleted": (lambda estate: estate.keys.pop("app/1"), {"app/1": MISSING}),
    "disabled": (lambda estate: estate.keys["app/1"].update(enabled=False), {"app/1": DISABLED}),
    "expired while linked": (lambda estate: estate.keys["tde/1"].update(exp=5), {"tde/1": EXPIRED}),
    "postponed": (lambda estate: estate.keys["app/1"].update(nbf=2**40), {"app/1": NOT_VALID_YET}),
    "operation removed": (
        lambda estate: estate.keys["app/1"].update(key_ops=["wrapKey"]),
        {"app/1": "doesn't allow unwrapKey"},
    ),
    "instance's role": (
        lambda estate: estate.roles.pop(0),
        {f"/keys {CRYPTO_SERVICE_USER} mi": ""},
    ),
    "job's role": (lambda estate: estate.roles.pop(1), {f"/ {DAILY_JOB} job": ""}),
    "application's role": (lambda estate: estate.roles.pop(2), {f"/keys {CRYPTO_USER} shop": ""}),
    "region": (lambda estate: estate.hsm.update(regions=[]), {"northeurope": ""}),
}


@pytest.mark.parametrize("name", HARMFUL)
def test_a_harmful_change_stays_the_same_loss_for_a_week_and_ends_when_it_is_undone(estate, name):
    change, expected = HARMFUL[name]
    before = deepcopy((estate.hsm, estate.keys, estate.roles))
    change(estate)
    first = estate.take()
    assert {entry["resource"]: entry["state"] for entry in first} == expected
    assert [estate.take() for _ in range(7)] == [first] * 7
    estate.hsm, estate.keys, estate.roles = before
    assert estate.take() == []


def test_a_changed_tenant_lasts_with_the_tenant_that_was_recorded(estate):
    estate.hsm["tenant"] = "theirs"
    estate.take()
    assert [(entry["recorded"], entry["state"]) for entry in estate.take()] == [("ours", "theirs")]


def test_a_disabled_version_that_is_deleted_is_a_new_loss_with_its_last_backup(estate):
    estate.keys["app/1"]["enabled"] = False
    (disabled,) = estate.take()
    del estate.keys["app/1"]
    estate.take()
    (deleted,) = estate.take()
    assert deleted["found_at"] > disabled["found_at"]
    assert (disabled["backup"], deleted["backup"]) == (
        "mhsm-old-2027010200000000",
        "mhsm-old-2027010300000000",
    )
    estate.keys["app/1"] = key("app", enabled=False)
    assert estate.states() == {"app/1": DISABLED}


def test_no_backup_is_named_for_a_version_that_is_newer_than_the_last_one(estate):
    estate.keys["late/1"] = key("late", created=(estate.now_ms + DAY_MS) // 1000 + 1)
    estate.take()
    del estate.keys["late/1"]
    assert [entry["backup"] for entry in estate.take()] == [""]


def test_the_first_inventory_reports_only_the_unusable_versions_that_are_linked():
    estate = Estate()
    estate.instances = [instance("mi", "Former/9", "tde/1", "tde/2")]
    estate.keys["tde/1"]["enabled"] = estate.keys["app/1"]["enabled"] = False
    assert estate.states() == {"former/9": MISSING, "tde/1": DISABLED}
    estate.keys |= {"Former/9": key("Former", "9"), "tde/1": key("tde")}
    assert estate.take() == []


def test_unlinking_an_expired_version_does_not_end_its_loss(estate):
    estate.keys["tde/1"]["exp"] = 5
    assert [entry["needed_by"] for entry in estate.take()] == [["the SQL managed instance mi"]]
    estate.instances = [instance("mi", "tde/2")]
    assert estate.states() == {"tde/1": EXPIRED}


def test_roles_that_could_not_be_read_neither_begin_nor_end_a_loss(estate):
    estate.roles[0] = role("mi", scope="/keys/tde")
    assert estate.take() == []  # the narrower role is enough
    narrow = estate.roles.pop(0)
    (lost,) = estate.take()
    assert estate.take(key_roles_known=False) == [lost]
    estate.roles.append(narrow)
    assert estate.take() == []
    estate.roles.pop()
    assert estate.take(key_roles_known=False) == []


def test_an_inventory_that_knows_no_applications_leaves_their_roles_to_the_next_check(estate):
    estate.roles.pop(2)
    estate.take(applications=None)
    assert [entry["needed_by"] for entry in estate.take()] == [["the application shop"]]


def test_a_successor_inherits_lost_keys_and_adds_those_that_its_backup_lacked(estate):
    del estate.keys["app/1"]
    (earlier,) = estate.take()
    estate.hsm = {"name": "new", "tenant": "ours", "regions": []}
    del estate.keys["tde/2"]
    estate.roles.pop(1)
    inherited, added = estate.take()
    assert (inherited, added["resource"], added["hsm"]) == (earlier, "tde/2", "old")


@pytest.mark.parametrize("is_checked_first", [False, True])
@pytest.mark.parametrize("name", HARMFUL)
def test_a_follow_up_run_hides_no_loss_since_the_recovery(estate, name, is_checked_first):
    before_loss = {**estate.previous, "keys": []}
    estate.move_to("new")
    estate.take()
    change, expected = HARMFUL[name]
    change(estate)
    found = estate.take() if is_checked_first else None
    estate.close_run(before_loss)
    after = estate.take()
    assert {entry["resource"]: entry["state"] for entry in after} == expected
    assert found in (None, after)


def test_a_closing_inventory_that_is_recorded_late_does_not_replace_a_newer_check(estate):
    closing = estate.previous
    estate.keys["late/1"] = key("late")
    estate.take()
    estate.previous = with_losses_of(closing, estate.previous)
    del estate.keys["late/1"]
    assert estate.states() == {"late/1": MISSING}


@pytest.mark.parametrize(("days", "is_old_loss"), [(0, True), (3, True), (31, False)])
@pytest.mark.parametrize("name", ["disabled", "deleted"])
def test_repeating_a_change_that_a_recovery_turned_back_is_the_old_loss(
    estate, name, days, is_old_loss
):
    before_loss = estate.previous
    change, _ = HARMFUL[name]
    change(estate)
    (first,) = estate.take()
    estate.move_to("new")
    estate.keys["app/1"] = key("app")
    estate.close_run(before_loss)
    for _ in range(days):
        estate.take()
        assert list_lost_versions(estate.previous) == []
    change(estate)
    estate.take()
    (second,) = list_lost_versions(estate.previous)
    assert (batch_of(second) == batch_of(first)) == is_old_loss
    assert (second["seen_at"] == first["seen_at"]) == is_old_loss


def test_disabling_a_protector_again_after_its_repair_is_a_new_loss(estate):
    estate.instances = [instance("mi", "app/1")]
    estate.take()
    before_loss = estate.previous
    estate.keys["app/1"]["enabled"] = False
    (first,) = estate.take()
    estate.keys["app/1"]["enabled"] = True
    estate.close_run(before_loss)
    estate.keys["app/1"]["enabled"] = False
    (second,) = estate.take()
    assert batch_of(second) != batch_of(first)


def test_disabling_again_what_no_check_saw_enabled_before_the_recovery_is_no_loss():
    estate = Estate()
    estate.keys["app/1"]["enabled"] = False
    estate.take()
    estate.move_to("new")
    for is_enabled in (True, True, False, False):
        estate.keys["app/1"]["enabled"] = is_enabled
        estate.take()
        assert list_lost_versions(estate.previous) == []


def test_a_lost_version_is_a_new_loss_once_a_further_consumer_links_it(estate):
    estate.keys["app/1"]["enabled"] = False
    (unneeded,) = estate.take()
    estate.instances = [instance("mi", "app/1", "tde/2")]
    (linked,) = estate.take()
    assert batch_of(linked) != batch_of(unneeded)
    assert estate.take() == [linked]


def test_a_version_that_a_recovery_could_not_link_is_lost(estate):
    estate.move_to("new")
    estate.instances[0]["keys"] += [{"uri": uri("late/1")}, {"uri": uri("tde/1")}]
    lineage = succession("new", "old", estate.now_ms).to_json()
    (lost,) = estate.take(lineage=lineage)
    assert (lost["resource"], lost["needed_by"]) == ("late/1", ["the SQL managed instance mi"])
    assert estate.take(lineage=lineage) == [lost]


def test_the_role_of_a_possible_group_is_lost_only_if_a_consumer_has_no_role_of_its_own(estate):
    estate.roles += [role("group"), role("other")]
    estate.take()
    estate.roles.remove(role("other"))
    assert estate.take() == []
    estate.roles.remove(role("mi"))
    estate.take()
    estate.roles.remove(role("group"))
    assert [entry["needed_by"] for entry in estate.take()] == [
        ["group (possibly a group with the SQL managed instance mi)"],
        ["the SQL managed instance mi"],
    ]


def test_another_second_region_ends_the_loss_of_the_first(estate):
    estate.hsm["regions"] = []
    estate.take()
    estate.hsm["regions"] = ["uksouth"]
    assert estate.take() == []


def test_a_region_that_seeds_does_not_hide_that_the_other_has_suspended_replication():
    assert judge_replication(["SEEDING", "SUSPENDED"]) is Replication.STOPPED


@pytest.mark.parametrize("seed", range(10))
def test_thirty_days_of_ordinary_life_lose_nothing(estate, seed):
    choose = random.Random(seed)
    linked = ["tde/1", "tde/2"]

    def rotate_protector(day):
        estate.keys[f"tde/v{day}"] = key("tde", f"v{day}")
        linked.append(f"tde/v{day}")
        estate.instances[0] = instance("mi", *linked)

    def add_expiring_version(day):
        estate.keys[f"app/v{day}"] = key("app", f"v{day}", exp=(estate.now_ms + 3 * DAY_MS) // 1000)

    def add_disabled_key(day):
        estate.keys[f"next{day}/1"] = key(f"next{day}", enabled=False)

    def add_consumer(day):
        account = f"{GROUP}/Microsoft.Storage/storageAccounts/files{day}"
        entry = {"id": account, "type": "microsoft.storage/storageaccounts", "key_uri": uri("app")}
        estate.consumers.append({**entry, "principals": [f"files{day}"]})
        estate.roles.append(role(f"files{day}"))

    def remove_consumer(_day):
        if estate.consumers:
            estate.roles.remove(role(estate.consumers.pop()["principals"][0]))

    def replace_administrator(day):
        estate.roles = [entry for entry in estate.roles if entry["role"] != ADMINISTRATOR]
        estate.roles.append(role(f"admin{day}", ADMINISTRATOR, "/"))

    events = (
        *(rotate_protector, add_expiring_version, add_disabled_key),
        *(add_consumer, remove_consumer, replace_administrator),
    )
    for day in range(30):
        for event in choose.sample(events, 2):
            event(day)
        assert estate.take() == [], day


@pytest.mark.parametrize("listed", ["app/1", "app"])
def test_a_vanished_version_that_a_named_sql_server_may_use_is_needed_by_it(estate, listed):
    servers = [{"instance": "SQL01", "keys": [listed], "principal": "sql"}]
    estate.keys["app/2"] = key("app", "2", created=2)
    estate.take(sql_servers=servers)
    del estate.keys["app/1"]
    (entry,) = estate.take(sql_servers=servers)
    assert (entry["resource"], entry["needed_by"]) == ("app/1", ["the SQL Server SQL01"])


def test_a_mistyped_version_of_a_named_sql_server_is_no_loss_that_outlasts_its_correction(estate):
    assert estate.take(sql_servers=[{"instance": "SQL01", "keys": ["app/9"]}]) == []


@pytest.mark.parametrize("days_before_move", [0, 1])
def test_a_lost_version_keeps_its_backups_container_when_the_backups_move(estate, days_before_move):
    first, second, third = ({"url": f"https://{name}.blob.core.windows.net/b"} for name in "xyz")
    estate.take(backup_container=first)
    del estate.keys["app/1"]
    for _ in range(days_before_move):
        assert "container" not in estate.take(backup_container=first)[0]
    for container in (second, second, third):
        (entry,) = estate.take(backup_container=container)
        assert (entry["backup"], entry["container"]) == ("mhsm-old-2027010300000000", first["url"])


def kinds(entries):
    return sorted(entry["kind"] for entry in entries if "back_at" not in entry)


def test_going_back_leaves_each_difference_until_it_is_corrected():
    old, new = Estate(), Estate()
    old.compare = find_differences
    old.roles.append(role("leaver", ADMINISTRATOR, "/"))
    old.take()
    new.move_to("new")
    new.keys |= {"orders/1": key("orders"), "app/1": key("app", enabled=False)}
    new.roles.append(role("billing", CRYPTO_USER))
    new.take(backup_container={"url": "https://other.blob.core.windows.net/b"})

    old.previous = with_served_before(old.previous, new.previous)
    first_day = old.take()
    assert kinds(first_day) == ["key", "key-usable-again", "role-extra", "role-left"]
    (orders,) = list_lost_versions(old.previous)
    assert (orders["backup"], orders["is_left_behind"]) == ("mhsm-new-2027010200000000", True)
    assert orders["container"] == "https://other.blob.core.windows.net/b"
    ids = {loss.id for loss in describe_differences(old.previous)}
    assert ids == {"role-extra-leaver", "role-left-billing", "usable-again"}
    assert old.take() == first_day

    old.keys, old.roles = new.keys, new.roles
    assert kinds(old.take()) == []


def test_an_hsm_that_was_rebuilt_under_its_name_is_compared_in_both_directions():
    estate = Estate()
    estate.compare = find_differences
    estate.hsm["created_at"] = "2026-01-01T00:00:00Z"
    estate.take()
    estate.hsm |= {"created_at": "2027-01-02T12:00:00Z", "regions": []}
    estate.roles[-1] = role("leaver", ADMINISTRATOR, "/")
    expected = ["creation-time", "region-missing", "role-extra", "role-missing"]
    assert kinds(estate.take()) == expected
    assert kinds(estate.take()) == expected
