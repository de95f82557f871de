"""The name of the action that a request to Resource Manager stands for."""

import pytest

from drengine.lab.arm import rights
from drengine.lab.built_in_roles import actions_of
from drengine.lab.http_messages import LabFault, Request
from drengine.lab.settings import from_document


@pytest.mark.parametrize(
    ("method", "tail", "action"),
    [
        ("GET", "", "Microsoft.Resources/subscriptions/read"),
        ("PUT", "/resourceGroups/rg", "Microsoft.Resources/subscriptions/resourceGroups/write"),
        (
            "PATCH",
            "/resourceGroups/rg/providers/Microsoft.KeyVault/managedHSMs/x",
            "Microsoft.KeyVault/managedHSMs/write",
        ),
        (
            "POST",
            "/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/i/validateKey",
            "Microsoft.Sql/managedInstances/validateKey/action",
        ),
        ("DELETE", "/providers/A.B/c/d/e/f", "A.B/c/e/delete"),
    ],
)
def test_the_name_of_an_action_follows_from_the_request(
    method: str, tail: str, action: str
) -> None:
    assert rights.action_of(method, f"/subscriptions/s{tail}") == action


@pytest.mark.parametrize(
    ("roles", "method", "tail", "may"),
    [
        ("", "PUT", "Microsoft.Network/privateEndpoints/e", True),
        ("guide", "PUT", "Microsoft.Network/privateEndpoints/e", False),
        ("guide", "POST", "Microsoft.KeyVault/checkMhsmNameAvailability", False),
        ("guide", "POST", "Microsoft.KeyVault/locations/l/deletedManagedHSMs/h/purge", True),
        ("Reader", "POST", "Microsoft.PolicyInsights/checkPolicyRestrictions", True),
        ("Reader", "PUT", "Microsoft.KeyVault/managedHSMs/h", False),
        ("Reader", "GET", "Microsoft.Sql/locations/l/serverKeyAzureAsyncOperation/o", True),
        (
            "Managed HSM contributor",
            "GET",
            "Microsoft.Sql/locations/l/serverKeyAzureAsyncOperation/o",
            False,
        ),
        ("Reader, Managed HSM contributor", "PUT", "Microsoft.KeyVault/managedHSMs/h", True),
        ("Managed HSM contributor", "GET", "Microsoft.Sql/managedInstances/i", False),
        (
            "Managed Identity Operator",
            "GET",
            "Microsoft.ManagedIdentity/userAssignedIdentities/i",
            True,
        ),
    ],
)
def test_an_operator_with_built_in_roles_may_do_only_what_they_allow(
    roles: str, method: str, tail: str, may: bool
) -> None:
    request = Request(method, "arm", f"/subscriptions/s/providers/{tail}", {}, "", {}, b"", None)
    everywhere = [("/", actions) for actions in actions_of(roles)]
    try:
        rights.require(rights.CallerPermissions(everywhere, [], is_operator=True), request)
        status = 200
    except LabFault as fault:
        status = fault.status
    assert status == (200 if may else 403)


def test_a_provider_at_the_root_names_the_action_too() -> None:
    found = rights.action_of("POST", "/providers/Microsoft.ResourceGraph/resources")
    assert found == "Microsoft.ResourceGraph/resources/action"


def test_a_role_that_the_lab_does_not_know_is_refused_as_a_setting() -> None:
    with pytest.raises(ValueError, match=r"expected 'guide' or some of Reader, .* found 'Raeder'"):
        from_document({"operator_roles": "Reader,Raeder"})
