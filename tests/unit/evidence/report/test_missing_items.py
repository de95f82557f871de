"""What the inventory has and the recovery did not bring back is counted and named."""

from support import journal_story, recovery_stories
from support.journal_story import Story, make_plan

from drengine.engine.state.records import RecordType as R
from drengine.estate.recovery.outcome import Verdict
from drengine.evidence.report.render import render_html

LEAVER = ["/", "role", "the-leaver"]
DROPPED = {"instance": "mi-a", "name": "scratch", "status": "not listed"}


def test_keys_and_roles_that_a_younger_backup_lacks_are_counted_and_named(store, collect_facts):
    keys = {**recovery_stories.KEYS, "gone": [{"name": "retired", "version": "7"}]}
    story = Story(store, make_plan())
    found = collect_facts(
        recovery_stories.recover(
            story, keys=keys, roles={**recovery_stories.ROLES, "gone": [LEAVER]}
        )
    )
    there, page = len(found.keys), render_html(found)
    assert found.verdict is Verdict.RECOVERED
    assert f"{there} of {there + 1} key versions" in page
    assert "in the inventory is present" not in page
    assert "retired/7" in render_html(found)
    assert "the-leaver" in render_html(found)


def attested(store, monkeypatch, evidence):
    """Return a recovery whose last proof failed with this evidence, and that two people accept."""
    story = Story(store, make_plan())
    reads = story.reads

    def fails_at_the_end(step, run=None, **more):
        if step != "prove-databases":
            return reads(step, run, **more)
        story.cleared(step).say(R.ANSWER_DONE, step, outputs={})
        story.say(
            R.STEP_FAILED, step, error=journal_story.error("gone"), findings=[], evidence=evidence
        )
        said = {"evidence": "ab" * 32, "reason": "CHG-7", "first": "operator:ada"}
        return story.say(R.STEP_ATTESTED, step, actor="operator:bob", **said)

    monkeypatch.setattr(story, "reads", fails_at_the_end)
    return recovery_stories.recover(story)


def test_a_database_that_two_people_confirm_as_dropped_is_named_and_fails_no_recovery(
    store, collect_facts, monkeypatch
):
    rows = [*recovery_stories.DATABASES["databases"], DROPPED]
    evidence = {"databases": rows, "dropped": [{"name": "mi-a/scratch"}]}
    found = collect_facts(attested(store, monkeypatch, evidence))
    assert found.verdict is Verdict.RECOVERED
    assert "mi-a/scratch" in next(each.detail for each in found.criteria if each.id == "D1")
    (accepted,) = (each for each in found.deviations if each.kind == "step attested")
    assert accepted.text.endswith(f"{'ab' * 32}: CHG-7")


def test_two_people_make_no_recovery_of_a_database_that_went_during_the_run(
    store, collect_facts, monkeypatch
):
    evidence = {"databases": [*recovery_stories.DATABASES["databases"], DROPPED]}
    assert collect_facts(attested(store, monkeypatch, evidence)).verdict is Verdict.NOT_RECOVERED


def test_a_lost_copy_is_known_although_another_proof_is_missing(store, collect_facts, monkeypatch):
    story = Story(store, make_plan())
    monkeypatch.setattr(story, "child", lambda *_: story)
    lost = {**recovery_stories.DATABASES, "lost_copies": [{"instance": "mi-b", "name": "pay"}]}
    assert collect_facts(recovery_stories.recover(story, databases=lost)).lost_copies
