"""The record attributes a risk to an approver only if their request showed it."""

import json
from dataclasses import replace

import pytest
from support.journal_story import Story, finding, make_plan
from support.memory_store import MemoryStore
from support.snapshots import PIPE, WIDE, screen_text

from drengine.cli import output
from drengine.cli.decisions.request_text import render_request
from drengine.common.cautions import Audience, Cause, select_cautions
from drengine.evidence.bundle.folder import read_sources
from drengine.evidence.report.risks import list_accepted_risks, list_known_risks
from drengine.runs.decisions.offline import parse_request, request_document
from drengine.runs.decisions.question import StepQuestion
from drengine.runs.status.view import read_run

GATE = "approve-create"


def warning(cause):
    return finding("rule", f"<{cause}>", "warn") | {"facts": {"warning_cause": cause}}


def approve(causes):
    """Return the request as a file has it, and the facts of the run after its approval."""
    store = MemoryStore()
    story = Story(store, make_plan()).create().reads("preflight")
    story.ask(GATE, findings=[*map(warning, causes)])
    document = request_document(StepQuestion(read_run(store, story.run), story.run, GATE), store)
    request = parse_request(json.loads(json.dumps(document)), "the request")
    story.approve(GATE).passed(GATE)
    return request, read_sources(store, story.run).facts()


def accepted_in(facts):
    return [risk.warning.message for risk in list_accepted_risks(facts)]


@pytest.mark.parametrize("layout", [WIDE, PIPE], ids=["terminal", "pipe"])
@pytest.mark.parametrize("is_operator", [True, False], ids=["at the run's terminal", "in a file"])
def test_the_request_shows_each_accepted_risk_even_if_the_operator_has_seen_it(layout, is_operator):
    request, facts = approve([*map(str, Cause), "of a plugin"])
    output.unseen(select_cautions(request.screen.cautions, Audience.EVERYONE))
    screen = screen_text(render_request(request, layout, is_operator=is_operator))
    accepted = accepted_in(facts)
    assert "<listener-down>." in accepted
    assert "<unknown-failover>." not in accepted, "only the details have it"
    assert [risk for risk in accepted if risk not in " ".join(screen.split())] == []


def test_a_risk_that_an_earlier_release_may_have_left_out_has_no_name():
    _, facts = approve(["listener-down", "data-loss"])
    earlier = replace(facts, runs=(replace(facts.runs[0], releases=("0.8.0",)),))
    assert accepted_in(earlier) == []
    assert list_known_risks(earlier) == ["<listener-down>.", "<data-loss>."]
    assert list_known_risks(facts) == []


def test_a_standing_approval_accepts_no_risk():
    _, facts = approve(["data-loss"])
    (gate,) = facts.gates
    standing = replace(gate.decisions[0], standing="signed last week")
    facts = replace(facts, gates=(replace(gate, decisions=(standing,)),))
    assert (accepted_in(facts), list_known_risks(facts)) == ([], ["<data-loss>."])
