"""A worker leaves a run while Azure works, and another process continues as if nothing were."""

import statistics

import pytest
from campaigns.simulation import hosts
from campaigns.simulation.verdict import judge
from campaigns.simulation.world import simulate

from drengine.common.ids import RunId
from drengine.driver.chain import Chain
from drengine.driver.environment import BUSY, NEVER, Turn

ROOT, CHILD = RunId("r-1"), RunId("r-1/a")


def test_a_run_is_left_until_the_first_of_its_children_is_due():
    turn = Turn(idle_ms=10_000, ends=float("inf"))
    turn.note(ROOT, 90_000)
    turn.note(CHILD, 30_000)
    assert not turn.is_over(20_001)
    assert turn.is_over(20_000)
    assert turn.due_ms == 30_000


def test_a_run_is_not_left_while_something_is_under_way():
    turn = Turn(idle_ms=10_000, ends=float("inf"))
    turn.note(ROOT, 90_000)
    turn.note(CHILD, BUSY)
    assert not turn.is_over(0)
    turn.forget(CHILD)
    assert turn.is_over(0)


def test_a_run_whose_last_child_has_just_ended_is_not_left_for_ever():
    turn = Turn(idle_ms=10_000, ends=0)
    turn.note(ROOT, NEVER)
    turn.note(CHILD, BUSY)
    turn.forget(CHILD)
    assert not turn.is_over(0)


def test_a_turn_that_is_up_ends_only_when_nothing_is_under_way():
    turn = Turn(idle_ms=10_000, ends=0)
    turn.note(ROOT, BUSY)
    assert not turn.is_over(5)
    turn.note(ROOT, 7)
    assert turn.is_over(5)
    assert turn.due_ms == 7


def test_a_run_is_left_when_its_wait_begins_and_not_when_that_is_over(monkeypatch):
    left_for, append = [], Chain.append

    def noted(chain, kind, body, *more):
        record = append(chain, kind, body, *more)
        if "until" in body and "/" not in chain.run:
            left_for.append(body["until"] - record.at_ms)
        return record

    monkeypatch.setattr(Chain, "append", noted)
    monkeypatch.setattr(hosts, "IDLE_MS", 2_000)
    simulate(0)
    assert statistics.median(left_for) >= 1_000


@pytest.mark.slow
@pytest.mark.parametrize(("idle_ms", "ends"), [(2_000, float("inf")), (10**9, 0)])
def test_runs_that_are_left_again_and_again_do_nothing_twice(monkeypatch, idle_ms, ends):
    monkeypatch.setattr(hosts, "IDLE_MS", idle_ms)
    monkeypatch.setattr(hosts, "Turn", lambda *_: Turn(idle_ms, ends))
    stories = [simulate(seed) for seed in range(12)]
    problems = [problem for story in stories for problem in judge(story)]
    assert [each for each in problems if not each.endswith("interrupted")] == []
    assert sum(story.stop_reasons.count("interrupted") for story in stories) > 12
