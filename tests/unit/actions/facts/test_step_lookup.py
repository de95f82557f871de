"""Facts find a step by what it does, not by its id."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.fake_reads import context

from drengine.actions.facts import target_hsm
from drengine.actions.facts.target_hsm import observe_restore_blob
from drengine.runbook.types.runbook import Delivery, Step, StepKind


@pytest.mark.parametrize(
    ("kinds", "chosen"),
    [
        ({"a-list": "file", "z-blob": "restore_blob"}, "z-blob"),
        ({"z-list": "file", "a-blob": "restore_blob"}, "a-blob"),
        ({"z-blob": "file", "a-list": "file"}, "z-blob"),
    ],
)
def test_the_restore_blob_is_found_among_other_deliveries(monkeypatch, kinds, chosen):
    def inspect(data):
        return SimpleNamespace(sha256=data, size_bytes=1, exchange_x5t_256="x")

    monkeypatch.setattr(target_hsm, "inspect_restore_blob", inspect)
    ctx = context(
        None,
        steps=[Step(one, StepKind.DELIVERY, delivery=Delivery(kinds[one], {})) for one in kinds],
        outputs={one: {"sha256": f"of {one}", "size": 1} for one in kinds},
    )
    ctx = replace(ctx, objects=SimpleNamespace(get_object=str))
    found = asyncio.run(observe_restore_blob(ctx))
    assert (found["step"], found["sha256"]) == (chosen, f"of {chosen}")
