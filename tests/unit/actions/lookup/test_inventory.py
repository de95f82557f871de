"""An inventory that a later step would stop for is refused when the plan is made."""

import asyncio
import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.hsm.create import CREATE
from drengine.actions.lookup.inventory import parse_inventory
from drengine.actions.registry import REGISTRY
from drengine.common.errors import InputFileError

KEY = {"name": "tde", "version": "1", "kty": "RSA-HSM"}
ROLE = {"scope": "/", "role": "r", "principal": "p"}
WHOLE = {"hsm": {"name": "source"}, "keys": [KEY], "roles": [ROLE]}


def read(inventory: dict[str, Any]) -> Any:
    ctx = context(SimpleNamespace(), inventory=inventory)
    ctx = replace(ctx, values={"file": ctx.inputs["inventory"], "hsm": "source"})
    return asyncio.run(REGISTRY.discoverers["inventory.inspect"](ctx))


@pytest.mark.parametrize(
    ("change", "lacks"),
    [
        ({"roles": None}, "roles"),
        ({"hsm": {}}, "hsm with its name"),
        ({"keys": [KEY, {"name": "x", "version": "1"}]}, "kty of an entry in keys"),
    ],
)
def test_what_an_inventory_lacks_is_named_by_the_plan(change, lacks):
    assert read(WHOLE)["keys"] == 1
    with pytest.raises(InputFileError, match=lacks):
        read({**WHOLE, **change})


@pytest.mark.parametrize(
    ("asked", "recorded", "sku"),
    [
        (None, "Custom_B32", "Custom_B32"),
        ("Standard_B1", "Custom_B32", "Standard_B1"),
        (None, "", "Standard_B1"),
    ],
)
def test_the_new_hsm_has_the_size_of_the_source(asked, recorded, sku):
    values = {"name": "target", "resource_group": "rg", "location": "westeurope", "sku": asked}
    inventory = {"hsm": {"name": "source", "sku": recorded}}
    told = CREATE.manual(context(SimpleNamespace(), inventory=inventory, values=values))
    assert f"--sku {sku} " in told


SAVED = b'{"schema": "drengine/inventory/v1", "keys": [], "security_domain": {"required": %s}}'


def test_whole_numbers_that_another_program_saved_with_a_fraction_are_taken():
    assert parse_inventory(SAVED % b"2.0", "i.json")["security_domain"] == {"required": 2}


@pytest.mark.parametrize("data", [SAVED % b"2.5", SAVED[:40], SAVED % b"2" + b","])
def test_a_damaged_inventory_is_not_called_something_else(data):
    with pytest.raises(InputFileError, match="the inventory is damaged") as refused:
        parse_inventory(data, "i.json")
    assert "another copy" in refused.value.hint


def test_a_run_without_an_inventory_has_no_external_keys_to_tell_of():
    ctx = context(SimpleNamespace())
    ctx = replace(ctx, inputs={**ctx.inputs, "inventory": None})
    assert asyncio.run(REGISTRY.observers["external-keys"](ctx)) == []


@pytest.mark.parametrize(
    ("saved", "read"),
    [
        ("2026-12-01T02:30:00.1230000+05:30", "2026-11-30T21:00:00.123Z"),
        ("2026-12-01T02:30:00.123Z", "2026-12-01T02:30:00.123Z"),
        ("yesterday", "yesterday"),
    ],
)
def test_the_time_of_an_inventory_that_powershell_saved_again_is_read_in_utc(saved, read):
    doc = {"schema": "drengine/inventory/v1", "keys": [], "taken_at": saved}
    assert parse_inventory(json.dumps(doc).encode(), "i.json")["taken_at"] == read
