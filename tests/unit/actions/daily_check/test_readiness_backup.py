"""A daily backup that stays blocked is a finding, so that the rest of the check still runs."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from support.fake_reads import context

from drengine.actions.daily_check.readiness import BACK_UP_SOURCE
from drengine.common.errors import AzureError
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.runbook.types.findings import STOPS, all_hold

MINUTE_MS = 60_000
NOW_MS = 1_795_000_000_000
BUSY = AzureError("another backup is running", status=409, service_code="Conflict", transient=True)
JOB = Operation(OperationKind.ARM, "https://source.managedhsm.azure.net/backup/1/pending", "1")


def step(**more: Any) -> Any:
    """Return the backup step of an HSM that refuses each backup, and whose jobs never end."""
    running = AsyncMock(return_value=OperationStatus(OperationState.RUNNING))
    sizes = {"mhsm-source-2026111810120000": 900, "mhsm-source-2026111910120000": 1}
    folders = AsyncMock(return_value=list(sizes)[:1])
    blobs = AsyncMock(side_effect=lambda _, prefix: [SimpleNamespace(size=sizes[prefix[:-1]])])
    cloud = SimpleNamespace(
        hsm=lambda _: SimpleNamespace(start_backup=AsyncMock(side_effect=BUSY)),
        operations=SimpleNamespace(poll=running),
        storage=SimpleNamespace(list_folders=folders, list_blobs=blobs),
    )
    return context(cloud, inputs={"storage_identity": "/identity"}, now_ms=NOW_MS, **more)


def test_after_its_last_retry_the_step_passes_and_names_the_last_backup():
    outputs = asyncio.run(BACK_UP_SOURCE.start(step(is_retried=lambda _: False)))
    verified = asyncio.run(BACK_UP_SOURCE.verify(step(outputs={"step": outputs})))
    (finding,) = verified.findings
    assert all_hold(verified.findings)
    assert finding.facts[STOPS] is True
    assert "2026-11-18" in finding.message
    assert "storage" not in finding.advice.partition("Then:")[0]
    assert verified.outputs["folder"] == ""


@pytest.mark.parametrize(
    "more",
    [{"is_retried": lambda _: True}, {"is_retried": lambda _: False, "values": {"required": True}}],
)
def test_the_error_is_raised_while_retries_are_left_or_the_backup_is_required(more):
    with pytest.raises(AzureError):
        asyncio.run(BACK_UP_SOURCE.start(step(**more)))


@pytest.mark.parametrize(("minutes", "error_code"), [(54, ""), (55, "Timeout")])
def test_a_job_that_never_ends_is_abandoned_before_the_step_times_out(minutes, error_code):
    ctx = step(intent_at_ms=NOW_MS - minutes * MINUTE_MS)
    assert asyncio.run(BACK_UP_SOURCE.poll(ctx, JOB)).error_code == error_code
