"""Ask the primaries of a forced failover about once a minute, until it begins.

A response is noted, which keeps the run from forcing that group and asks nobody. If the primary
then falls silent, that is another outage, and the failover's gates ask again.
"""

import asyncio
from typing import Final

from drengine.actions.key_use.ask_written_off import read_primary
from drengine.common.clock import ACTIVITY, Activity
from drengine.common.gather import each
from drengine.common.no_read_retries import reading_aside
from drengine.common.times import MINUTE_MS
from drengine.driver.context import RunContext, record_step
from drengine.driver.outside_work import ignoring_failure
from drengine.driver.unread_primary import list_groups_to_force, name_primary, note_return
from drengine.driver.watch_present import SHORTEST_REAL_MS
from drengine.engine.state.records import RecordType
from drengine.engine.state.run import SILENT_AGAIN, StepStatus
from drengine.estate.recovery.forced_failover import PrimaryStatus
from drengine.estate.recovery.written_off import approves_data_loss

_HAS_ASKED: Final = (StepStatus.AWAITING_APPROVAL, StepStatus.SUCCEEDED)


class PrimaryWatch:
    """Reads beside the loop, so that a primary that hangs delays no approval."""

    def __init__(self, active_run: RunContext, gate_id: str) -> None:
        self._active_run = active_run
        self._gate_id = gate_id
        self._clock = active_run.env.clock
        self._task: asyncio.Task[None] | None = None
        self._round_ms, self._round_mono_ms = self._clock.now_ms(), self._clock.mono_ms()
        self._guarded = [step for step in active_run.runbook.steps if gate_id in step.needs]

    @classmethod
    def for_gates(cls, active_run: RunContext) -> list[PrimaryWatch]:
        """Return a watch for each gate of a run that approves a forced failover."""
        steps = active_run.runbook.steps
        return [cls(active_run, step.id) for step in steps if approves_data_loss(step)]

    def start_if_due(self) -> None:
        """Start the next reads if the interval has passed."""
        if self._task is not None:
            if not self._task.done():
                return
            self._task.result()  # raises an error of the journal
        real_ms = self._clock.mono_ms() - self._round_mono_ms
        # A lab's clock may also stand still while people are needed.
        waited_ms = max(real_ms, self._clock.now_ms() - self._round_ms)
        if real_ms >= SHORTEST_REAL_MS and waited_ms >= MINUTE_MS and self._list_gates():
            self._round_ms, self._round_mono_ms = self._clock.now_ms(), self._clock.mono_ms()
            self._task = asyncio.create_task(self._read_round())

    def cancel(self) -> None:
        """End the reads that are in progress; they record nothing more."""
        if self._task is not None:
            self._task.cancel()

    def _list_gates(self) -> list[str]:
        """Return the failover's gates that have asked; none while it makes its own checks."""
        runbook, state = self._active_run.runbook, self._active_run.chain.state
        if state.status.is_over or state.steps[self._gate_id].status not in _HAS_ASKED:
            return []
        needs = {need for step in self._guarded for need in step.needs}
        gates = [state.steps[need] for need in sorted(needs) if runbook.step(need).gate]
        is_asking = any(gate.status is StepStatus.AWAITING_APPROVAL for gate in gates)
        is_ahead = any(state.steps[step.id].status is StepStatus.PENDING for step in self._guarded)
        if not (is_asking or is_ahead):
            return []
        return [gate.id for gate in gates if gate.status in _HAS_ASKED]

    async def _read_round(self) -> None:
        ACTIVITY.set(Activity())  # this task must neither hold nor move a lab's clock
        with reading_aside(), ignoring_failure():
            groups = list_groups_to_force(self._active_run, self._gate_id)
            await each(self._read_primary, [name_primary(group) for group in groups])

    async def _read_primary(self, primary: str) -> None:
        active_run, primary_id = self._active_run, primary.lower()
        reads = await read_primary(active_run.env.cloud, primary)
        gates = self._list_gates()  # the failover may have begun during the reads
        if not gates:
            return
        has_responded = primary_id in active_run.step(self._gate_id)[1].noted_returns
        if reads.status is PrimaryStatus.RESPONDS and not has_responded:
            note_return(active_run, self._gate_id, primary_id)
        elif reads.status is PrimaryStatus.SILENT and has_responded:
            name = primary.rpartition("/")[2]
            why = f"the primary {name} responded and is silent again, so this is another outage"
            body = {"why": why, SILENT_AGAIN: [primary_id]}
            for gate_id in gates:
                record_step(active_run, RecordType.GATE_VOIDED, gate_id, body)
