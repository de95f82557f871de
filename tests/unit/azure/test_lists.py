"""Reading lists: what is no list does not say that there is nothing, and every list has an end."""

import asyncio
from typing import Any

import pytest

from drengine.actions.lookup.cached_reads import CachedReads
from drengine.azure import storage, transport
from drengine.common.errors import AzureError, GuardError
from drengine.estate.azure_resources import RoleAssignment, StorageTarget
from drengine.estate.consumers.database_listing import describe_unchecked, require_complete

pytestmark = pytest.mark.expensive

HSM = "https://lab--hsm.managedhsm.azure.net"
ARM = "https://management.azure.com"
SQL = (
    "/subscriptions/22222222-2222-4222-8222-222222222222/resourceGroups/rg"
    "/providers/Microsoft.Sql/managedInstances/sqlmi-a"
)
TARGET = StorageTarget("https://lab-acct.blob.core.windows.net/backups")

LISTS = {
    "instances": lambda c: c.sql.instances(),
    "keys of an instance": lambda c: c.sql.keys(SQL),
    "databases": lambda c: c.sql.databases(SQL),
    "operations": lambda c: c.sql.busy(SQL),
    "key names": lambda c: c.hsm(HSM).key_names(),
    "keys": lambda c: c.hsm(HSM).keys(),
    "roles": lambda c: c.hsm(HSM).role_assignments(),
    "hsms": lambda c: c.hsms.all(),
    "hsms of a group": lambda c: c.hsms.has_group("rg"),
    "permissions": lambda c: c.subscription.permissions("/subscriptions/s/resourceGroups/rg"),
    "regions": lambda c: c.subscription.geographies(),
    "deleted hsms": lambda c: c.hsms.deleted(),
}
each_list = pytest.mark.parametrize("read", LISTS.values(), ids=LISTS.keys())
NO_LISTS = {
    "empty": b"",
    "no value": {},
    "null": {"value": None},
    "text": {"value": "none"},
    "no objects": {"value": ["a"]},
    "error": {"error": {"code": "InternalServerError", "message": "later"}},
    "both": {"value": [], "error": {"code": "InternalServerError", "message": "later"}},
}


@each_list
@pytest.mark.parametrize("body", NO_LISTS.values(), ids=NO_LISTS.keys())
async def test_an_answer_without_a_list_is_not_an_empty_list(read, body, azure, cloud, new_reply):
    azure.answer(new_reply(200, body=body))

    with pytest.raises(AzureError) as caught:
        await read(cloud)

    assert caught.value.transient


@each_list
async def test_an_empty_list_is_one(read, azure, cloud, new_reply):
    azure.answer(new_reply(200, body={"value": []}))

    assert not await read(cloud) or read is LISTS["hsms of a group"]


@pytest.mark.parametrize("code", ["MissingSubscriptionRegistration", "SubscriptionNotRegistered"])
async def test_a_subscription_without_the_provider_has_no_instances(code, azure, cloud, new_reply):
    azure.answer(new_reply(409, body={"error": {"code": code, "message": "m"}}))

    assert await cloud.sql.instances() == []

    azure.answer(new_reply(409, body={"error": {"code": "Conflict", "message": "m"}}))
    with pytest.raises(AzureError):
        await cloud.sql.instances()


async def test_a_refused_list_of_inaccessible_databases_leaves_a_listing_that_proves_nothing(
    azure, cloud, new_reply
):
    statuses = {"hr": "Online", "pay": "Inaccessible"}
    listed = [{"name": name, "properties": {"status": status}} for name, status in statuses.items()]
    refusal = new_reply(404, body={"error": {"code": "NotFound", "message": "m"}})
    azure.script = lambda arrival: (
        refusal if "inaccessible" in arrival.target else new_reply(200, body={"value": listed})
    )

    for read, names in ((cloud.sql.databases, ["hr", "pay"]), (cloud.sql.inaccessible, ["pay"])):
        databases = await read(SQL)
        assert [database.name for database in databases] == names
        assert "NotFound" in describe_unchecked("sqlmi-a", databases)
        with pytest.raises(AzureError, match="inaccessible databases"):
            require_complete(databases)

    azure.answer(refusal)  # as for an instance that is gone
    with pytest.raises(AzureError):
        await cloud.sql.inaccessible(SQL)


