"""Whatever people approve, override or interrupt, no request leaves without its approvals.

`tests/campaigns/gates` has the rules. `make gates` plays many more seeds, and a failure prints the
command that replays it.
"""

import pytest
from campaigns.gates.graphs import SHIPPED
from campaigns.gates.play import SHIPPED_EVERY, play_all

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

EVENTS = (
    *("gate.approved", "gate.rejected", "voided by expiry", "voided by a revocation"),
    *("skipped by a person", "outcome.found", "outcome.absent", "run.paused", "killed"),
    *("answer.lost", "answer.refused", "gate passed through", "guarded command"),
    *("a marked step passes", "a marked step fails", "a marked step has more to send"),
    *("request behind a parent's indirect gate", "guarded request of a grandchild"),
    *("later request under an expired approval", "protective request without a renewal"),
    *("expire while children run", "revoke while children run", "mark while children run"),
    *("followed at an open gate", "answered while the process waits"),
    *("advised approve", "advised resolve", "advised continue", "advised --set"),
)
"""What the generated sample must reach, or it would prove too little."""


def test_no_shipped_runbook_sends_a_request_without_its_approvals():
    problems, events = play_all(range(0, len(SHIPPED) * SHIPPED_EVERY, SHIPPED_EVERY))
    assert problems == []
    assert [name for name in SHIPPED if not events[name]] == []


def test_no_generated_runbook_sends_a_request_without_its_approvals():
    seeds = [seed for seed in range(100) if seed % SHIPPED_EVERY]
    problems, events = play_all([*seeds, 133, 195])  # few seeds reach `advised --set`
    assert problems == []
    assert [event for event in EVENTS if not events[event]] == []
