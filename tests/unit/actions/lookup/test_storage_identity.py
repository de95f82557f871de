"""What can be told of a storage identity before anything is created with it."""

import pytest

from drengine.actions.lookup.storage import identity_facts

HERE = "00000000-0000-4000-8000-00000000000a"
GROUP = "resourceGroups/rg/providers"
IDENTITY = "Microsoft.ManagedIdentity/userAssignedIdentities/i"


@pytest.mark.parametrize("subscription", [HERE, HERE.upper(), "other"])
def test_an_identity_of_any_subscription_will_do_however_it_is_written(subscription):
    identity = f"/subscriptions/{subscription}/{GROUP}/{IDENTITY}"
    assert identity_facts(identity) == {"by": "identity", "identity": identity, "problems": []}


@pytest.mark.parametrize(
    "wrong",
    [
        "",
        f"/subscriptions/{HERE}/{GROUP}/Microsoft.Storage/storageAccounts/s",
        f"/subscriptions/{HERE}/{GROUP}/{IDENTITY}/federatedIdentityCredentials/f",
        f"{IDENTITY}",
    ],
)
def test_what_is_no_user_assigned_identity_is_a_problem(wrong):
    assert identity_facts(wrong)["problems"]
