"""Drive a run in a loop: decide, perform, record, until there is nothing left to do.

Independent steps run concurrently. A child run has the same loop and its own chain of records.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final

from drengine.actions.tabletop import talked_through
from drengine.clock import ACTIVITY
from drengine.engine.cancel import cancel, open_children
from drengine.engine.chain import ENGINE, Chain
from drengine.engine.context import ParentStep, RunContext
from drengine.engine.core.commands import (
    Append,
    Decision,
    Do,
    DriverSession,
    RunChild,
    StepCommand,
    StopReason,
)
from drengine.engine.core.decide import decide, stop_reason_of
from drengine.engine.core.retry import is_denied, outage_of
from drengine.engine.core.scope import items_of, scope_of
from drengine.engine.create_run import create_run
from drengine.engine.environment import BUSY, NEVER, Environment
from drengine.engine.inbox import record_signals
from drengine.engine.perform import (
    check,
    check_undo,
    end_if_needless,
    observe_step,
    poll,
    poll_undo,
    undo,
    verify,
)
from drengine.engine.request_gate import request_gate
from drengine.engine.send import fan_out, probe, send
from drengine.errors import NotCopied
from drengine.model.canonical import JsonObject
from drengine.model.ids import RunId, child_id
from drengine.model.records import RecordType as R
from drengine.model.run import RunState, RunStatus, StepStatus
from drengine.model.runbook import RunClass
from drengine.runbook.expressions import resolve
from drengine.runbook.inputs import bind_child_inputs

_FIRST_POLL_SECONDS = 0.02
"""While a run waits for people, the inbox is first polled at this interval, which then grows."""

_MAX_DOUBLINGS = 16

_CHILD_POLL_FACTOR, _CHILD_POLL_SECONDS = 10, 2.0
"""A child run that waits for no person polls its inbox 10 times less often, but every 2 seconds.

