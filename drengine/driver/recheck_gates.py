"""Read the failed checks of a waiting gate again, and renew its request once one is repaired.

An approval of the old request would be void at once, because the repair has changed its facts.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from threading import Event
from typing import Final

from drengine.actions.lookup.cached_reads import CachedReads
from drengine.common.errors import DrError
from drengine.driver.context import RunContext, evaluate_rules, record_step
from drengine.driver.reopen_gate import is_in_mid_run, read_gate_in_mid_run
from drengine.engine.state.records import RecordType
from drengine.engine.state.run import REPAIRED, StepState, StepStatus

_INTERVAL_SECONDS: Final = 30.0


class GateRechecks:
    """Rechecks a run's gates in the background, so that a read that hangs delays no approval."""

    def __init__(self, active_run: RunContext) -> None:
        self._active_run = active_run
        self._task: asyncio.Task[None] | None = None
        self._due_seconds = 0.0

    def start_if_due(self) -> None:
        """Start a recheck if the interval has passed, or a person waits for one."""
        if self._task is not None:
            if not self._task.done():
                return
            self._task.result()  # raises an error of the journal
        done = self._active_run.env.take_recheck(self._active_run.chain.run)
        if done or asyncio.get_running_loop().time() >= self._due_seconds:
            self._task = asyncio.create_task(self._recheck(done or Event()))

    def cancel(self) -> None:
        """End the recheck that is in progress; it records nothing more."""
        if self._task is not None:
            self._task.cancel()

    async def _recheck(self, done: Event) -> None:
        active_run = self._active_run
        for step_state in list(active_run.chain.state.steps.values()):
            is_repaired = False
            with suppress(DrError):  # a check that can't be read isn't repaired
                is_repaired = await _has_repaired_check(active_run, step_state)
            # Someone may have decided or cancelled during the reads.
            state = active_run.chain.state
            if (
                is_repaired
                and state.steps[step_state.id] == step_state
                and not state.status.is_over
            ):
                body = {"why": "a check that had failed passes now", REPAIRED: True}
                record_step(active_run, RecordType.GATE_VOIDED, step_state.id, body)
        self._due_seconds = asyncio.get_running_loop().time() + _INTERVAL_SECONDS
        done.set()


async def _has_repaired_check(active_run: RunContext, step_state: StepState) -> bool:
    """Return whether a gate that nobody has approved yet shows a failure that has ended."""
    asked = step_state.gate
    if step_state.status is not StepStatus.AWAITING_APPROVAL or asked is None:
        return False
    gate = active_run.runbook.step(step_state.id).gate
    if gate is None or asked.approvers or not asked.warnings:
        return False
    request, *_ = active_run.env.store.read(active_run.chain.run, asked.seq - 1)
    before = Counter((finding["rule"], finding["severity"]) for finding in request.body["findings"])
    failed_rules = [rule for rule, severity in before if severity == "block"]
    if not failed_rules:
        return False

    # Read as the request did, or its renewal would show the same failure again.
    context = request.body.get("context", {})
    is_mid_run = "asked_again" in context and is_in_mid_run(active_run, step_state.id)
    if is_mid_run or "returned" in context.get("written_off", {}):
        reads = CachedReads(active_run.env.cloud)
        _, findings = await read_gate_in_mid_run(
            active_run, step_state.id, replace(gate, facts=()), reads
        )
    else:
        findings = await evaluate_rules(active_run, step_state.id, gate.rules)
    now = Counter((finding.rule, str(finding.severity)) for finding in findings)
    # A rule warns of what it can't read, so a failure that has become a warning may still exist.
    return any(
        now[rule, "block"] < before[rule, "block"] and now[rule, "warn"] <= before[rule, "warn"]
        for rule in failed_rules
    )
