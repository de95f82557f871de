"""How a rehearsal is timed and judged, and which controls it supports."""

from dataclasses import replace

import pytest
from support.journal_story import MINUTE, Story, make_plan
from support.recovery_stories import KEYS

from drengine.engine.state.records import RecordType as R
from drengine.estate.recovery.backup_proof import BACKUP_PROOF, BackupProof, NewerVersion
from drengine.estate.recovery.outcome import Reached, Verdict
from drengine.estate.recovery.rows import Health
from drengine.evidence.controls import supports_of
from drengine.evidence.event.identity import Event, EventRole, EventRun
from drengine.evidence.event.result import judge_run
from drengine.evidence.facts.rehearsal import NO_SWITCH
from drengine.evidence.period.events import CANCELLED_EARLY, describe_event
from drengine.evidence.report.compare import scenarios_of
from drengine.evidence.report.exports import junit_of
from drengine.evidence.report.render import describe_verdict
from drengine.evidence.report.run_paragraph import summary_of
from drengine.runbook.types.runbook import RunClass

ACTIONS = {
    "restore": "hsm.restore",
    "prove-keys": "proof.keys",
    "prove-copy": "proof.copy",
    "delete-backups": "backup.delete_copy",
}
RUNBOOK = """\
apiVersion: drengine/v1
kind: Runbook
name: own-rehearsal
title: Rehearse
inputs:
  target_hsm: {type: hsm_name}
steps:
  - id: approve
    gate: {approvals: 1, facts: [target], ask: "Create the copy?"}
""" + "".join(f"  - {{id: {step}, action: {action}}}\n" for step, action in ACTIONS.items())

FOLDER = "mhsm-contoso-2026112202"
SIX_HOURS_BEFORE_THE_PLAN = "2026-11-22T03:58:00Z"
WHOLE = BackupProof(FOLDER, by_use=3, by_public_key=1)
ROTATED = replace(WHOLE, loss=(NewerVersion("payments", "ab" * 16),))
IN_USE = replace(WHOLE, loss=(NewerVersion("tde", "cd" * 16, ("SQL managed instance mi-a",)),))
USE_UNKNOWN = replace(ROTATED, use_unknown=("a subscription can't be read",))
ABOUT_BACKUPS = {"Art. 12(2)", "A.8.13", "CP-9", "CP-9(1)"}
ABOUT_OBJECTIVES = {"Art. 12(6)", "CC9.1", "A.5.30"}


@pytest.fixture
def begin(store):
    """Return a rehearsal that was approved after five hours. `backup=None` is an earlier one."""

    def build(*, backup="latest", rto_minutes=60, rpo_minutes=720, lab=False):
        inputs = {"backup": backup} if backup else {}
        plan = make_plan(root=RUNBOOK, lab=lab, taken_at=SIX_HOURS_BEFORE_THE_PLAN, **inputs)
        if backup != "latest":
            plan = replace(plan, root=replace(plan.root, discovery={}))
        rpo_ms = rpo_minutes * MINUTE if backup else None
        objectives = {"rto_ms": rto_minutes * MINUTE, "rpo_ms": rpo_ms}
        story = Story(store, plan).create(text=RUNBOOK, objectives=objectives, actions=ACTIONS)
        return story.gate("approve", 300)

    return build


@pytest.fixture
def rehearse(begin, collect_facts):
    """Return the facts of a rehearsal that proves its keys in 31 minutes, and cleans up in 90."""

    def build(proof=WHOLE, **terms):
        story = begin(**terms).does("restore", 30).reads("prove-keys", evidence=KEYS)
        story.reads("prove-copy", outputs={BACKUP_PROOF: proof.to_json()} if proof else {})
        return collect_facts(story.does("delete-backups", 90).say(R.RUN_FINISHED, why="done"))

    return build


def test_the_time_runs_from_the_approval_to_the_proof_and_the_age_is_that_at_the_plan(rehearse):
    facts = rehearse()
    assert (facts.rto.actual_ms, facts.rpo.actual_ms) == (31 * MINUTE, 360 * MINUTE)
    assert (facts.rto.result, facts.rpo.result) == ("met for the keys", "met")
    assert judge_run(facts).to_json()["rehearsal"] == {
        "backup": FOLDER,
        "backup_age_ms": 360 * MINUTE,
        "is_restored": True,
        "proof": WHOLE.to_json(),
        "custodians": [],
        "keys_proved_after_ms": 31 * MINUTE,
    }


