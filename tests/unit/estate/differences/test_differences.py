"""A recorded estate is compared with the present one, and what is unread is never a difference."""

import pytest
from support.compared_estate import GROUP, HSM, IDENTITY, NOW, NOW_MS, inventory, key

from drengine.azure.hsms import parse_hsm
from drengine.estate.azure_resources import KeyVersion, hsm_entry
from drengine.estate.differences.estate import compare_estate
from drengine.estate.differences.keys import compare_keys, public_digest
from drengine.estate.differences.records import Comparison, Kind, Topic, Unknown
from drengine.estate.differences.replaced import Replaced, judge_replacement
from drengine.estate.differences.serving import serving_regions
from drengine.estate.hsm.roles import ADMINISTRATOR

NOTHING = Comparison((), ())


def compare(recorded=None, **present):
    return compare_estate(inventory() | (recorded or {}), inventory() | present, NOW_MS)


def found(comparison):
    return [(difference.kind, difference.resource) for difference in comparison.differences]


def unknown(comparison, topic):
    """Return the resources of a topic that couldn't be compared; "" means all of them."""
    return [entry.resource for entry in comparison.unknown if entry.topic is topic]


def hsm(**members):
    return inventory()["hsm"] | members


def test_an_unchanged_estate_has_no_difference_and_nothing_unknown():
    assert compare() == NOTHING


@pytest.mark.parametrize(("recorded", "present"), [({}, inventory()), (inventory(), {})])
def test_nothing_differs_from_an_empty_inventory(recorded, present):
    comparison = compare_estate(recorded, present, NOW_MS)
    assert comparison.differences == ()
    for topic in set(Topic) - {Topic.PUBLIC_KEY, Topic.REPLICATION}:
        assert unknown(comparison, topic)


def test_key_versions_are_compared_in_both_directions():
    comparison = compare(keys=[key(version="2")])
    assert found(comparison) == [(Kind.KEY_MISSING, "tde/1"), (Kind.KEY_EXTRA, "tde/2")]
    recover = "az keyvault key recover --hsm-name prod -n tde"
    assert comparison.differences[0].remedy.commands == (recover,)


def test_a_version_that_expires_between_two_inventories_has_become_unusable():
    keys = [key(exp=NOW - 60)]
    (difference,) = compare({"keys": keys}, keys=keys).differences
    assert (difference.kind, difference.present) == (Kind.KEY_UNUSABLE, "has expired")
    assert difference.remedy.commands[0].endswith("--version 1 --expires 2027-11-21T04:17:00Z")


def test_a_disabled_version_that_a_restore_has_enabled_is_a_difference():
    (difference,) = compare({"keys": [key(enabled=False)]}).of_kind(Kind.KEY_USABLE_AGAIN)
    assert difference.remedy.commands[0].endswith("-n tde --version 1 --enabled false")


def test_a_public_key_that_is_not_shown_is_unknown():
    unknown = Unknown(Topic.PUBLIC_KEY, "tde/1")
    assert compare(keys=[key(n="", e="")]) == Comparison((), (unknown,))


def test_a_short_entry_matches_a_full_one_on_either_side():
    short = {"name": "tde", "version": "1", "kty": "RSA-HSM", "public_sha256": public_digest(key())}
    assert compare(keys=[short]) == compare({"keys": [short]}) == NOTHING


def test_a_list_of_versions_is_compared_only_in_what_it_shows():
    listed = KeyVersion("tde", "1", "", "", (), enabled=False)
    keys = compare_keys([key(tags={"a": "b"})], [listed])
    assert keys.changed == {("tde", "1"): ("enabled",)}
    assert (keys.same_material, keys.unread_material) == ({}, {("tde", "1")})


def test_a_new_administrator_is_recognized_and_letter_case_is_no_difference():
    (role,) = inventory()["roles"]
    administrator = {"scope": "/", "role": ADMINISTRATOR.upper(), "principal": "new"}
    (difference,) = compare(roles=[role | {"scope": "/keys/TDE"}, administrator]).differences
    assert (difference.kind, difference.role.is_administrator) == (Kind.ROLE_EXTRA, True)


@pytest.mark.parametrize(
    "present",
    [
        {"roles": [], "key_roles_known": False},
        {"roles": [], "keys": []},
        {"key_roles_known": False, "kept": {"key_roles": "2026-11-19T00:00:00Z"}},
    ],
)
def test_a_role_on_a_key_that_was_not_asked_for_its_roles_is_unknown(present):
    comparison = compare(**present)
    assert comparison.of_kind(Kind.ROLE_MISSING, Kind.ROLE_EXTRA) == []
    role = " ".join([*inventory()["roles"][0].values()][1:])
    assert role in unknown(comparison, Topic.ROLES)


