"""Without an inventory nobody takes a guess at whose keys there are, and nothing crashes."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context, ours

from drengine.actions.action import Absent, Undecidable
from drengine.actions.gate_wording.findings import caution_of
from drengine.actions.registry import REGISTRY
from drengine.actions.rules.catalogue import RULES
from drengine.common.cautions import Audience
from drengine.common.errors import InputError
from drengine.runbook.types.findings import Severity, all_hold

NONE = {"inventory": None}


def looking(*keys: str, **more: Any) -> Any:
    """Return the context of a run without an inventory whose target holds these keys."""

    async def get(*_: str) -> Any:
        return ours(activation_status="Active")

    async def key_names() -> tuple[str, ...]:
        return keys

    cloud = SimpleNamespace(
        hsms=SimpleNamespace(get=get), hsm=lambda _: SimpleNamespace(key_names=key_names)
    )
    return context(cloud, inputs=NONE, **more)


@pytest.mark.parametrize(("keys", "found"), [((), Absent), (("alpha",), Undecidable)])
def test_after_a_lost_answer_to_the_restore_a_person_decides_whose_keys_are_there(keys, found):
    ctx = looking(*keys, intent_at_ms=1, sends=1, before={"keys": 0})
    assert isinstance(asyncio.run(REGISTRY.actions["hsm.restore"].probe(ctx)), found)


@pytest.mark.parametrize(("keys", "holds"), [((), False), (("alpha",), True)])
def test_a_restore_that_brought_no_key_is_not_taken_for_done(keys, holds):
    verified = asyncio.run(REGISTRY.actions["hsm.restore"].verify(looking(*keys)))
    assert all_hold(verified.findings) is holds


def test_a_step_that_can_only_compare_says_that_there_is_nothing_to_compare_with():
    ctx = looking(values={"uri": "https://target.managedhsm.azure.net"})
    with pytest.raises(InputError, match="compares with an inventory, and the run has none"):
        asyncio.run(REGISTRY.actions["proof.roles"].verify(ctx))


@pytest.mark.parametrize(
    ("inputs", "told"),
    [
        ({"sd_file": {"sha256": "1"}}, ("keys", "role assignments", "databases")),
        ({"sd_file": {"sha256": "1"}, "protects_sql": False}, ("keys", "network rules")),
        ({}, ("databases",)),
    ],
    ids=["whole", "without SQL", "instances only"],
)
def test_one_finding_names_all_that_cannot_be_compared(inputs, told):
    (found,) = RULES["compared"].check({}, context(None, inputs=NONE | inputs))
    assert found.severity is Severity.WARN
    assert all(word in found.message for word in told)
    assert ("databases" in found.message) is ("databases" in told)


@pytest.mark.parametrize(
    ("inputs", "plan", "is_shown"),
    [({"sd_file": {"path": "sd"}}, {}, True), ({}, {"standby": {}}, True), ({}, {}, False)],
)
def test_only_a_run_that_relies_on_a_backup_warns_of_missing_keys(inputs, plan, is_shown):
    (finding,) = RULES["compared"].check({}, context(None, inputs=NONE | inputs, plan=plan))
    assert caution_of(finding.to_json()).concerns(Audience.EVERYONE) is is_shown
