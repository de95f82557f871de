"""Find the identities that may write the backups, wherever their role is assigned."""

import pytest

SUBSCRIPTION = "/subscriptions/22222222-2222-4222-8222-222222222222"
ACCOUNT = f"{SUBSCRIPTION}/resourceGroups/rg/providers/Microsoft.Storage/storageAccounts/acct"
CONTAINERS = f"{ACCOUNT}/blobServices/default/containers"
BLOB_DATA_CONTRIBUTOR = "/roleDefinitions/ba92f5b4-2d11-453d-a403-e96b0029c9fe"


async def test_an_inherited_role_counts_but_not_one_beside_the_container(azure, cloud, new_reply):
    covering = {
        "/providers/Microsoft.Management/managementGroups/platform",
        SUBSCRIPTION,
        f"{SUBSCRIPTION}/resourcegroups/RG",
        ACCOUNT,
        f"{CONTAINERS}/backups",
    }
    beside = {f"{SUBSCRIPTION}/resourceGroups/r", f"{CONTAINERS}/logs"}
    role = {"roleDefinitionId": BLOB_DATA_CONTRIBUTOR}
    assignments = [
        {"properties": {**role, "scope": scope, "principalId": scope}}
        for scope in covering | beside
    ]
    azure.script = lambda _: new_reply(body={"value": assignments})
    container = "https://acct.blob.core.windows.net/backups"
    assert await cloud.subscription.blob_writers(ACCOUNT, container) == covering


IN_LOGS = (
    "@Resource[Microsoft.Storage/storageAccounts/blobServices/containers:name] StringEquals 'logs'"
)
BLOBS = "Microsoft.Storage/storageAccounts/blobServices/containers/blobs"


def only_in_logs(action):
    return f"((!(ActionMatches{{'{BLOBS}/{action}'}})) OR ({IN_LOGS}))"


@pytest.mark.parametrize(
    ("conditions", "writes"),
    [
        ([], False),
        ([None], True),
        ([only_in_logs("write")], None),
        ([only_in_logs("*")], None),
        ([IN_LOGS], None),
        ([f"ActionMatches{{'{BLOBS}/tags/write'}}"], None),
        ([only_in_logs("tags/write")], True),
        ([only_in_logs("write"), None], True),
    ],
)
async def test_a_condition_leaves_open_only_what_it_may_restrict(
    azure, cloud, new_reply, conditions, writes
):
    role = {"roleDefinitionId": BLOB_DATA_CONTRIBUTOR, "scope": ACCOUNT}
    assignments = [{"properties": {**role, "condition": condition}} for condition in conditions]
    azure.script = lambda request: new_reply(
        body={"value": assignments if "roleAssignments" in request.target else []}
    )
    container = "https://acct.blob.core.windows.net/backups"
    assert await cloud.subscription.may_write_blobs("p", container) is writes


async def test_identities_are_listed_in_a_cloud_without_isolation_scopes(azure, cloud, new_reply):
    refusal = {"code": "NoRegisteredProviderFound", "message": "No provider has this API version."}
    identity = {"id": f"{SUBSCRIPTION}/id", "location": "westeurope", "properties": {}}
    replies = iter([new_reply(400, body={"error": refusal}), new_reply(body={"value": [identity]})])
    azure.script = lambda _: next(replies)
    listing = await cloud.subscription.identities()
    assert ([entry.id for entry in listing.entries], listing.gaps) == ([identity["id"]], {})
