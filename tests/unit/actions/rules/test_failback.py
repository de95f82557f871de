"""A return to the old region is refused where a key would be lost, and where it has no place."""

from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.rules.failback import failback_target, keys_complete, keys_kept
from drengine.runbook.types.findings import Severity, all_hold

BOTH = {
    "source": "present",
    "target": "original",
    "unread": "",
    "common": 3,
    "only_source": [],
    "only_target": [],
    "names": ["tde"],
    "changed": [],
    "roles_only_target": [],
}
HSM = {
    "name": "original",
    "id": "/original",
    "source": "present",
    "planned": True,
    "alive": True,
    "location": "westeurope",
    "soft_deleted": None,
    "problems": [],
    "without_identity": [],
    "is_newer": False,
}
LATE = ["late", "0123456789abcdef"]


def kept(given_up: list[str] | None = None, users: Any = (), **seen: Any) -> Any:
    ctx = context(None, inputs={"give_up_keys": given_up or []})
    return keys_kept(
        {"key-difference": {**BOTH, **seen}, "target-users": {"users": users, "gaps": []}}, ctx
    )


def test_a_key_that_protects_databases_is_not_given_up():
    found = kept(["late"], only_target=[LATE], users=["sqlmi-c"])
    assert found[0].severity is Severity.BLOCK
    assert "sqlmi-c" in found[0].message


def test_keys_that_only_the_present_hsm_has_come_back():
    (found,) = kept(only_source=[LATE])
    assert found.severity is Severity.OK
    assert "come with the restore: late/01234567" in found.message


def test_a_key_that_only_the_original_has_is_refused_with_the_commands_that_save_it():
    found = kept(only_target=[LATE])
    assert not all_hold(found)
    assert "would destroy 1 key version that only original has: late/01234567" in found[0].message
    assert "az keyvault key restore --hsm-name present -f late.backup" in found[0].advice


def test_a_version_that_only_the_original_has_can_not_be_copied():
    (lost, _) = kept(only_target=[["tde", "ff"]])
    assert "a single version can't be copied" in lost.advice
    assert "az keyvault" not in lost.advice


def test_a_key_that_was_given_up_is_named_and_holds_nothing_up():
    found = kept(["LATE"], only_target=[LATE])
    assert all_hold(found)
    assert "will be lost: late/01234567" in found[0].message


def test_an_hsm_that_shares_no_key_is_not_the_original_whatever_is_given_up():
    found = kept(["late"], common=0, only_target=[LATE])
    assert not all_hold(found)
    assert "shares none with present" in found[0].message


def test_what_is_dated_otherwise_is_told():
    found = kept(changed=[LATE])
    assert (found[0].severity, all_hold(found)) == (Severity.WARN, True)


def test_who_loses_a_role_by_the_restore_is_told():
    found = kept(roles_only_target=[["sqlmi-c", "role", "/keys"]])
    assert (found[0].severity, all_hold(found)) == (Severity.WARN, True)
    assert "1 role assignment that only original has will be lost, of: sqlmi-c" in found[0].message


@pytest.mark.parametrize("rule", [keys_kept, keys_complete])
def test_keys_that_can_not_be_compared_are_no_equal_keys(rule):
    seen = {"source": "present", "target": "original", "unread": "403 Forbidden"}
    assert not all_hold(rule({"key-difference": seen}, context(None)))


def test_a_key_that_was_left_behind_stops_the_run():
    left = keys_complete({"key-difference": {**BOTH, "only_source": [LATE]}}, context(None))
    assert not all_hold(left)
    assert "original lacks 1 key version that present has: late/01234567" in left[0].message
    assert all_hold(keys_complete({"key-difference": BOTH}, context(None)))


@pytest.mark.parametrize(
    ("seen", "why"),
    [
        ({"name": "Present"}, "both the HSM that is used now and the one to return to"),
        ({"soft_deleted": {"scheduled_purge_date": "2027-01-01"}}, "only deleted"),
        ({"alive": False}, "existed when the plan was made, and is gone"),
        ({"problems": ["it is in northeurope"]}, "can't be returned to: it is in northeurope"),
    ],
)
def test_a_wrong_place_to_return_to_is_refused(seen, why):
    (found,) = failback_target({"original-hsm": {**HSM, **seen}}, context(None))
    assert not found.holds
    assert why in found.message


def test_an_hsm_without_the_identity_for_its_backups_is_named_with_the_remedy():
    ctx = context(None, inputs={"storage_identity": "/id"})
    seen = {**HSM, "without_identity": ["present"], "identities": {"present": ["/other"]}}
    (found,) = failback_target({"original-hsm": seen}, ctx)
    assert not found.holds
    assert "present can't be backed up: the identity /id is not attached" in found.message
    assert "az keyvault update-hsm --hsm-name present --mi-user-assigned /other /id" in found.advice


def test_swapped_hsms_are_noticed_by_their_age():
    (found,) = failback_target({"original-hsm": {**HSM, "is_newer": True}}, context(None))
    assert found.severity is Severity.WARN
    assert "original was created after present" in found.message


def test_the_original_and_a_new_hsm_are_places_to_return_to():
    gone = {**HSM, "planned": False, "alive": False}
    for seen in (HSM, gone):
        assert all_hold(failback_target({"original-hsm": seen}, context(None)))
