"""An HSM may hold 5,000 keys with 100 versions each: inventory, plan and proof take them."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_consumers import FakeConsumers
from support.fake_locations import UnknownLocations
from support.fake_reads import context, target

from drengine.actions.inventory.take_inventory import inventory_bytes, short_entry, take_inventory
from drengine.actions.registry import REGISTRY
from drengine.common.canonical_json import canonical, sha256_hex
from drengine.common.errors import AzureError
from drengine.engine.state.records import with_excerpts
from drengine.estate.azure_resources import Instance, KeyVersion
from drengine.runbook.types.findings import all_hold

KEYS, VERSIONS = 5_000, 100
FIRST = KeyVersion(
    name="key",
    version="",
    kid="",
    kty="RSA-HSM",
    key_ops=("unwrapKey", "wrapKey"),
    enabled=True,
    e="AQAB",
)


class Hsm:
    """The data plane of an HSM whose keys wrap a secret by giving it back."""

    def __init__(self, keys: Sequence[KeyVersion]) -> None:
        self._keys = keys
        self.used = 0

    async def keys(self) -> Sequence[KeyVersion]:
        return self._keys

    async def settings(self) -> dict[str, str]:
        return {}

    async def role_assignments(self, *_: str) -> list[Any]:
        return []

    async def wrap(self, kid: str, algorithm: str, value: bytes) -> bytes:
        del kid, algorithm
        self.used += 1
        return value

    unwrap = wrap


def made_keys() -> list[KeyVersion]:
    return [
        replace(
            FIRST,
            name=(name := f"key-{key:04}"),
            version=(version := f"{key:04}{number:028}"),
            kid=f"https://source.managedhsm.azure.net/keys/{name}/{version}",
            created=1_700_000_000 + number,
            n=f"{key:04}{number:0338}",
        )
        for key in range(KEYS)
        for number in range(VERSIONS)
    ]


def inventory_taken(hsm: Hsm, told: dict[str, str], **sql: Any) -> tuple[dict[str, Any], Any]:
    """Take the inventory of an HSM that nothing uses; return it and the context of its run."""

    async def found(*_: Any) -> Any:
        return [target(name="source", activation_status="Active")]

    async def none(*_: Any) -> list[Any]:
        return []

    cloud: Any = SimpleNamespace(
        consumers=FakeConsumers(),
        hsm=lambda _: hsm,
        hsms=SimpleNamespace(all=found, locate=AsyncMock()),
        resources=SimpleNamespace(children=none),
        sql=SimpleNamespace(**{"instances": none, "failover_groups": none, **sql}),
        subscription=UnknownLocations(),
    )
    ctx = context(cloud)
    taken = take_inventory(
        cloud,
        ctx.where,
        hsm_name="source",
        security_domain=None,
        taken_at="2026-11-20T00:00:00Z",
        entropy=bytes,
        notes=told,
    )
    return asyncio.run(taken), ctx


def test_an_inventory_is_taken_where_roles_of_single_keys_are_refused():
    class Refusing(Hsm):
        async def role_assignments(self, *keys: str) -> list[Any]:
            if keys:
                raise AzureError("forbidden", status=403)
            return []

    told: dict[str, str] = {}
    taken, _ = inventory_taken(Refusing([replace(FIRST, name="key", version="1")]), told)
    assert taken["key_roles_known"] is False
    assert list(told) == ["no role assignments of single keys: forbidden"]


@pytest.mark.slow
@pytest.mark.long
def test_inventory_plan_and_proof_take_the_largest_hsm():
    hsm = Hsm(made_keys())
    taken, ctx = inventory_taken(hsm, {})
    data = inventory_bytes({**taken, "hsm": {"name": "source"}})
    assert hsm.used == KEYS
    del taken
    given = {"sha256": sha256_hex(data), "path": "inventory.json"}
    ctx = replace(
        ctx,
        objects=SimpleNamespace(get_object=lambda _: data),  # type: ignore[arg-type]
        inputs={**ctx.inputs, "inventory": given},
        values={"file": given, "hsm": "source", "uri": "https://target"},
    )
    assert asyncio.run(REGISTRY.discoverers["inventory.inspect"](ctx))["keys"] == KEYS * VERSIONS
    seen = asyncio.run(REGISTRY.actions["proof.keys"].verify(ctx))
    assert all_hold(seen.findings)
    assert hsm.used == 2 * KEYS
    assert len(canonical(with_excerpts(seen.evidence, sha256_hex))) < 32 * 1024


def test_an_instance_that_refuses_to_be_read_is_named_and_the_inventory_is_taken():
    async def instances(_: str = "") -> list[Any]:
        return [Instance("/sick", "sick", "rg", "westeurope", "Ready", "GP", "", ())]

    async def keys(_: str) -> list[Any]:
        raise AzureError("it is starting", status=409, transient=True)

    notes: dict[str, str] = {}
    inventory, _ = inventory_taken(Hsm([FIRST]), notes, instances=instances, keys=keys)
    assert len(inventory["keys"]) == 1
    assert inventory["gaps"] == ["it is starting"]
    assert notes == {}  # a gap is reported once, as a gap


def test_the_tags_of_an_old_version_do_not_grow_a_large_inventory():
    assert short_entry(replace(FIRST, tags={"owner": "x" * 500})) == short_entry(FIRST)
