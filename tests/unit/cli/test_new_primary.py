"""A run says that applications can write only after a failover that it has checked and sent."""

from types import SimpleNamespace
from typing import Any

import pytest

from drengine.cli import progress
from drengine.engine.state.records import RecordType


@pytest.mark.parametrize(("before", "can_write"), [({"primary": "/mi-a"}, True), ({}, False)])
def test_a_failover_by_someone_else_promises_no_writes(capsys, before, can_write):
    body = {
        "outputs": {"primary": "/mi-b"},
        "findings": [{"rule": "failed-over", "message": "fog: the primary is in northeurope"}],
        "evidence": {"before": before},
    }
    record: Any = SimpleNamespace(type=RecordType.STEP_SUCCEEDED, at_ms=0, body=body)
    progress._show_new_primary(record)
    shown = " ".join(capsys.readouterr().out.split())
    assert ("northeurope" in shown, "can write to mi-b" in shown) == (True, can_write)


def test_a_step_that_was_done_manually_announces_no_failover(capsys):
    body = {"step": "scripts", "evidence": "ab" * 32, "reason": ""}
    record: Any = SimpleNamespace(type=RecordType.STEP_MARKED, at_ms=0, body=body)
    progress._show_new_primary(record)
    assert capsys.readouterr().out == ""
