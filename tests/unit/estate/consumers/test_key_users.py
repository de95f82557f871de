"""The result of a search narrows to one key without losing a user, and names its gaps."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from drengine.actions.key_use.key_users import without_key_use
from drengine.common.errors import AzureError
from drengine.estate.azure_resources import (
    Consumer,
    Instance,
    InstanceKey,
    Protector,
    RoleAssignment,
)
from drengine.estate.consumers.gaps import with_remedy
from drengine.estate.consumers.key_users import (
    InstanceWithKeys,
    KeyUsers,
    gap_text,
    list_path,
    principal_gaps_of,
)
from drengine.estate.consumers.kinds import STORAGE_ACCOUNT
from drengine.estate.hsm.roles import (
    ADMINISTRATOR,
    CRYPTO_AUDITOR,
    CRYPTO_SERVICE_USER,
    CRYPTO_USER,
)

HOST = "hsm.managedhsm.azure.net"
KEYS = f"https://{HOST}/keys"
ACCOUNT = Consumer("/a", STORAGE_ACCOUNT, "files", "rg", "westeurope", "s", "", ("p",))


def role(principal: str, kind: str = CRYPTO_SERVICE_USER, scope: str = "/") -> RoleAssignment:
    return RoleAssignment(f"{principal}-{kind}", scope, kind, principal)


@pytest.mark.parametrize(
    ("has", "versions", "is_user"),
    [
        ({"key_uri": f"{KEYS}/Data/V1"}, ["v1"], True),
        ({"key_uri": f"{KEYS}/data/v2"}, ["v1"], False),
        ({"key_uri": f"{KEYS}/data/v2"}, None, True),
        ({"key_uri": f"{KEYS}/data-2/v1"}, None, False),
        ({"key_uri": f"{KEYS}/other/v1", "linked": (f"{KEYS}/data/v1",)}, ["v1"], True),
        ({"key_uri": f"{KEYS}/data"}, ["v1"], True),
        ({"key_uri": f"{KEYS}/data", "used_uri": f"{KEYS}/data/v1"}, ["v1"], True),
        ({"key_uri": f"{KEYS}/data", "used_uri": f"{KEYS}/data/v2"}, ["v1"], False),
        ({"key_uri": f"https://{HOST}/"}, ["v1"], True),
    ],
)
def test_a_consumer_uses_a_version_unless_it_is_known_not_to(has, versions, is_user):
    found = KeyUsers((replace(ACCOUNT, **has),), ())
    assert bool(found.of_key("data", versions).consumers) is is_user


@pytest.mark.parametrize(("scope", "is_user"), [("/keys", True), ("/keys/other", False)])
def test_roles_decide_for_a_consumer_that_names_only_the_hsm(scope, is_user):
    found = KeyUsers((replace(ACCOUNT, key_uri=f"https://{HOST}"),), ())
    narrowed = found.with_roles([role("P", scope=scope)], "me").of_key("data")
    assert bool(narrowed.consumers) is is_user


def test_a_key_of_the_same_name_on_another_hsm_makes_no_instance_a_user():
    uris = (f"{KEYS}/old/v1", "https://other.managedhsm.azure.net/keys/data/v1")
    rows = [InstanceKey("row", "AzureKeyVault", uri, "AA") for uri in uris]
    instance = Instance("/i", "mi-a", "rg", "westeurope", "Ready", "GP", "", ())
    seen = InstanceWithKeys(instance, rows, Protector("row", "AzureKeyVault", uris[1], "AA", False))
    found = KeyUsers((), (), instances=(seen,), host=HOST)
    assert found.of_key("data").names == []
    assert found.of_key("old").names == ["SQL managed instance mi-a"]


def test_only_an_unknown_principal_that_may_use_the_key_is_a_gap():
    roles = [
        *(role("known"), role("me", CRYPTO_USER), role("auditor", CRYPTO_AUDITOR)),
        *(role("admin", ADMINISTRATOR), role("admin", CRYPTO_USER)),
        *(role("hidden", scope="/keys/data"), role("custom", "a-custom-role", "/keys/other")),
    ]
    found = KeyUsers((), (), principals=frozenset({"known"})).with_roles(roles, "ME")
    assert [gap.split()[1] for gap in found.gaps] == ["custom", "hidden"]
    assert [gap.split()[1] for gap in found.of_key("data").gaps] == ["hidden"]


def test_a_gap_has_the_same_text_whatever_tracking_id_the_service_adds():
    first, second = (
        gap_text(AzureError("it failed", operation="listing", quotation=f"id {number}"))
        for number in (1, 2)
    )
    assert first == second == "listing: it failed"


def test_a_resource_of_an_unknown_kind_without_an_identity_is_a_gap_and_no_user():
    probe = replace(ACCOUNT, type="microsoft.insights/webtests", principals=(), key_uri=KEYS)
    found = KeyUsers((probe,), ()).of_key("data")
    assert (found.consumers, [gap.split()[0] for gap in found.gaps]) == ((), ["/a"])


@pytest.mark.parametrize(
    ("definitions", "gaps"),
    [
        ({"own": ["keys/wrap/action", "roleAssignments/read/action"]}, 0),
        ({"own": ["keys/wrap/action", "keys/Unwrap/action"]}, 1),
        ({"own": ["keys/*"]}, 1),
        ({}, 1),
        (AzureError("refused", status=403), 1),
    ],
)
def test_a_custom_role_is_a_gap_unless_its_definition_allows_no_use(
    definitions: object, gaps: int
) -> None:
    data, roles = AsyncMock(role_actions=AsyncMock(side_effect=[definitions])), [role("p", "own")]
    found = KeyUsers((), ()).with_roles(roles, "me", asyncio.run(without_key_use(data, roles)))
    assert len(found.gaps) == gaps
    assert found.with_named({"app": "p"}).applications


SUBSCRIPTION = "11111111-0000-4000-8000-111111111111"


def refusal(doing, status=403, code="AuthorizationFailed"):
    return AzureError(
        f"management.azure.com answered {status} {code}",
        operation=doing,
        scope=f"https://management.azure.com/subscriptions/{SUBSCRIPTION}/providers/a/b",
        quotation="at 12:00",
        status=status,
        service_code=code,
    )


def test_the_subject_of_a_gap_is_its_path_and_response_however_it_is_worded():
    path = list_path(SUBSCRIPTION, "Microsoft.Sql/servers")

    def subjects(error):
        return list(KeyUsers((), ()).with_errors({path: error}).gap_subjects.values())

    assert subjects(refusal("listing")) == subjects(refusal("reading"))
    assert subjects(refusal("listing", 409, "Denied")) == [f"{path} 409 Denied"]


def test_a_gap_names_the_line_or_the_command_that_settles_it():
    role = RoleAssignment(name="a", role="user", principal="eve", scope="/keys/tde")
    error = refusal(f"listing the servers of the subscription {SUBSCRIPTION}")
    users = KeyUsers((), (), roles=(role,)).with_errors({list_path(SUBSCRIPTION, "a/b"): error})
    unread, principal = users.gaps
    assert users.gap_subjects[principal] == "eve tde"
    assert "adds 'NAME: eve' under 'consumers' in drengine.yaml" in with_remedy(principal)
    assert with_remedy(unread).endswith(
        f"--assignee PRINCIPAL --scope /subscriptions/{SUBSCRIPTION}"
    )


def test_only_an_earlier_inventorys_unknown_principals_are_found_by_their_words():
    gaps = ["principal eve may use every key", "in other words, eve may use every key"]
    assert principal_gaps_of({"gaps": gaps}) == gaps[:1]
    assert principal_gaps_of({"gaps": gaps, "principal_gaps": gaps[1:]}) == gaps[1:]