def test_an_unseen_role_on_a_key_is_unknown_if_the_roles_of_keys_were_not_read():
    comparison = compare(key_roles_known=False)
    assert "/keys/*" in unknown(comparison, Topic.ROLES)


@pytest.mark.parametrize(("state", "serving"), [("succeeded", ["northeurope"]), ("Failed", [])])
def test_only_a_region_that_has_succeeded_serves(state, serving):
    regions = [{"name": "North Europe", "provisioningState": state}, {"isPrimary": True}]
    live = parse_hsm({"properties": {"regions": regions}})
    assert serving_regions(live) == serving_regions(hsm_entry(live)) == serving


def test_a_failed_region_and_a_suspended_group_still_differ_on_the_second_day():
    views = inventory()["failover_groups"]
    views[1]["state"] = "SUSPENDED"
    broken = {"hsm": hsm(region_states={"swedencentral": "Failed"}), "failover_groups": views}
    assert found(compare(broken, **broken)) == [
        (Kind.REGION_NOT_SERVING, "swedencentral"),
        (Kind.REPLICATION_STOPPED, GROUP),
    ]


def test_a_failover_is_no_difference():
    views = inventory()["failover_groups"]
    for view in views:
        view["primary"], view["secondary"] = view["secondary"], view["primary"]
    assert compare(failover_groups=views) == NOTHING


def test_a_successor_in_the_second_region_has_lost_neither_that_region_nor_its_lock():
    successor = hsm(id=f"{HSM}-2", location="Sweden Central", regions=[], region_states={})
    assert compare(hsm=successor) == NOTHING


def test_the_command_for_a_lost_identity_keeps_the_other_ones():
    (lost,) = compare(hsm=hsm(identities=["/other"])).of_kind(Kind.IDENTITY_MISSING)
    assert f"--mi-user-assigned /other {IDENTITY}" in lost.remedy.commands[0]


@pytest.mark.parametrize(
    ("path", "topic"),
    [
        ("hsm", Topic.REGIONS),
        ("locks", Topic.RESOURCES),
        (inventory()["consumers"][0]["id"], Topic.RESOURCES),
        (inventory()["failover_groups"][0]["id"], Topic.REPLICATION),
    ],
)
def test_a_value_that_was_kept_from_an_earlier_inventory_is_no_match(path, topic):
    comparison = compare(kept={path: "2026-11-19T00:00:00Z"})
    assert comparison.differences == ()
    assert unknown(comparison, topic)


@pytest.mark.parametrize(
    "present",
    [{"locks": None}, {"consumers": [], "gaps": ["new"]}, {"consumers": [], "subscriptions": []}],
)
def test_a_resource_that_a_failed_read_may_hide_is_unknown(present):
    comparison = compare(**present)
    assert comparison.differences == ()
    assert unknown(comparison, Topic.RESOURCES)


def test_a_kind_of_resource_that_neither_side_could_read_is_no_match():
    assert unknown(compare({"locks": None}, locks=None), Topic.RESOURCES)


YOUNGER = hsm(created_at="2026-11-20T12:00:00Z")
INACTIVE = hsm(activation_status="NotActivated")
OTHER_KEYS = [key(version="2")]


@pytest.mark.parametrize(
    ("present", "deleted", "verdict"),
    [
        ({"hsm": INACTIVE}, None, Replaced.YES),
        ({"hsm": YOUNGER, "keys": OTHER_KEYS}, [], Replaced.YES),
        ({"hsm": YOUNGER, "keys": OTHER_KEYS}, None, Replaced.POSSIBLY),
        ({"hsm": YOUNGER, "keys": []}, ["tde"], Replaced.POSSIBLY),
        ({"hsm": YOUNGER}, None, Replaced.POSSIBLY),
        ({"hsm": hsm(), "keys": []}, ["TDE"], Replaced.NO),
        ({"hsm": YOUNGER, "keys": [key()]}, [], Replaced.NO),
        ({"hsm": INACTIVE, "keys": [key()]}, None, Replaced.NO),
        ({"hsm": hsm()}, None, Replaced.UNKNOWN),
        ({"hsm": hsm(activation_status="Unknown")}, None, Replaced.UNKNOWN),
        ({"hsm": hsm(name="other"), "keys": []}, [], Replaced.UNKNOWN),
    ],
)
def test_an_hsm_counts_as_replaced_only_on_positive_evidence(present, deleted, verdict):
    assert judge_replacement(inventory(), present, deleted_keys=deleted).verdict is verdict


@pytest.mark.parametrize("recorded", [{}, inventory() | {"keys": []}])
def test_an_empty_inventory_proves_no_replacement(recorded):
    present = {"hsm": YOUNGER, "keys": OTHER_KEYS}
    assert judge_replacement(recorded, present, deleted_keys=[]).verdict is Replaced.UNKNOWN
