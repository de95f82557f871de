"""verify.py accepts each start and end of an RTO that drengine measures, and no other."""

import json
from dataclasses import asdict, replace

import pytest
from support import recovery_stories
from support.journal_story import make_plan

from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.trust_folder import read_trust
from drengine.estate.recovery.outside_work import OutsideWork
from drengine.evidence.bundle.verify_bundle import verify_bundle

RUNBOOK = """\
apiVersion: drengine/v1
kind: Runbook
name: undelete
title: Undelete
steps:
  - {id: first, action: sql.key_access}
  - {id: ask, gate: {ask: "Recover?"}}
  - {id: keys, action: hsm.recover_deleted}
  - {id: databases, action: proof.databases}
"""


def restored_by_others(story):
    work = OutsideWork("hsm.recover_deleted", "prod", None, story.now)
    story.say(R.NOTE, outside_work=[asdict(work)]).wait(1).say(R.NOTE, is_serving=True)
    return "to_ms"


def lost_again(story):
    story.say(R.GATE_VOIDED, "ask", why="the facts changed", may_be_new_outage=True)
    return "from_ms"


@pytest.mark.parametrize("event", [restored_by_others, lost_again])
def test_both_verifiers_accept_an_rto_that_starts_or_ends_at_an_event(
    make_bundle, signers, verify_standalone, tmp_path, event
):
    expected = {}

    def tale(story):
        story.create(text=RUNBOOK).reads("first").ask("ask").wait(5)
        member = event(story)
        expected[member] = list(story.store.read(story.run))[-1].at_ms
        story.wait(5)
        if member == "from_ms":
            story.ask("ask")
        story.approve("ask").passed("ask")
        story.begin("keys").say(R.PROBE_PRESENT, "keys", why="", outputs={}).proved("keys")
        story.reads("databases", evidence=recovery_stories.DATABASES)
        story.say(R.RUN_FINISHED, why="done")

    plan = make_plan(root=RUNBOOK)
    bundle = make_bundle(tmp_path, tale, replace(plan, summary={**plan.summary, "recovers": True}))
    assert expected.items() <= json.loads((bundle / "facts.json").read_bytes())["rto"].items()
    assert verify_bundle(bundle, read_trust(signers.trust)).problems == ()
    script = verify_standalone(bundle, signers.trust)
    assert script.returncode == 0, script.stdout


@pytest.mark.parametrize(
    ("member", "shift_ms", "failure"),
    [("from_ms", 1_800_001, "RTO begins after work"), ("to_ms", -1, "at which the RTO ends")],
)
def test_an_rto_that_no_record_confirms_is_refused(forger, member, shift_ms, failure):
    def shorten(facts):
        moved = {member: getattr(facts.rto, member) + shift_ms}
        actual_ms = facts.rto.actual_ms - abs(shift_ms)
        return replace(facts, rto=replace(facts.rto, actual_ms=actual_ms, **moved))

    forger.rebuild(change=shorten)
    assert failure in forger.alone().stdout