There can be hundreds of child runs, each poll is a query, and the inbox is read before every
request anyway.
"""

_STOP_GRACE_SECONDS = 1.5
"""How long work in progress may continue after a stop request. The rest is left to the resume."""


_PERFORMERS: Final[Mapping[Do, Callable[[RunContext, str], Coroutine[Any, Any, None]]]] = {
    Do.CHECK: check,
    Do.PROBE: probe,
    Do.SEND: send,
    Do.OBSERVE: observe_step,
    Do.POLL: poll,
    Do.VERIFY: verify,
    Do.REQUEST_GATE: request_gate,
    Do.FAN_OUT: fan_out,
    Do.UNDO: undo,
    Do.POLL_UNDO: poll_undo,
    Do.CHECK_UNDO: check_undo,
}


@dataclass(frozen=True, slots=True)
class Outcome:
    """Why the driver stopped, and the state of the run at that point."""

    run: RunId
    stop_reason: StopReason
    reasons: tuple[str, ...]
    state: RunState


async def drive(
    env: Environment, run: RunId, stop: asyncio.Event, parent: ParentStep | None = None
) -> Outcome:
    """Drive a run until it has nothing more to do, or `stop` is set.

    Raises:
        Locked: another process holds the run.
        HandedOver: the run was handed over to another host.
        JournalError: the run's chain is damaged, or a commit failed.
    """
    chain = Chain.open(env, run)
    if "/" not in run:
        env = replace(env, holder=chain.state.holder, begun_by=chain.state.begun_by)
        env = replace(env, unverified=chain.state.unverified)  # its child runs record it, too
        if chain.state.run_class is RunClass.TABLETOP:
            env = replace(env, registry=talked_through(env.registry))
    try:
        if (ended := chain.state.status).is_over:
            # Another process has ended the run in the meantime, or died after its last record.
            chain.store_status(None)
            if "/" not in run:
                env.store.release_claims(run)
            return Outcome(run, stop_reason_of(ended), (), chain.state)
        return await _Driver(env, chain, stop, parent).until_stopped()
    finally:
        chain.release()


def _has_failed(env: Environment, run: RunId) -> bool:
    """Whether a child run stopped with a failure the last time it was driven."""
    if not env.store.exists(run):
        return False
    last = env.store.read(run, env.store.head(run).seq - 1)
    return [one.body.get("why") for one in last if one.type is R.RUN_STOPPED] == [StopReason.FAILED]


class _Driver:
    def __init__(
        self, env: Environment, chain: Chain, stop: asyncio.Event, parent: ParentStep | None
    ) -> None:
        part = env.plan.part(chain.state.first_record["path"])
        self._env = env
        self._active = RunContext(env, chain, env.load(part), part, stop, self._read_inbox, parent)
        self._chain = chain
        self._parent = parent
        self._stop = stop
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._parked: dict[str, StopReason] = {}
        self._parked_for: dict[str, tuple[str, ...]] = {}
        self._denied: frozenset[str] = frozenset()
        self._failed_before = frozenset(
            f"{st.id}/{name}"
            for st in chain.state.steps.values()
            for name, child in st.children.items()
            if not child.status.is_over and _has_failed(env, child.run)
        )
        self._wake_at_ms: int | None = None
        self._idle_polls = 0
        self._grace_ends = 0.0
        self._not_copied: NotCopied | None = None

    async def until_stopped(self) -> Outcome:
        try:
            return await self._loop()
        finally:
            if self._env.turn is not None:
                self._env.turn.forget(self._chain.run)
            await self._cancel_tasks([*self._tasks])

    async def _loop(self) -> Outcome:
        while True:
            self._collect()
            self._read_inbox()
            decision = self._decide()
            self._wake_at_ms = decision.wake_at_ms
            if decision.stop_reason is not None:
                if self._keeps_waiting(decision):
                    if self._parent is None or self._parent.only_waits():
                        self._env.on_idle()
                    await self._wait(None)
                    self._idle_polls += 1
                    continue
                outcome = self._finish(decision)
                if self._not_copied is not None:
                    raise self._not_copied
                return outcome
            self._idle_polls = 0
            appended = False
            for command in decision.commands:
                if isinstance(command, Append):
                    self._chain.append(command.type, command.body)
                    appended = True
                else:
                    self._begin(command)
            if not appended and not self._ends_turn(decision):
                await self._wait(decision.wake_at_ms)

    def _only_waits(self) -> bool:
        """Whether this run and its parents do nothing but wait for one child."""
        is_idle = len(self._tasks) == 1 and self._wake_at_ms is None
        return is_idle and (self._parent is None or self._parent.only_waits())

    def _decide(self) -> Decision:
        active, env = self._active, self._env
        session = DriverSession(
            busy=frozenset(self._tasks),
            parked=self._parked,
            parked_for=self._parked_for,
            denied=self._denied,
            failed_before=self._failed_before,
            stopping=self._stop.is_set(),
            halted="" if self._parent is None else self._parent.halted(),
            parent_stopped=self._parent is not None and self._parent.is_stopped(),
            time_left_ms=active.time_left_ms(),
        )
        return decide(
            active.runbook, active.part, env.specs, self._chain.state, session, env.clock.now_ms()
        )

    def _ends_turn(self, decision: Decision) -> bool:
        """Leave the run to another process if nothing is due soon, or this process's turn is over.

        Only waiting for the service is handed on. The quiet period after a lost response and the
        time limit of an outage both count from the opening, and a failed child would start again.
        """
        turn, run = self._env.turn, self._chain.run
        if turn is None or self._stop.is_set():
            return False
        steps = self._chain.state.steps.values()
        stays = (
            any(st.status in (StepStatus.IN_DOUBT, StepStatus.PROBING) for st in steps)
            or any(map(outage_of, steps))
            or not {*self._parked.values()} <= {StopReason.WAITING, StopReason.PAUSED}
            or decision.commands
            or self._own_tasks()
        )
        turn.note(run, BUSY if stays else decision.wake_at_ms or NEVER)
        if self._parent is None and turn.is_over(self._env.clock.now_ms()):
            self._stop.set()
        return self._stop.is_set()

    def _begin(self, command: StepCommand | RunChild) -> None:
        name, work = self._work(command)
        self._tasks[name] = asyncio.create_task(work, name=name)

    def _work(self, command: StepCommand | RunChild) -> tuple[str, Coroutine[Any, Any, None]]:
        if isinstance(command, RunChild):
            name = f"{command.step}/{command.name}"
            return name, self._run_child(command.step, command.name)
        return command.step, self._perform(command)

    async def _perform(self, command: StepCommand) -> None:
        await _PERFORMERS[command.do](self._active, command.step)
        await end_if_needless(self._active, command.step)

    def _collect(self) -> None:
        for name, task in list(self._tasks.items()):
            if task.done():
                del self._tasks[name]
                try:
                    task.result()
                except NotCopied as error:
                    # Stop in order, so that work in progress can finish and be recorded.
                    self._not_copied = error
                    self._stop.set()

    async def _wait(self, wake_at_ms: int | None) -> None:
        """Wait for a task, the clock, the inbox or a stop request, whichever comes first.

        After a stop request nothing new starts, and work in progress gets a short grace period to
        finish and be recorded.
        """
        stopped = asyncio.create_task(self._stop.wait())
        waits: set[asyncio.Task[Any]] = {stopped, *self._tasks.values()}
        extra = [stopped]
        # After a stop nothing is performed, so a step that is due would wake this loop endlessly.
        if wake_at_ms is not None and not self._stop.is_set():
            timer = asyncio.create_task(self._env.clock.sleep_until(wake_at_ms))
            waits.add(timer)
            extra.append(timer)  # type: ignore[arg-type]
        limit: float | None = self._inbox_seconds()
        if self._stop.is_set():
            waits.discard(stopped)
            limit = self._grace_seconds() if self._own_tasks() else None
        if waits:
            with ACTIVITY.get().run_waits(for_own_steps=bool(self._own_tasks())):
                await asyncio.wait(waits, timeout=limit, return_when=asyncio.FIRST_COMPLETED)
        for task in extra:
            task.cancel()
        if self._stop.is_set() and self._grace_seconds() <= 0:
            await self._cancel_tasks(self._own_tasks())

    def _own_tasks(self) -> list[str]:
        """Return the tasks of this run's own steps; child runs stop themselves and record that."""
        return [name for name in self._tasks if "/" not in name]

    def _grace_seconds(self) -> float:
        """Return what is left of the grace period that all tasks share after a stop request."""
        now = asyncio.get_running_loop().time()
        self._grace_ends = self._grace_ends or now + _STOP_GRACE_SECONDS
        return max(self._grace_ends - now, 0.0)

    def _inbox_seconds(self) -> float:
        """Return the time until the next poll of the inbox; a quick answer is noticed quickly."""
        longest, state = self._env.inbox_ms / 1000, self._chain.state
        waits = state.status is RunStatus.WAITING
        if self._parent and not (waits or any(st.status.is_waiting for st in state.steps.values())):
            return max(longest, min(longest * _CHILD_POLL_FACTOR, _CHILD_POLL_SECONDS))
        grown = min(self._idle_polls // 32, _MAX_DOUBLINGS)  # a run may wait for days
        return min(longest, _FIRST_POLL_SECONDS * 2**grown) if waits else longest

    async def _cancel_tasks(self, names: list[str]) -> None:
        tasks = [self._tasks.pop(name) for name in names]
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError):
                await task

    def _keeps_waiting(self, decision: Decision) -> bool:
        if not self._env.waits_for_people or decision.stop_reason is not StopReason.WAITING:
            return False
        if self._chain.state.status is not RunStatus.WAITING:
            self._chain.append(R.RUN_WAITING, {"for": list(decision.reasons)})
            self._chain.store_status(None)
        return not self._stop.is_set()

    def _finish(self, decision: Decision) -> Outcome:
        due_ms = self._due_ms(decision)
        stop_reason = decision.stop_reason or StopReason.WAITING
        if due_ms is not None and self._env.turn is not None:
            stop_reason = StopReason.INTERRUPTED
            body = {"why": str(stop_reason), "for": list(decision.reasons), "until": due_ms}
            self._chain.append(R.RUN_WAITING, body)
        else:
            self._record_stop(stop_reason, {"why": str(stop_reason), "for": list(decision.reasons)})
        self._chain.store_status(due_ms)
        if stop_reason is StopReason.CANCELLED:
            # The child runs have stopped, and no process drives them.
            env, reason = self._env, f"cancel of {self._chain.run}"
            for child in open_children(env.store, self._chain.state):
                cancel(env.store, child, env.owner, ENGINE, reason, env.clock, approvers=env.judge)
        if self._chain.state.status.is_over:
            self._read_inbox()  # no later process would read what arrived since the last poll
        if self._chain.state.status.is_over and "/" not in self._chain.run:
            self._env.store.release_claims(self._chain.run)
        return Outcome(self._chain.run, stop_reason, decision.reasons, self._chain.state)

    def _record_stop(self, stop_reason: StopReason, body: JsonObject) -> None:
        state = self._chain.state
        if stop_reason is StopReason.DONE and not state.status.is_over:
            self._chain.append(R.RUN_FINISHED, body)
        elif stop_reason is StopReason.ROLLED_BACK and not state.status.is_over:
            self._chain.append(R.RUN_ROLLED_BACK, body)
        elif (
            stop_reason in (StopReason.WAITING, StopReason.NEEDS)
            and state.status is not RunStatus.WAITING
        ):
            self._chain.append(R.RUN_WAITING, body)
        elif stop_reason in (
            StopReason.FAILED,
            StopReason.REFUSED,
            StopReason.UNKNOWN,
            StopReason.INTERRUPTED,
        ):
            self._chain.append(R.RUN_STOPPED, body)

    def _due_ms(self, decision: Decision) -> int | None:
        """Return when the next worker should continue a run that was only interrupted."""
        is_interrupted = StopReason.INTERRUPTED in (decision.stop_reason, *self._parked.values())
        if self._chain.state.status.is_over or not (
            is_interrupted or decision.wake_at_ms is not None
        ):
            return None
        turn = self._env.turn
        is_left = turn is not None and turn.due_ms is not None
        return turn.due_ms if turn is not None and is_left else self._env.clock.now_ms()

    async def _run_child(self, step_id: str, name: str) -> None:
        """Start or resume one child run and record how it ended."""
        step, st = self._active.step(step_id)
        run = child_id(child_id(self._chain.run, step_id), name)
        if step.foreach is None:
            run = child_id(self._chain.run, step_id)
        scope = scope_of(self._chain.state, self._active.part)
        item = next(i for i in items_of(step, scope) if str(i["name"]) == name)
        if name not in st.children:
            body = {"step": step_id, "name": name, "run": run, "item": item}
            self._chain.append(R.CHILD_STARTED, body)
        path = [*self._chain.state.first_record["path"], step_id]
        part = self._env.plan.part(path)
        runbook = self._env.load(part)
        if step.foreach is not None:
            scope[step.foreach.variable] = item
        values = resolve(dict(step.with_), scope)
        bound = values if isinstance(values, dict) else {}
        inputs = bind_child_inputs(
            part,
            runbook,
            {name: bound[name] for name in part.deferred},
            allow_lab_names=self._env.plan.cloud.lab,
        )
        first_record = self._chain.state.first_record
        create_run(
            self._env,
            run,
            runbook,
            part=part,
            inputs=inputs,
            initiator=first_record["initiator"],
            tool=first_record["tool"],
            path=path,
            item=item,
            parent=self._chain.run,
            unverified=self._chain.state.unverified,
        )
        parent = ParentStep(self._active, step_id, self._only_waits)
        outcome = await drive(self._env, run, self._stop, parent)
        if not outcome.state.status.is_over:
            self._parked[f"{step_id}/{name}"] = outcome.stop_reason
            self._denied -= {f"{step_id}/{name}"}
            if is_denied(outcome.state):
                self._denied |= {f"{step_id}/{name}"}
            is_waiting = outcome.stop_reason in (StopReason.WAITING, StopReason.NEEDS)
            self._parked_for[f"{step_id}/{name}"] = outcome.reasons if is_waiting else ()
            return
        head = outcome.state.head
        finished: dict[str, Any] = {
            "step": step_id,
            "name": name,
            "run": run,
            "status": str(outcome.state.status),
            "seq": head.seq,
            "sha256": head.sha256,
        }
        self._chain.append(R.CHILD_FINISHED, finished)

    def _read_inbox(self) -> None:
        """Record the signals in this run's inbox, and follow a rollback of the parent."""
        parent = self._parent
        parent_rolls_back = parent is not None and parent.rolls_back
        recorded = record_signals(
            self._env, self._chain, self._active.runbook, parent_rolls_back=parent_rolls_back
        )
        state = self._chain.state
        if parent and parent_rolls_back and not (state.rolling_back or state.status.is_over):
            self._chain.append(R.RUN_ROLLBACK, {"reason": f"rollback of {parent.root.run}"})
        # A child that stopped for its parent's gate or pause may continue now, or must roll back.
        if R.RUN_ROLLBACK in recorded:
            self._parked.clear()
        if {R.GATE_APPROVED, R.RUN_CONTINUED} & {*recorded}:
            blocked = (StopReason.WAITING, StopReason.PAUSED)
            self._parked = {n: r for n, r in self._parked.items() if r not in blocked}
