"""Each cause that keeps databases from their key is named, with the smallest thing that removes it."""

from __future__ import annotations

from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.rules.key_access import DELETED, GONE, MISSING, Fix, causes_of, key_access

HSM = {
    "name": "hsm",
    "host": "hsm.managedhsm.azure.net",
    "state": "Active",
    "purged_at": "",
    "lets_in": True,
}
INSTANCE = {
    "id": "/mi",
    "name": "mi",
    "resource_group": "rg",
    "principal": "p",
    "reasons": {"AzureKeyVaultMissingPermissions": 2},
    "lacks": [],
}
KEY = {
    "kid": "https://hsm.managedhsm.azure.net/keys/tde/1",
    "name": "tde/1",
    "problem": "",
    "purged_at": "",
    "reader": "me",
    "newer": "",
}


def seen(**changes: Any) -> dict[str, Any]:
    """Return facts of one instance and its key, with what a test changes of each."""
    return {
        "hsm": HSM | changes.get("hsm", {}),
        "instances": [INSTANCE | changes.get("instance", {})],
        "keys": [KEY | changes.get("key", {})],
        "unread": changes.get("unread", ""),
    }


@pytest.mark.parametrize(
    ("changes", "who", "what"),
    [
        ({"key": {"problem": "is disabled"}}, Fix.RUN, "enables"),
        ({"key": {"problem": "has expired"}}, Fix.RUN, "extends the expiration date"),
        ({"key": {"problem": "is not valid yet"}}, Fix.RUN, "from now on"),
        ({"key": {"problem": DELETED}}, Fix.RUN, "recovers the key"),
        ({"key": {"problem": GONE}}, Fix.PEOPLE, "az keyvault restore start --hsm-name hsm"),
        ({"instance": {"lacks": ["/keys/tde"]}}, Fix.RUN, "at /keys/tde"),
        ({"instance": {"principal": ""}}, Fix.PEOPLE, "az sql mi update -g rg -n mi"),
        ({"hsm": {"lets_in": False}}, Fix.PEOPLE, "--bypass AzureServices"),
        ({"instance": {"reasons": {"AkvKeyDNS": 1}}}, Fix.PEOPLE, "private DNS zone"),
        ({"unread": "403"}, Fix.PEOPLE, "Managed HSM Crypto User"),
        ({"hsm": {"state": DELETED}}, Fix.RUNBOOK, "drengine plan mhsm-recover-deleted"),
        ({"hsm": {"state": GONE}}, Fix.RUNBOOK, "drengine recover --hsm hsm"),
    ],
)
def test_a_cause_has_its_remedy_and_who_applies_it(changes, who, what):
    (cause,) = causes_of(seen(**changes))
    assert (cause.fix, what in cause.how) == (who, True)
    assert (cause.request is not None) == (who is Fix.RUN)


@pytest.mark.parametrize("problem", [GONE, MISSING])
def test_a_key_that_is_missing_may_be_the_work_of_a_wrong_restore(problem):
    (cause,) = causes_of(seen(key={"problem": problem, "reader": "me"}))
    assert "or a restore replaced all keys of hsm" in cause.text
    assert "plan mhsm-rollback-restore" in cause.text


def test_an_old_version_that_was_disabled_after_a_rotation_is_named_as_such():
    (cause,) = causes_of(seen(key={"problem": "is disabled", "newer": "2"}))
    assert "version 2 is newer" in cause.text


def test_databases_whose_cause_is_gone_only_have_to_look_again():
    (found,) = key_access({"key-access": seen()}, context(None))
    assert found.holds
    assert "only have to revalidate it" in found.message


@pytest.mark.parametrize(
    ("facts", "what"),
    [
        (seen(instance={"reasons": {}}), "no database is inaccessible"),
        (seen() | {"instances": []}, "no SQL Managed Instance was found that uses a key"),
        (seen(hsm={"state": GONE}), "it was purged"),
    ],
)
def test_a_wrong_start_is_refused(facts, what):
    (found,) = key_access({"key-access": facts}, context(None))
    assert not found.holds
    assert what in found.message
    assert found.advice
