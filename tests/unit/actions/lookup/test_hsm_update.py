"""After an update of an HSM, each setting that changed and wasn't meant to is reported."""

import asyncio
import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, ours

from drengine.actions.registry import REGISTRY
from drengine.engine.state.run import WORK_LEFT
from drengine.runbook.types.findings import all_hold

ADDRESSES = [{"value": "192.0.2.1/32"}, {"value": "192.0.2.2/32"}]
FIREWALL = {"defaultAction": "Deny", "ipRules": ADDRESSES}
TAGS = {**ours().tags, "owner": "ada"}
BEFORE = ours(network=FIREWALL, identities=("/Backup",), tags=TAGS, regions=("ukwest",))


def cloud(hsm: Any) -> Any:
    async def get(*_: str) -> Any:
        return hsm

    return SimpleNamespace(hsms=SimpleNamespace(get=get))


def tasks_after(action: str, before: Any, **changes: Any) -> list[str]:
    update = REGISTRY.actions[action]
    noted = json.loads(json.dumps(asyncio.run(update.before(context(cloud(before))))))
    seen = asyncio.run(update.verify(context(cloud(replace(BEFORE, **changes)), before=noted)))
    assert all_hold(seen.findings)
    tasks: Any = seen.outputs.get(WORK_LEFT, [])
    return list(tasks)


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"network": {"defaultAction": "Deny"}}, "192.0.2.2/32"),
        ({"identities": ()}, "/backup"),
        ({"purge_protection": False}, "purge protection"),
        ({"public_access": "Disabled"}, "public network access"),
        ({"regions": ()}, "ukwest"),
        ({"tags": ours().tags}, "tag owner"),
    ],
)
def test_a_setting_that_was_lost_is_a_manual_task_with_its_earlier_value(changes, named):
    (task,) = tasks_after("hsm.adopt", BEFORE, **changes)
    assert named in task


def test_order_letter_case_empty_lists_and_new_tags_are_no_change():
    assert not tasks_after(
        "hsm.adopt",
        BEFORE,
        network={"defaultAction": "deny", "ipRules": ADDRESSES[::-1], "serviceTags": []},
        identities=("/backup",),
        tags={**TAGS, "by-policy": "1"},
    )


def test_the_setting_that_was_meant_to_change_is_not_reported():
    assert not tasks_after("hsm.protect", replace(BEFORE, purge_protection=False))
    assert tasks_after("hsm.protect", replace(BEFORE, purge_protection=False), identities=())
