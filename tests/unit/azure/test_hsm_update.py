"""An HSM is updated with PATCH; PUT is the exception, and writes back exactly what was read."""

from typing import Any

import pytest

from drengine.common.errors import AzureError, UnknownOutcome

pytestmark = pytest.mark.expensive

IDENTITY = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.ManagedIdentity/x/backup"
RULES = {
    "bypass": "None",
    "defaultAction": "Deny",
    "ipRules": [{"value": "192.0.2.1/32"}],
    "serviceTags": [{"tag": "Sql"}],
}
WRITABLE = {
    "tenantId": "t",
    "initialAdminObjectIds": ["ada"],
    "softDeleteRetentionInDays": 7,
    "enablePurgeProtection": True,
    "networkAcls": RULES,
    "publicNetworkAccess": "Disabled",
    "regions": [],
    "addedInALaterVersion": 1,
}
TAGS = {"tags": {"owner": "ada", "new": "yes"}}
UNCHANGED = {
    "location": "uksouth",
    "sku": {"family": "B", "name": "Standard_B1"},
    "properties": {name: value for name, value in WRITABLE.items() if name != "regions"},
}
ADD_IDENTITY = {"identity": {"type": "UserAssigned", "userAssignedIdentities": {"/new": {}}}}
JOB = {"location": "https://management.azure.com/job"}


def hsm(tags: Any = None, **properties: Any) -> dict[str, Any]:
    read_only = {"hsmUri": "u", "provisioningState": "Succeeded", "securityDomainProperties": {}}
    return {
        "id": "/hsm",
        "name": "x",
        "systemData": {"createdBy": "ada"},
        "location": "uksouth",
        "sku": {"family": "B", "name": "Standard_B1"},
        "tags": tags or {"owner": "ada"},
        "identity": {
            "type": "UserAssigned",
            "userAssignedIdentities": {IDENTITY: {"principalId": "p"}},
        },
        "properties": {**WRITABLE, **read_only, **properties},
    }


@pytest.fixture
def fault(new_reply):
    return lambda status, code="InternalError": new_reply(status, body={"error": {"code": code}})


def methods(azure: Any) -> list[str]:
    return [one.method for one in azure.changing()]


async def test_tags_are_patched_alone_so_that_no_other_policy_applies(azure, cloud, new_reply):
    azure.answer(new_reply(body=hsm()), new_reply(202, JOB))
    assert (await cloud.hsms.start_update("rg", "x", TAGS)).job == "job"
    assert [(one.method, one.json()) for one in azure.changing()] == [("PATCH", TAGS)]


async def test_rejected_tags_are_patched_with_the_other_members(azure, cloud, new_reply, fault):
    azure.answer(new_reply(body=hsm()), fault(400, "BadRequest"), new_reply(202, JOB))
    assert (await cloud.hsms.start_update("rg", "x", TAGS)).job == "job"
    assert [request.json() for request in azure.changing()] == [TAGS, UNCHANGED | TAGS]


@pytest.mark.parametrize("own", [{}, {"networkAcls": {"defaultAction": "Allow"}}])
async def test_a_change_of_properties_keeps_the_firewall_unless_it_sets_it(
    azure, cloud, new_reply, own
):
    azure.answer(new_reply(body=hsm()), new_reply(202, JOB))
    await cloud.hsms.start_update("rg", "x", {"properties": {"regions": [], **own}})
    assert azure.changing()[0].json() == {**UNCHANGED, "properties": WRITABLE | own}


async def test_after_a_500_the_hsm_is_put_as_it_was_just_read(azure, cloud, new_reply, fault):
    earlier = new_reply(body=hsm(statusMessage="read-only members don't count"))
    azure.answer(earlier, fault(500), new_reply(body=hsm()), new_reply(202, JOB))
    assert (await cloud.hsms.start_update("rg", "x", TAGS)).job == "job"
    assert methods(azure) == ["PATCH", "PUT"]
    assert azure.changing()[1].json() == {
        "location": "uksouth",
        "sku": {"family": "B", "name": "Standard_B1"},
        "identity": {"type": "UserAssigned", "userAssignedIdentities": {IDENTITY: {}}},
        "properties": WRITABLE,
        **TAGS,
    }


@pytest.mark.parametrize(
    ("status", "now"),
    [
        (404, {"error": {"code": "ResourceNotFound"}}),
        (403, {"error": {"code": "AuthorizationFailed"}}),
        (200, hsm(provisioningState="Updating")),
        (200, hsm(regions=[{"name": "ukwest", "isPrimary": False}])),
        (200, hsm(tags={"owner": "ada", "drengine-holder": "2.other"})),
        (200, hsm(networkAcls={"defaultAction": "Allow"})),
        (200, hsm() | {"identity": {"type": "None"}}),
        (200, hsm() | {"systemData": {"createdAt": "2026-12-01T00:00:00Z"}}),
    ],
    ids=["missing", "unreadable", "updating", "two regions", "tags", "rules", "identity", "new"],
)
@pytest.mark.parametrize("patch", [TAGS, ADD_IDENTITY])
async def test_no_put_is_sent_to_an_hsm_that_it_could_harm(
    azure, cloud, new_reply, fault, status, now, patch
):
    azure.answer(new_reply(body=hsm()), fault(500), new_reply(status, body=now))
    with pytest.raises(UnknownOutcome):
        await cloud.hsms.start_update("rg", "x", patch)
    assert methods(azure) == ["PATCH"]


@pytest.mark.parametrize(
    ("patch", "status"),
    [(TAGS, 0), (TAGS, 503), (TAGS, 504), ({"properties": {"enablePurgeProtection": True}}, 500)],
)
async def test_any_other_lost_update_is_sent_once(azure, cloud, new_reply, fault, patch, status):
    lost = fault(status) if status else new_reply(close=True)
    azure.answer(new_reply(body=hsm()), lost, new_reply(body=hsm()))
    with pytest.raises(UnknownOutcome):
        await cloud.hsms.start_update("rg", "x", patch)
    assert methods(azure) == ["PATCH"]


async def test_nothing_is_sent_to_an_hsm_that_does_not_exist(azure, cloud, fault):
    azure.answer(fault(404, "ResourceNotFound"))
    with pytest.raises(AzureError) as caught:
        await cloud.hsms.start_update("rg", "x", TAGS)
    assert (caught.value.status, methods(azure)) == (404, [])


async def test_an_hsm_that_is_busy_is_tried_again_later(azure, cloud, new_reply, fault):
    azure.answer(new_reply(body=hsm()), fault(409, "Conflict"))
    with pytest.raises(AzureError) as caught:
        await cloud.hsms.start_update("rg", "x", TAGS)
    assert caught.value.transient


@pytest.mark.parametrize("kind", ["UserAssigned", "SystemAssigned,UserAssigned"])
async def test_after_a_500_an_identity_is_put_and_nothing_is_lost(
    azure, cloud, new_reply, fault, kind
):
    current = hsm()
    current["identity"]["type"] = kind
    azure.answer(new_reply(body=current), fault(500), new_reply(body=current), new_reply(202, JOB))
    await cloud.hsms.start_update("rg", "x", ADD_IDENTITY)
    assert methods(azure) == ["PATCH", "PUT"]
    assert azure.changing()[1].json() == {
        **UNCHANGED,
        "tags": current["tags"],
        "identity": {"type": kind, "userAssignedIdentities": {IDENTITY: {}, "/new": {}}},
        "properties": WRITABLE,
    }
