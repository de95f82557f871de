"""A step that waits for people is checked again, and continues with fresh responses."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
from support.fake_reads import context

from drengine.actions.action import Present
from drengine.common.errors import Waiting
from drengine.driver.send import recheck_wait


@pytest.mark.parametrize(
    ("result", "again_ms", "reusable"),
    [
        (Waiting("no identity"), 31_000, ["repair"]),
        (Waiting("no role"), None, []),
        (Present({}, "repaired"), None, []),
    ],
)
async def test_responses_from_before_a_change_by_people_are_not_reused(result, again_ms, reusable):
    run = MagicMock(read_backs={"repair": Mock()}, outside_work=None)
    run.step.return_value = (
        Mock(action="wait"),
        Mock(error={"message": "no identity", "recheck_ms": 30_000}),
    )
    run.step_context.return_value = context(Mock())
    run.env.clock.now_ms.return_value = 1000
    run.env.registry.actions = {"wait": Mock(probe=AsyncMock(side_effect=[result]))}
    assert await recheck_wait(run, "access") == again_ms
    assert list(run.read_backs) == reusable
