"""`estate.inventory` declares every key that inventories have, of this release and earlier ones."""

import asyncio
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, get_args, get_type_hints, is_typeddict
from unittest.mock import AsyncMock

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_reads import context, target

from drengine.actions.inventory.take_inventory import inventory_bytes, short_entry, take_inventory
from drengine.actions.lookup.inventory import INVENTORY_SCHEMA
from drengine.common.gather import Listing
from drengine.estate import azure_resources as facts
from drengine.estate.hsm.standby import OF_TAG
from drengine.estate.inventory import Inventory

pytestmark = pytest.mark.expensive

REPLAY = Path(__file__).resolve().parents[2] / "replay"
PROVIDERS = "/subscriptions/s/resourceGroups/rg/providers"
INSTANCE = f"{PROVIDERS}/Microsoft.Sql/managedInstances/mi"
KID = "https://source.managedhsm.azure.net/keys/tde/1"
KEY = facts.KeyVersion("tde", "1", KID, "RSA-HSM", ("wrapKey", "unwrapKey"), True, n="AQ", e="AQ")
MAC = facts.KeyVersion("mac", "1", KID, "oct-HSM", ("sign",), True)


def undeclared_keys(value: Any, hint: Any, path: str) -> Iterator[str]:
    """Yield the path of each key in a JSON value that the TypedDicts in its type don't have."""
    if not is_typeddict(hint):
        for inner in get_args(hint):  # of a list or a union
            for element in value if isinstance(value, list) else [value]:
                yield from undeclared_keys(element, inner, path)
    elif value is not None:
        members = get_type_hints(hint)
        for name, member in value.items():
            if name in members:
                yield from undeclared_keys(member, members[name], f"{path}.{name}")
            else:
                yield f"{path}.{name}"


def returning(**answers: Any) -> Any:
    return SimpleNamespace(**{name: AsyncMock(return_value=answers[name]) for name in answers})


def take_with_every_part() -> dict[str, Any]:
    endpoint = f"{PROVIDERS}/Microsoft.Network/privateEndpoints/pe"
    hsm = target(name="source", activation_status="Active", private_endpoints=(endpoint,))
    role = facts.RoleAssignment("a", "/", "r", "p")
    data = returning(
        keys=[KEY, MAC], role_assignments=[role], role_actions={}, settings={}, wrap=b"w", sign=b"s"
    )
    lock = {"name": "keep", "properties": {"level": "CanNotDelete"}}
    resources = returning(get=None, named=[])
    resources.children = AsyncMock(side_effect=lambda path: [{**lock, "id": f"{path}/keep"}])
    disks = facts.Consumer(f"{PROVIDERS}/x/y/disks", "x/y", "disks", "rg", "r", "s", KID)
    cloud: Any = SimpleNamespace(
        consumers=FakeConsumers([disks]),
        hsm=lambda _: data,
        hsms=returning(all=[hsm, target(name="spare", tags={OF_TAG: "source"})], locate=None),
        resources=resources,
        rows=returning(canary="digest"),
        sql=returning(
            instances=[facts.Instance(INSTANCE, "mi", "rg", "r", "Ready", "", "", ())],
            keys=[facts.InstanceKey("k", "AzureKeyVault", KID, "T")],
            protector=facts.Protector("k", "AzureKeyVault", KID, "T", False),
            databases=[facts.Database("db", "Online")],
            retention={"days": 7},
            failover_groups=[facts.FailoverGroup("/g", "g", "rg", "r", "", "", INSTANCE, "")],
        ),
        storage=returning(
            list_folders=["mhsm-source-2026112004170000"],
            list_blobs=[facts.BlobItem("blob", 1, archived=True)],
        ),
        subscription=returning(
            storage_account=facts.StorageAccount("/account", False),
            blob_writers=frozenset({"p"}),
            identities=Listing({"s": [facts.ManagedIdentity(f"{PROVIDERS}/x/y/identity", "p")]}),
            permissions=[],
            resource_groups=Listing(),
        ),
    )
    taking = take_inventory(
        cloud,
        context(cloud).where,
        hsm_name="source",
        security_domain=None,
        taken_at="2026-11-20T04:17:00Z",
        entropy=bytes,
        container_url="https://account.blob.core.windows.net/backups",
        notes={},
    )
    return json.loads(inventory_bytes(asyncio.run(taking)))


def stored_samples() -> Iterator[tuple[str, Any]]:
    for path in sorted(REPLAY.rglob("*.tar.xz")):
        with tarfile.open(path) as archive:
            for member in archive:
                file = archive.extractfile(member) if member.isfile() else None
                data = file.read() if file else b""
                if f'"{INVENTORY_SCHEMA}"'.encode() in data:
                    yield f"{path.name}/{member.name}", json.loads(data)


def test_every_key_of_a_new_inventory_and_of_the_stored_samples_is_declared():
    taken, samples = take_with_every_part(), list(stored_samples())
    parts = ("endpoints", "standbys", "locks", "canaries", "roles", "backups", "backup_account")
    assert all(taken[part] for part in (*parts, "instances", "failover_groups", "consumers"))
    assert taken["locations"]["identities"]
    assert samples
    taken["keys"].append(short_entry(KEY))
    for name, inventory in [("new", taken), *samples]:
        assert list(undeclared_keys(inventory, Inventory, name)) == []

    taken["instances"][0]["databases"][0]["retention"]["typo"] = 1
    undeclared = list(undeclared_keys(taken, Inventory, "new"))
    assert undeclared == ["new.instances.databases.retention.typo"]
