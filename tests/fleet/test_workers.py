"""Three workers drive runs to their end, whatever happens to one of them or to the broker."""

import json
import shutil
import signal
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from campaigns.faults.judge import ONCE
from campaigns.fleet.stage import stage
from replay.promised.program import ROOT, Program
from replay.promised.release import RELEASED, older_ones_long, released_code, why_not
from replay.promised.story import (
    Story,
    client_environment,
    open_story,
    plain_environment,
    to_the_gate,
)
from support.brokers import RabbitMQ, Redis

from drengine.lab import commands

RUNS = 5


@pytest.mark.slow
@pytest.mark.timeout(300)  # 40 s when nobody else uses the machine
@pytest.mark.parametrize(
    "fleet", [RabbitMQ, pytest.param(Redis, marks=pytest.mark.long)], indirect=True
)
def test_runs_end_once_although_a_worker_is_killed_and_the_queue_is_lost(fleet):
    plans = fleet.plans(RUNS)
    first, *_ = [fleet.start(f"worker-{number}") for number in range(3)]
    runs = json.loads(fleet.do("fleet", "submit", *plans, "-o", "json"))["runs"]
    fleet.until(lambda: any(row.status == "waiting" for row in fleet.store.runs()))
    fleet.broker.purge()
    first.kill()
    fleet.until_over(200)
    assert fleet.effects("hsm.create") == {f"new-hsm-{number}": 1 for number in range(RUNS)}
    status = json.loads(fleet.do("fleet", "status", "--all", "-o", "json"))
    assert {run["run"]: run["status"] for run in status["runs"]} == dict.fromkeys(runs, "finished")
    assert [worker.end() for worker in fleet.workers[1:]] == [0, 0]


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("fleet", [Redis], indirect=True)
def test_status_says_who_is_needed_and_a_stopped_run_continues_when_it_is_submitted_again(fleet):
    (plan,) = fleet.plans(1)
    (run,) = json.loads(fleet.do("fleet", "submit", plan, "-o", "json"))["runs"]
    assert "new-hsm-0: waits for a worker" in fleet.do("fleet", "status")
    assert "drengine resume" not in fleet.do("status", run, code=None)
    database = fleet.env.pop("DRENGINE_DATABASE")
    assert "is in postgresql://" in fleet.do("run", plan, code=3)
    fleet.env["DRENGINE_DATABASE"] = database
    worker = fleet.start("worker")
    fleet.until(lambda: fleet.status(run) == "waiting")
    assert "another --name" in fleet.do("fleet", "worker", "--name", "worker", code=3)
    assert "Needed: security officer, for" in fleet.do("fleet", "status")
    ada = "--as", "Ada", "--role", "security-officer", "--yes"
    fleet.do("reject", run, "agree", *ada, "--reason", "no")
    fleet.until(lambda: fleet.status(run) == "stopped")
    assert f"drengine fleet submit {run}" in fleet.do("fleet", "status")
    fleet.do("fleet", "submit", run)
    fleet.until(lambda: fleet.status(run) == "waiting")
    fleet.until_over(100)
    assert fleet.effects("hsm.create") == {"new-hsm-0": 1}
    fleet.do("fleet", "drain", "worker")
    assert worker.process.wait(60) == 0


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("fleet", [Redis], indirect=True)
def test_a_frozen_worker_that_has_lost_its_run_sends_nothing_when_it_is_thawed(fleet):
    fleet.do("fleet", "submit", *fleet.plans(1))
    frozen = fleet.start("frozen")
    fleet.until(lambda: fleet.answer_all() or fleet.effects("hsm.create"))
    frozen.send(signal.SIGSTOP)
    fleet.end_sessions()
    fleet.start("other")
    fleet.until_over(200)
    heads = [row.head for row in fleet.store.runs()]
    frozen.send(signal.SIGCONT)
    assert frozen.end() == 0
    assert [row.head for row in fleet.store.runs()] == heads
    assert fleet.effects("hsm.create") == {"new-hsm-0": 1}


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", older_ones_long(RELEASED))
def test_workers_end_a_recovery_that_a_release_began_on_one_host(release, postgres):
    if reason := why_not(release) or ("" if shutil.which("redis-server") else "no Redis here"):
        pytest.skip(reason)
    with ExitStack() as ends:
        made = Path(ends.enter_context(tempfile.TemporaryDirectory(prefix="released-")))
        folder, moved = made / "story", made / "run.tar"
        folder.mkdir()
        with released_code(release) as root, open_story(root, folder) as story:
            to_the_gate(story)
            story.operator.json("journal", "export", story.run, "--out", moved, "--hand-over")
        lab = commands.up(folder / "lab", fast=True, ends_with_caller=True)
        ends.callback(commands.down, folder / "lab")
        broker = ends.enter_context(Redis(made / "broker"))
        fleet = ends.enter_context(stage(folder / "lab", made, postgres.url, broker))
        del fleet.env["DRENGINE_AUTH"]  # the run was begun with the account of 'az login'
        fleet.do("journal", "import", moved)
        fleet.do("fleet", "submit", story.run)
        fleet.start("worker")
        outside = ends.enter_context(closing(Program(ROOT, folder, plain_environment(folder))))
        env = {**client_environment(outside, folder), "DRENGINE_DATABASE": postgres.url}
        later = Story(folder, ends.enter_context(closing(Program(ROOT, folder, env))), lab)
        later.run, approved = story.run, set()

        def has_ended():
            if fleet.status(story.run) != "waiting":  # far cheaper than the command below
                return not fleet.open_runs()
            for run, step, _, roles in later.waiting():
                if fleet.status(story.run) == "waiting" and (run, step) not in approved:
                    approved.add((run, step))
                    later.approve(run, step, roles)
            return not fleet.open_runs()

        fleet.until(has_ended, 400)
        assert fleet.status(story.run) == "finished"
        assert [sum(fleet.effects(each).values()) for each in ONCE] == [1] * len(ONCE)


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("fleet", [Redis], indirect=True)
def test_workers_continue_their_runs_when_a_database_that_crashed_is_back(fleet, postgres):
    fleet.do("fleet", "submit", *fleet.plans(2))
    worker = fleet.start("worker")
    fleet.until(lambda: fleet.answer_all() or fleet.effects("hsm.create"))
    postgres.stop()
    try:
        fleet.until(lambda: "database" in worker.log.read_text().partition("\n")[2].lower())
    finally:
        postgres.start()
    with stage(fleet.home, fleet.folder, postgres.url, fleet.broker) as connected_again:
        connected_again.until_over(200)
    assert fleet.effects("hsm.create") == {"new-hsm-0": 1, "new-hsm-1": 1}
    assert worker.end() == 0
