"""What a diagnosis concludes from the keys that Resource Manager shows."""

import asyncio
from types import SimpleNamespace

import pytest
from support.access_readings import NOW, with_resource
from support.vault_readings import VAULT_KID, healthy_vault, with_unread_key

from drengine.actions.access.manager_keys import with_manager_keys
from drengine.common.errors import AzureError
from drengine.estate.access.chain import Link
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reading import Barrier
from drengine.estate.consumers.kinds import SQL_SERVER

REFUSED = with_unread_key(healthy_vault(), Barrier.ROLE)
NOT_FOUND = AzureError("not found", status=404)


def version(kid=VAULT_KID, operations=("wrapKey", "unwrapKey"), **attributes):
    attributes = {"enabled": True, "created": 1, **attributes}
    return {
        "properties": {"attributes": attributes, "keyUriWithVersion": kid, "keyOps": operations}
    }


def read(versions, keys=(), reading=REFUSED):
    async def children(path):
        listed = versions if path.endswith("/versions") else keys
        if isinstance(listed, AzureError):
            raise listed
        return listed

    async def get(_):
        return versions[0]

    cloud = SimpleNamespace(resources=SimpleNamespace(children=children, get=get))
    return asyncio.run(with_manager_keys(cloud, reading))


def key_link(reading):
    link = diagnose(reading).chains[0].links[Link.KEY]
    return [cause.kind for cause in link.causes] or link.state


@pytest.mark.parametrize(
    ("listed", "expected"),
    [
        (version(), "ok"),
        (version(enabled=False), ["key-disabled"]),
        (version(exp=NOW - 1), ["key-dates"]),
        (version(operations=["sign"]), ["key-operations"]),
        (version(enabled=None), "unread"),
        (version(exp="tomorrow"), "unread"),
        (version(VAULT_KID.replace("aaaa", "bbbb")), "unread"),
        ({"properties": "?"}, "unread"),
    ],
)
def test_a_version_is_judged_and_a_surprise_is_unread(listed, expected):
    assert key_link(read([listed])) == expected


@pytest.mark.parametrize(
    ("keys", "expected"),
    [([], ["key-deleted"]), ([{"name": "TDE"}], "unread"), (NOT_FOUND, "unread")],
)
def test_a_key_is_gone_only_if_a_successful_list_lacks_it(keys, expected):
    assert key_link(read(NOT_FOUND, keys)) == expected


def test_a_missing_key_of_sql_database_may_be_an_aes_key():
    assert key_link(read(NOT_FOUND, [], with_resource(REFUSED, type=SQL_SERVER))) == "unread"


def test_the_read_does_not_show_that_the_vault_responds():
    reading = read([version()], reading=with_unread_key(healthy_vault(), Barrier.NETWORK))
    links = diagnose(reading).chains[0].links
    assert (links[Link.KEY].state, links[Link.KEY_STORE].state) == ("ok", "unread")
    assert reading.is_shut_out
