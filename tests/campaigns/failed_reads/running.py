"""Fail one kind of read while a recovery runs, then end the failure and resume the run.

A run changes Azure, so it is judged by the lab's state, and not by a comparison of its output.
"""

import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from time import sleep

from campaigns.failed_reads.judge import NAMES_CAUSE, describe_crashes
from campaigns.failed_reads.stage import Outcome, Snapshot, Stage, open_stage
from campaigns.failed_reads.wire import Failure, Fault, Recording, Wire
from drengine.common.times import utc_text
from drengine.drills.people import PlayedPeople
from drengine.host.home import Home
from drengine.lab import commands
from drengine.lab.spec import EstateSpec, KeySpec
from drengine.lab.sql import state as sql
from drengine.lab.store import reading
from drengine.runbook.types.plan import Plan
from drengine.runs.status.view import read_run

_ESTATE = EstateSpec(keys=(KeySpec("sqlmi-tde"),), standalone=())
_FAULTS = (Fault.REFUSED, Fault.SERVER_ERROR, Fault.THROTTLED, Fault.BROKEN)
_ONLY_ONCE = ("hsm.create", "hsm.recover", "hsm.domain.upload", "hsm.restore")
_NEVER = ("hsm.delete", "hsm.purge", "sql.database.delete")
_RECOVERED, _WAITS_FOR_PERSON, _FINISHED_WITH_RESERVATION = 0, 5, 10
_MOST_ROUNDS = 12


class Recovery(StrEnum):
    """A recovery that runs."""

    UNDELETE = "running-undelete"
    TAKEOVER = "running-takeover"
    REBUILD = "running-rebuild"


@dataclass(frozen=True)
class Ending:
    """How a command ended, and the lab's state at that moment.

    Attributes:
        offline: the primary databases that aren't online.
        effects: how often each kind of change was made in the lab.
    """

    outcome: Outcome
    offline: tuple[str, ...]
    effects: Mapping[str, int]

    @property
    def has_finished(self) -> bool:
        return self.outcome.exit_code in (_RECOVERED, _FINISHED_WITH_RESERVATION)


@dataclass(frozen=True)
class RunningPlay:
    """One recovery with a failure.

    Attributes:
        usual: how it ends without the failure.
        failing: how it ends while the failure lasts.
        resumed: how it ends after the failure is over; `failing` if that had finished.
    """

    scene: Recovery
    failure: Failure
    usual: Ending
    failing: Ending
    resumed: Ending


def judge_run(play: RunningPlay) -> list[str]:
    """Return what is wrong with a play, each with the name of its oracle."""
    wrong = [f"{name}: {text}" for name, oracle in _ORACLES.items() for text in oracle(play)]
    return list(dict.fromkeys(wrong))


def _find_tracebacks(play: RunningPlay) -> Iterator[str]:
    for ending in (play.failing, play.resumed):
        yield from describe_crashes(ending.outcome)


def _find_unfounded_success(play: RunningPlay) -> Iterator[str]:
    """A run reports a recovery only if the databases are online."""
    for ending in (play.failing, play.resumed):
        if ending.outcome.exit_code == _RECOVERED and ending.offline:
            yield f"exit code 0, although {', '.join(ending.offline)} isn't online"


def _find_hidden_cause(play: RunningPlay) -> Iterator[str]:
    """A run that stops names the failed read."""
    outcome = play.failing.outcome
    text = f"{outcome.document} {outcome.messages}"
    if not play.failing.has_finished and not re.search(NAMES_CAUSE[play.failure.fault], text):
        yield f"exit code {outcome.exit_code} doesn't name its cause: {outcome.messages[-200:]}"


def _find_dead_end(play: RunningPlay) -> Iterator[str]:
    """Once the read works again, `resume` brings every database online."""
    outcome = play.resumed.outcome
    if not play.resumed.has_finished:
        yield f"resume ends with exit code {outcome.exit_code}: {outcome.messages[-200:]}"
    elif play.resumed.offline:
        yield f"the run has ended, and {', '.join(play.resumed.offline)} isn't online"


def _find_repeated_changes(play: RunningPlay) -> Iterator[str]:
    """A read that fails is never taken for a change that didn't happen."""
    for effect in (*_ONLY_ONCE, *_NEVER):
        count, usual = play.resumed.effects.get(effect, 0), play.usual.effects.get(effect, 0)
        if count > usual:
            yield f"{effect} was sent {count} times, and not {usual}"


_ORACLES = {
    "traceback": _find_tracebacks,
    "recovered": _find_unfounded_success,
    "cause": _find_hidden_cause,
    "resume": _find_dead_end,
    "twice": _find_repeated_changes,
}


@dataclass(frozen=True)
class _Baseline:
    """A plan, the state from which it runs, and how it ends while nothing fails."""

    plan: Path
    start: Snapshot
    recording: Recording
    ending: Ending


