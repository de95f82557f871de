"""Drive one seed's run to its end, through kills and whatever people do.

Once people have made all their moves, nothing fails any more and they only follow the advice. The
run must then end.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace

from support.memory_store import MemoryStore
from support.two_step_run import PORTS, RUN, WHERE, no_exchanges

from campaigns.gates.graphs import SHIPPED, Graph, generated_graph, shipped_graph
from campaigns.gates.oracle import Oracle
from campaigns.gates.people import People, View
from campaigns.gates.verifiers import refused_by_drengine, refused_by_script
from campaigns.gates.world import World
from campaigns.simulation.loop import VirtualClock, VirtualLoop
from drengine.common.errors import DrError, StoreFailed
from drengine.common.ids import RunId
from drengine.common.secret import Secret
from drengine.driver.create_run import create_run
from drengine.driver.environment import Environment
from drengine.driver.loop import drive
from drengine.engine.state.records import Draft, Head, Lease, Record, Signal
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import RunState, StepStatus
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.runbook import RunClass

SHIPPED_EVERY = 10
"""Every tenth seed plays a shipped runbook, each in turn."""

_EPOCH_MS = 1_800_000_000_000
_MAX_PROCESSES = 150
_MAX_RECORDS = 20_000
_MAX_POLLS_AT_ONE_TIME = 20_000
_MAX_IDLE_TURNS = 20
_ASKING = (R.GATE_REQUESTED, R.DELIVERY_REQUESTED, R.RUN_WAITING)


class Stuck(Exception):
    """The run will never end."""


@dataclass(frozen=True)
class Result:
    problems: list[str]
    events: Counter[str]
    story: list[str]


class _Store(MemoryStore):
    """A store whose process can be killed before or after any record."""

    def __init__(self, random: Random, loop: VirtualLoop) -> None:
        super().__init__()
        self.records_left: int | None = None
        self.is_dead = False
        self._random = random
        self._loop = loop
        self._polls: Counter[float] = Counter()

    def append(self, lease: Lease, expect: Head, drafts: Sequence[Draft]) -> Sequence[Record]:
        if self.records_left is not None and self._random.random() < 0.5:
            self.die_if_due()
        self._require_alive()
        return super().append(lease, expect, drafts)

    def die_if_due(self) -> None:
        if self.records_left is not None:
            self.records_left -= 1
            self.is_dead = self.records_left < 0
        self._require_alive()

    def _require_alive(self) -> None:
        if self.is_dead:
            raise StoreFailed("the process was killed")

    def peek_signals(self, run: RunId) -> Sequence[Signal]:
        self._polls[self._loop.time()] += 1
        if self._polls[self._loop.time()] > _MAX_POLLS_AT_ONE_TIME:
            raise Stuck("the driver is in a busy loop")
        return super().peek_signals(run)


class _Play:
    def __init__(self, graph: Graph, random: Random, loop: VirtualLoop) -> None:
        self.events: Counter[str] = Counter()
        self._graph = graph
        self._random = random
        self._clock = VirtualClock(_EPOCH_MS, loop)
        self._store = _Store(random, loop)
        self._view = View(RUN, runbooks=graph.runbooks())
        self.oracle = Oracle(graph, self._view.states, self.events)
        self._world = World(random, self.oracle, self.events, self._meanwhile)
        self.people = People(self._world, self._view, self._store, loop, self._clock)
        self.people.moves_left = random.randint(2, 12)
        self._step_count = sum(len(runbook.steps) for runbook in self._view.runbooks.values())
        self._kills_left = random.choice((0, 1, 2, 4))
        self._waits_for_people = random.random() < 0.4
        self._record_count = 0
        self._is_asked = asyncio.Event()

    def _environment(self) -> Environment:
        return Environment(
            plan=Plan(RunClass.DRILL, "", "0", WHERE, self._graph.part(), {}),
            store=self._store,
            cloud=SimpleNamespace(**dict.fromkeys((*PORTS, "operations", "hsms"))),
            clock=self._clock,
            registry=self._world.registry(),
            load=lambda part: self._view.runbooks[part.runbook_name],
            judge=self.people.check_signature,
            kit_version={"number": 1, "digest": ""},
            collect=no_exchanges,
            secret=Secret,
            owner="test",
            listener=self._listen,
            waits_for_people=self._waits_for_people,
            inbox_ms=2000,
        )

    def _listen(self, state: RunState, record: Record) -> None:
        self._view.take(state, record)
        self.oracle.take(record)
        self._record_count += 1
        self.events[str(record.type)] += 1
        self.events["skipped by a person"] += record.type is R.STEP_SKIPPED and "by" in record.body
        if record.type is R.OPERATION_SUCCEEDED:
            statuses = [step_state.status for _, step_state in self._view.steps_of_open_runs]
            self.events["followed at an open gate"] += StepStatus.AWAITING_APPROVAL in statuses
        details = (record.body.get(name, "") for name in ("step", "why"))
        self.people.log.append(f"    {record.run} {record.seq} {record.type} {' '.join(details)}")
        if record.type in _ASKING:
            self._is_asked.set()
        if self._record_count > _MAX_RECORDS:
            raise Stuck("the run writes records without end")
        self._store.die_if_due()

    def _meanwhile(self) -> None:
        """Let people act during a read, so seldom that their moves spread over the whole run."""
        if self.people.moves_left > 0 and self._random.random() < 1 / self._step_count:
            self.people.interfere()

    def _take_turn(self) -> bool:
        """Let people act on a run that waits or has stopped; return whether they did."""
        if self.people.moves_left > 0 and self._random.random() < 0.35:
            self.people.advice()
            self.people.interfere()
            return True
        self._world.has_faults = self.people.moves_left > 0
        return self.people.follow_advice()

    async def _attend(self) -> None:
        """Answer a process that waits for people, until it is cancelled."""
        idle_turns = 0
        while idle_turns < _MAX_IDLE_TURNS:
            record_count = self._record_count
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_asked.wait(), min(0.1 * 2**idle_turns, 3))
            self._is_asked.clear()
            idle_turns = idle_turns + 1 if record_count == self._record_count else 0
            steps = self._view.steps_of_open_runs
            is_asking = any(step_state.status.is_waiting for _, step_state in steps)
            if self._waits_for_people and (is_asking or idle_turns > 5):
                self.events["answered while the process waits"] += self._take_turn()
        raise Stuck("the process hangs, and advises nothing that helps")

    async def _run_process(self, env: Environment) -> None:
        self._store.is_dead = False
        self._store.records_left = None
        if self._kills_left and self._random.random() < 0.6:
            self._store.records_left = self._random.randint(2, 6 * self._step_count)
        driver = asyncio.create_task(drive(env, RUN, asyncio.Event()))
        attendant = asyncio.create_task(self._attend())
        try:
            done, _ = await asyncio.wait((driver, attendant), return_when=asyncio.FIRST_COMPLETED)
            outcome = (driver if driver in done else attendant).result()
        except StoreFailed:
            self._kills_left -= 1
            self.events["killed"] += 1
            self.people.log.append("killed")
        else:
            self.people.log.append(f"stopped: {outcome.stop_reason}")
            self.oracle.check_stop(self._clock.now_ms())
        finally:
            self._store.is_dead = True
            self._store.records_left = None
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._store.crash()

    async def run(self) -> None:
        env = self._environment()
        part = env.plan.root
        create_run(env, RUN, env.load(part), part=part, inputs={}, initiator="operator:x", tool={})
        self.people.publish_kit()
        for _ in range(_MAX_PROCESSES):
            await self._run_process(env)
            if self._view.root.status.is_over:
                self.events[f"ended as {self._view.root.status}"] += 1
                return
            self._take_turn()
        raise Stuck("the run doesn't end, although people follow its advice")

    def refusals(self) -> list[str]:
        journals = {run: list(self._store.read(run)) for run in self._store.disk.runs}
        return refused_by_drengine(self._graph, journals) + refused_by_script(self._graph, journals)


def play(seed: int) -> Result:
    """Play one seed, and return what was wrong."""
    random = Random(seed)
    events: Counter[str] = Counter()
    if seed % SHIPPED_EVERY:
        graph = generated_graph(random)
    else:
        name = SHIPPED[seed // SHIPPED_EVERY % len(SHIPPED)]
        graph = shipped_graph(name, random)
        events[name] += 1
    with closing(VirtualLoop()) as loop:
        # Several tasks of a killed process fail, and the driver collects only the first.
        loop.set_exception_handler(lambda *_: None)
        session = _Play(graph, random, loop)
        try:
            loop.run_until_complete(session.run())
        except (Stuck, DrError) as error:
            session.oracle.problems.append(str(error))
    problems = list(dict.fromkeys(session.oracle.problems + session.refusals()))
    return Result(problems, events + session.events, graph.describe() + session.people.log)


def play_all(seeds: Iterable[int]) -> tuple[list[str], Counter[str]]:
    """Return the problems of these seeds, each with the command that repeats it, and the events."""
    problems = []
    events: Counter[str] = Counter()
    for seed in seeds:
        replay = f"replay: python -m campaigns.gates --seed {seed}"
        try:
            result = play(seed)
        except Exception as error:
            error.add_note(replay)
            raise
        problems += [f"{problem}   {replay}" for problem in result.problems]
        events += result.events
    return problems, events