@pytest.mark.parametrize("status", [500, 503])
async def test_only_a_lasting_internal_error_falls_back_to_the_ordinary_list(
    cloud, monkeypatch, status
):
    async def list_after_retries(_what, path):
        if "inaccessible" in path:
            raise AzureError("it failed", status=status, transient=True)
        return [{"name": "pay", "properties": {"status": "Inaccessible"}}]

    monkeypatch.setattr(cloud.sql, "_list", list_after_retries)
    if status == 503:
        with pytest.raises(AzureError):
            await cloud.sql.inaccessible(SQL)
    else:
        databases = await cloud.sql.inaccessible(SQL)
        assert [database.name for database in databases] == ["pay"]
        assert describe_unchecked("sqlmi-a", databases)


async def test_an_answer_without_a_list_is_asked_again(azure, cloud, new_reply):
    azure.answer(new_reply(200, body={}), new_reply(200, body={"value": [{"id": SQL}]}))

    assert [one.id for one in await cloud.sql.instances()] == [SQL]


async def test_the_second_page_must_be_one_too(azure, cloud, new_reply):
    first = {"value": [{"id": SQL}], "nextLink": f"{ARM}/subscriptions?page=2"}
    azure.script = lambda a: new_reply(200, body={} if "page=2" in a.target else first)

    with pytest.raises(AzureError, match="without a list"):
        await cloud.sql.instances()


@pytest.mark.parametrize("read", [LISTS["instances"], LISTS["hsms"]], ids=["ours", "the SDK's"])
async def test_pages_that_lead_in_a_circle_are_left(read, azure, cloud, new_reply):
    pages = {"a": "b", "b": "a"}

    def script(arrival):
        page = "a" if "page=a" in arrival.target else "b"
        return new_reply(
            200, body={"value": [], "nextLink": f"{ARM}/subscriptions/x?page={pages[page]}"}
        )

    azure.script = script
    async with asyncio.timeout(20):
        with pytest.raises(AzureError, match="lead back"):
            await read(cloud)


@pytest.mark.parametrize("read", [LISTS["instances"], LISTS["hsms"]], ids=["ours", "the SDK's"])
async def test_a_list_has_an_end(read, azure, cloud, new_reply, monkeypatch):
    monkeypatch.setattr(transport, "MAX_PAGES", 3)

    def script(_):
        link = f"{ARM}/subscriptions/x?page={len(azure.arrivals)}"
        return new_reply(200, body={"value": [], "nextLink": link})

    azure.script = script
    with pytest.raises(AzureError, match="more than 3 pages"):
        await read(cloud)


XML = {"content-type": "application/xml"}


def listing(marker):
    return f"<EnumerationResults><Blobs/><NextMarker>{marker}</NextMarker></EnumerationResults>"


async def test_markers_that_lead_in_a_circle_are_left(azure, cloud, new_reply):
    azure.script = lambda _: new_reply(200, XML, listing("m").encode())

    async with asyncio.timeout(20):
        with pytest.raises(AzureError, match="lead back"):
            await cloud.storage.list_blobs(TARGET, "mhsm-")


async def test_a_folder_has_an_end(azure, cloud, new_reply, monkeypatch):
    monkeypatch.setattr(storage, "MAX_PAGES", 3)
    azure.script = lambda _: new_reply(200, XML, listing(len(azure.arrivals)).encode())

    with pytest.raises(AzureError, match="more than 3 pages"):
        await cloud.storage.list_blobs(TARGET, "mhsm-")