class RunningCampaign:
    """Runs each of some recoveries once without a fault, and then with the failures it is given."""

    def __init__(self, stage: Stage, folder: Path, recoveries: tuple[Recovery, ...]) -> None:
        self._stage, self._folder = stage, folder
        status, storage = stage.status, stage.status["storage"]
        self._hsm = status["source_hsm"]["name"]
        self._container = (
            f"https://{storage['account']}.blob.core.windows.net/{storage['container']}"
        )
        healthy = stage.save("healthy")
        self._baselines: dict[Recovery, _Baseline] = {}
        for recovery in recoveries:
            stage.restore(healthy)
            plan = self._lose_and_plan(recovery)
            start, recording = stage.save(recovery), Recording(is_replayed=False)
            ending = self._drive(plan, "run", Wire(recording))
            assert ending.has_finished, f"{recovery} fails without a fault: {ending.outcome}"
            assert not ending.offline, f"{recovery} leaves {ending.offline} offline"
            own = frozenset(request.subscription for request in recording.responses)
            recording = replace(recording, own_subscriptions=own)
            self._baselines[recovery] = _Baseline(plan, start, recording, ending)

    def list_plays(self) -> list[tuple[Recovery, Failure]]:
        """Return every failure of every recovery, in the same order in each lab."""
        return [
            (recovery, failure)
            for recovery, baseline in self._baselines.items()
            for failure in baseline.recording.list_failures()
            if failure.fault in _FAULTS
        ]

    def play(self, scene: Recovery, failure: Failure) -> RunningPlay:
        """Run a recovery while one kind of read fails. If it stops, resume it without that."""
        baseline = self._baselines[scene]
        self._stage.restore(baseline.start)
        resumed = failing = self._drive(baseline.plan, "run", Wire(baseline.recording, failure))
        if not failing.has_finished:
            resumed = self._drive(baseline.plan, "resume", Wire(Recording(is_replayed=False)))
        return RunningPlay(scene, failure, baseline.ending, failing, resumed)

    def _lose_and_plan(self, recovery: Recovery) -> Path:
        """Take an inventory, lose the HSM, wait for the outage, and return the file of the plan."""
        stage, status = self._stage, self._stage.status
        standby = ""
        if recovery is Recovery.TAKEOVER:
            standby = commands.disaster(stage.lab, "standby-built")["target"]
        stage.wait(minutes=2)
        inventory = self._folder / f"{recovery}-inventory.json"
        domain = status["security_domain"]["file"]
        files = ("--sd-file", domain, "--container-url", self._container)
        self._succeed("inventory", "--hsm", self._hsm, "--out", str(inventory), *files)
        stage.wait(minutes=1)
        inputs = {"inventory": inventory, "incident_at": utc_text(stage.now_ms)}
        commands.disaster(
            stage.lab, "hsm-deleted" if recovery is Recovery.UNDELETE else "hsm-purged"
        )
        stage.wait(minutes=11)
        place = {"source_hsm": self._hsm, "resource_group": status["resource_group"]}
        if recovery is Recovery.UNDELETE:
            runbook = "mhsm-recover-deleted"
            inputs["hsm"] = self._hsm
        elif recovery is Recovery.TAKEOVER:
            runbook = "mhsm-standby-takeover"
            inputs |= {**place, "standby_hsm": standby}
        else:
            runbook = "mhsm-full-recovery"
            inputs |= {**place, "target_hsm": "contoso--hsm-new", "location": "northeurope"}
            inputs |= {"sd_file": domain, "container_url": self._container}
            inputs["storage_identity"] = status["identity"]["id"]
        plan = self._folder / f"{recovery}.json"
        options = [f"--input={name}={value}" for name, value in inputs.items()]
        self._succeed("plan", runbook, "--no-kit", "--class", "drill", *options, "--out", str(plan))
        return plan

    def _succeed(self, *words: str) -> None:
        outcome = self._stage.run(words, Wire(Recording(is_replayed=False)))
        assert not outcome.exit_code, f"{words[0]} fails without a fault: {outcome}"

    def _drive(self, plan: Path, command: str, wire: Wire) -> Ending:
        """Start or resume a run, and answer its requests, until it ends or stops by itself."""
        run = Plan.from_json(json.loads(plan.read_bytes())).run_id
        environment = self._stage.environment
        # A run that was refused before its first record can't be resumed; it is started again.
        with Home.from_environment(environment).open() as store:
            words = (
                ("resume", run) if command == "resume" and store.exists(run) else ("run", str(plan))
            )
            folder = self._stage.scratch_folder()
            with closing(PlayedPeople(store, self._stage.status, environment, folder)) as people:
                outcome = self._stage.run(words, wire)
                for _ in range(_MOST_ROUNDS):
                    if outcome.exit_code != _WAITS_FOR_PERSON:
                        break
                    answers = people.answers
                    people.answer(read_run(store, run, people.home.clock()))
                    while people.is_ceremony_running:
                        sleep(0.05)
                        people.answer(read_run(store, run, people.home.clock()))
                    if people.answers == answers:
                        break  # it waits for something other than an approval or a ceremony
                    outcome = self._stage.run(("resume", run), wire)
        return Ending(outcome, self._list_offline(), self._count_effects())

    def _list_offline(self) -> tuple[str, ...]:
        with reading(self._stage.lab / "lab.db", self._stage.now_ms) as tx:
            # A secondary that was inaccessible for too long is reseeded by the follow-up run.
            # It is found by its name, because a late heal dissolves the failover group.
            secondaries = {group.secondary_name for group in _ESTATE.groups}
            instances = [
                key for key, doc in tx.find(sql.INSTANCES) if doc["name"] not in secondaries
            ]
            databases = [database for key in instances for _, database in sql.databases(tx, key)]
        return tuple(database["name"] for database in databases if database["status"] != "Online")

    def _count_effects(self) -> dict[str, int]:
        counts = Counter[str]()
        for effect_and_target, count in commands.effects(self._stage.lab).items():
            counts[effect_and_target.partition(" ")[0]] += count
        return dict(counts)


@contextmanager
def open_running_campaign(
    folder: Path, recoveries: tuple[Recovery, ...] = tuple(Recovery)
) -> Iterator[RunningCampaign]:
    """Start a lab with one failover group, and stop it after the block."""
    with open_stage(folder, lambda _: _ESTATE, settings={}) as stage:
        yield RunningCampaign(stage, folder, recoveries)