@pytest.mark.parametrize(
    ("terms", "verdict", "health", "has_failed"),
    [
        ({}, Verdict.RECOVERED, Health.GOOD, False),
        ({"proof": ROTATED}, Verdict.RECOVERED, Health.GOOD, False),
        ({"proof": USE_UNKNOWN}, Verdict.RECOVERED, Health.AT_RISK, False),
        ({"proof": IN_USE}, Verdict.NOT_RECOVERED, Health.DOWN, True),
        ({"proof": None}, Verdict.NOT_RECOVERED, Health.DOWN, True),
        ({"rto_minutes": 30}, Verdict.OBJECTIVE_MISSED, Health.AT_RISK, True),
        ({"rpo_minutes": 359}, Verdict.OBJECTIVE_MISSED, Health.AT_RISK, True),
        ({"backup": "new", "proof": None, "rpo_minutes": 1}, Verdict.RECOVERED, Health.GOOD, False),
    ],
)
def test_only_a_missed_objective_or_a_doubtful_protector_spoils_the_result(
    rehearse, terms, verdict, health, has_failed
):
    facts = rehearse(**terms)
    judgement = judge_run(facts)
    assert (facts.verdict, judgement.health, judgement.has_failed) == (verdict, health, has_failed)
    assert (b"<failure" in junit_of(facts)) is has_failed
    assert "recovered" not in judgement.headline + summary_of(facts)
    assert ("rehearsal passed" in judgement.headline) is (health is Health.GOOD)
    assert "rebuilt" not in summary_of(facts)
    (scenario,) = scenarios_of([facts])
    assert scenario["result"] == describe_verdict(facts, None) == judgement.verdict


@pytest.mark.parametrize(
    ("terms", "tested"),
    [
        ({}, ABOUT_BACKUPS | ABOUT_OBJECTIVES),
        ({"proof": ROTATED}, ABOUT_BACKUPS | ABOUT_OBJECTIVES),
        ({"rto_minutes": 30}, ABOUT_BACKUPS | {"CC9.1"}),
        ({"proof": IN_USE}, set()),
        ({"backup": "new", "proof": None}, set()),
        ({"lab": True}, set()),
    ],
)
def test_only_a_stored_backup_that_was_proved_in_azure_supports_its_controls(
    rehearse, terms, tested
):
    supports = {support.control.id: support for support in supports_of(rehearse(**terms))}
    watched = ABOUT_BACKUPS | ABOUT_OBJECTIVES | {"CP-7", "CP-10", "Art. 25(2)(c)"}
    assert {name for name in watched if supports[name].is_tested} == tested
    assert all(NO_SWITCH in supports[name].missing for name in ABOUT_OBJECTIVES)


def test_an_earlier_rehearsal_keeps_its_time_and_claims_no_stored_backup(rehearse):
    facts = rehearse(backup=None, proof=None, rto_minutes=600)
    assert (facts.rehearsal, facts.rto.from_ms) == (None, facts.created.at_ms)
    assert (facts.rpo.actual_ms, facts.rpo.reached) == (None, Reached.NO_TARGET)
    assert "B1" not in {criterion.id for criterion in facts.criteria}


def test_a_cancelled_rehearsal_names_the_cause_and_shows_no_time(begin, collect_facts):
    story = begin().say(R.RUN_CANCELLED, actor="operator:dana", reason="no custodians")
    judgement = judge_run(collect_facts(story))
    assert (judgement.is_down, judgement.recovery_ms) == (True, None)
    assert "no custodians" in dict(judgement.remarks)["Cause"]
    assert judgement.rehearsal["is_restored"] is False


def describe(facts):
    member = EventRun(facts.run, EventRole.OTHER, facts.created.at_ms)
    return describe_event(Event(facts.run, [member], RunClass.DRILL, facts.is_lab), [facts])


def test_the_row_of_a_rehearsal_has_passed_without_being_protected_again(rehearse):
    row = describe(rehearse())
    assert (row.category, row.headline, row.health) == ("test", "rehearsal passed", Health.GOOD)
    assert (row.recovery_time.actual_ms, row.recovery_time.is_for_keys) == (31 * MINUTE, True)
    assert row.backup_age.actual_ms == 360 * MINUTE


@pytest.mark.parametrize(
    ("has_failed_step", "expected"),
    [(False, ("cancelled", 1, CANCELLED_EARLY)), (True, ("finished", 0, "rehearsal not passed"))],
)
def test_a_rehearsal_that_ended_after_a_failed_step_was_not_called_off(
    begin, collect_facts, has_failed_step, expected
):
    story = begin()
    if has_failed_step:
        story.begin("restore")
        story.say(R.STEP_FAILED, "restore", error={"message": "the backup is damaged"})
    row = describe(collect_facts(story.say(R.RUN_CANCELLED, reason="enough")))
    assert (row.end, row.cancelled_runs, row.result) == expected