@pytest.mark.parametrize("coding", ["utf-8", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
async def test_a_document_type_is_found_in_every_coding(coding, azure, cloud, new_reply):
    bomb = (
        '<!DOCTYPE x [<!ENTITY a "hidden">]><EnumerationResults><Blobs><Blob><Name>&a;</Name>'
        "<Properties><BlobType>BlockBlob</BlobType></Properties></Blob></Blobs></EnumerationResults>"
    )
    azure.script = lambda _: new_reply(200, XML, bomb.encode(coding))

    with pytest.raises(AzureError, match="not understood"):
        await cloud.storage.list_blobs(TARGET, "mhsm-")


@pytest.mark.parametrize(
    "host",
    [
        "other--hsm.managedhsm.azure.net",
        "lab-acct.blob.core.windows.net",
        "sqlmi.database.windows.net",
        "login.microsoftonline.com",
    ],
)
@pytest.mark.parametrize("read", [LISTS["instances"], LISTS["hsms"], LISTS["key names"]])
async def test_a_next_link_to_another_host_of_the_cloud_is_not_followed(
    read, host, azure, cloud, new_reply
):
    own = "lab--hsm.managedhsm.azure.net" if read is LISTS["key names"] else "management.azure.com"
    link = f"https://{host}/more?api-version=1"
    azure.script = lambda _: new_reply(200, body={"value": [], "nextLink": link})

    with pytest.raises(GuardError, match=host):
        await read(cloud)

    assert {arrival.host for arrival in azure.authorised()} == {own}


async def test_a_read_in_many_parts_that_failed_leaves_none_behind(azure, cloud, new_reply):
    names = [{"kid": f"{HSM}/keys/k{i}", "attributes": {"enabled": True}} for i in range(100)]

    def script(arrival):
        if arrival.target.startswith("/keys?"):
            return new_reply(200, body={"value": names})
        return new_reply(503, body={"error": {"code": "ServiceUnavailable", "message": "m"}})

    azure.script = script
    with pytest.raises(AzureError, match="ServiceUnavailable"):
        await cloud.hsm(HSM).keys()
    sent = len(azure.arrivals)
    await asyncio.sleep(0.5)

    assert len(azure.arrivals) - sent <= 8, "those that the server had read, and none after them"
    assert [task for task in asyncio.all_tasks() if task is not asyncio.current_task()] == []


async def test_the_key_rows_of_an_instance_are_read_once_for_all_who_ask(azure, cloud, new_reply):
    """The resource manager names the protector's key, and its thumbprint in the key row only."""
    sql = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/mi"
    kid = "https://lab--hsm.managedhsm.azure.net/keys/tde/1"
    protector = {"serverKeyName": "lab--hsm_tde_1", "serverKeyType": "AzureKeyVault", "uri": kid}
    row = {"name": "lab--hsm_tde_1", "properties": {"uri": kid, "thumbprint": "AB"}}
    azure.answer(
        new_reply(200, body={"properties": protector}), new_reply(200, body={"value": [row]})
    )
    moment = CachedReads(CachedReads(cloud))  # a look within a look
    found = await moment.sql.protector(sql)
    assert (found.uri, found.thumbprint) == (kid, "")
    assert found.with_row(await moment.sql.keys(sql)).thumbprint == "AB"
    assert [key.thumbprint for key in await moment.sql.keys(sql)] == ["AB"]
    assert len(azure.authorised()) == 2


async def test_roles_are_read_from_all_pages_and_each_is_returned_once(azure, cloud, new_reply):
    def page(*names: str, **more: str) -> Any:
        role = "Microsoft.KeyVault/providers/Microsoft.Authorization/roleDefinitions/R1"
        own = {"principalId": "p", "roleDefinitionId": role, "scope": "/keys"}
        return new_reply(
            200, body={"value": [{"name": n, "properties": own} for n in names], **more}
        )

    azure.answer(page("a", nextLink=f"{HSM}/more?$skiptoken=2"), page("b"), page("a", "b"))

    found = await cloud.hsm(HSM).role_assignments("key")

    assert [(one.name, one.role) for one in found] == [("a", "r1"), ("b", "r1")]
    assert [str(one.scope) for one in found] == ["/keys", "/keys"]


async def test_an_hsm_asks_only_once_for_a_token_whatever_is_read(azure, cloud, new_reply):
    azure.answer(*[new_reply(200, body={"value": []})] * 3)
    hsm = cloud.hsm(HSM)

    assert [*await hsm.key_names(), *await hsm.versions("k"), *await hsm.role_assignments()] == []

    assert [arrival.is_authorised for arrival in azure.arrivals] == [False, True, True, True]


async def test_an_identity_is_read_once_for_its_existence_and_its_roles(azure, cloud, new_reply):
    azure.answer(new_reply(200, body={"properties": {"principalId": "p"}}))
    moment = CachedReads(cloud)

    assert [await moment.subscription.principal_of("/id") for _ in range(2)] == ["p", "p"]

    assert len(azure.authorised()) == 1


async def test_whether_an_hsm_answers_is_asked_with_one_request_however_many_keys_it_has(
    azure, cloud, new_reply
):
    azure.answer(new_reply(200, body={"value": [{"kid": f"{HSM}/keys/a"}], "nextLink": f"{HSM}/b"}))

    await cloud.hsm(HSM).ask()

    (asked,) = azure.authorised()
    assert "maxresults=1&" in f"{asked.target}&"


async def test_roles_and_settings_are_read_at_their_paths_after_one_challenge(
    azure, cloud, new_reply
):
    setting = {"name": "AllowSomething", "type": "boolean", "value": "True"}
    azure.answer(
        *[new_reply(200, body={"value": []})] * 2, new_reply(200, body={"settings": [setting]})
    )
    hsm = cloud.hsm(HSM)

    assert await hsm.role_assignments("k") == []
    assert await hsm.settings() == {"AllowSomething": "true"}

    roles = "/providers/Microsoft.Authorization/roleAssignments"
    paths = {one.target.partition("?")[0] for one in azure.authorised()}
    assert paths == {roles, f"/keys/k{roles}", "/settings"}
    assert [one.is_authorised for one in azure.arrivals[-2:]] == [True, True]


async def test_a_role_assignment_without_a_principal_is_an_error(azure, cloud, new_reply):
    own = {"roleDefinitionId": "R1", "scope": "/keys"}
    azure.script = lambda _: new_reply(200, body={"value": [{"name": "a", "properties": own}]})

    with pytest.raises(AzureError, match="is not understood"):
        await cloud.hsm(HSM).role_assignments()


def listed_role(name: str, scope: str, principal: object = "p") -> dict[str, Any]:
    properties = {"roleDefinitionId": "roles/R1", "scope": scope, "principalId": principal}
    return {"name": name, "properties": properties}


async def test_role_assignments_are_read_from_every_page(azure, cloud, new_reply):
    second_page = f"{HSM}/providers/Microsoft.Authorization/roleAssignments?$skiptoken=a%2Bb"
    azure.answer(
        new_reply(200, body={"value": [listed_role("a", "/")], "nextLink": second_page}),
        new_reply(200, body={"value": [listed_role("b", "/keys")], "nextLink": None}),
    )

    assignments = await cloud.hsm(HSM).role_assignments()

    assert assignments == [
        RoleAssignment(name="a", scope="/", role="r1", principal="p"),
        RoleAssignment(name="b", scope="/keys", role="r1", principal="p"),
    ]
    assert "skiptoken=a%2Bb" in azure.authorised()[-1].target


async def test_a_key_that_is_gone_has_no_role_assignments(azure, cloud, new_reply):
    whole_hsm = new_reply(200, body={"value": [listed_role("a", "/")]})
    gone = new_reply(404, body={"error": {"code": "KeyNotFound", "message": "m"}})
    azure.script = lambda arrival: gone if arrival.target.startswith("/keys/") else whole_hsm

    assignments = await cloud.hsm(HSM).role_assignments("k")

    assert [assignment.name for assignment in assignments] == ["a"]


@pytest.mark.parametrize(
    "listed", [{"name": "a"}, {"name": "a", "properties": "none"}, listed_role("a", "/", ["p"])]
)
async def test_a_malformed_role_assignment_is_a_transient_error(listed, azure, cloud, new_reply):
    azure.script = lambda _: new_reply(200, body={"value": [listed]})

    with pytest.raises(AzureError) as caught:
        await cloud.hsm(HSM).role_assignments()

    assert caught.value.transient
