"""A database that is inaccessible because of its replication says nothing about the key."""

import asyncio

import pytest
from support.chained_instances import PROTECTOR, ChainedInstances

from drengine.actions.access.read_access import describe_instance, read_consumer
from drengine.common.addresses import NamedKeyStore
from drengine.estate.azure_resources import Database


@pytest.mark.parametrize(
    ("kind", "key", "lacks_key"),
    [
        ("DatabaseReplication", "", False),
        ("DatabaseReplication", PROTECTOR, True),
        ("TransparentDataEncryption", "", True),
        ("SomethingNew", "", True),
    ],
)
def test_only_a_replication_fault_that_names_no_key_is_no_lost_key(kind, key, lacks_key):
    estate = ChainedInstances()
    database = Database("replica", "Inaccessible", "2", reason_kind=kind, reason_key=key)
    estate.inaccessible = {"/s/mi0": [database]}
    known = describe_instance(estate.instances["/s/mi0"], PROTECTOR)
    hsm = NamedKeyStore(estate.hsm.name, "managedhsm.azure.net")
    access = asyncio.run(read_consumer(estate.cloud, hsm, known))
    assert (bool(access.inaccessible), bool(access.unrelated)) == (lacks_key, not lacks_key)
