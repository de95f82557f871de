"""A report lists each override with its person and reason."""

from support import journal_story
from support.journal_story import Story, make_plan
from support.sent_records import unknown

from drengine.common.ids import child_id
from drengine.engine.state.records import RecordType as R
from drengine.evidence.report.render import render_html, render_markdown

ADA, BOB = "operator:ada", "operator:bob"


def test_every_override_is_listed_also_in_a_child_run(store, collect_facts):
    story = Story(store, make_plan()).create()
    story.say(R.STEP_SKIPPED, "grant-roles", reason="its `when` is false")
    story.say(R.STEP_SKIPPED, "preflight", actor=ADA, by=ADA, reason="checked yesterday")
    story.say(R.STEP_MARKED, "create-hsm", actor=ADA, evidence="e" * 64, reason="in the portal")
    story.say(R.STEP_FAILED, "create-hsm", error=journal_story.error("it differs"))
    confirmation = {"evidence": "e" * 64, "first": ADA, "outputs": {"uri": "<there>"}}
    story.say(R.STEP_ATTESTED, "create-hsm", actor=BOB, reason="saw it too", **confirmation)
    story.say(R.NOTE, "create-hsm", actor=ADA, reason="forgot it", added_outputs={"id": "17"})

    group = journal_story.GROUPS[0]
    child = child_id(child_id(story.run, "repoint"), group["name"])
    story.begin("repoint").say(R.GUARDS_HELD, "repoint").say(R.FANOUT_BEGUN, "repoint")
    story.say(R.CHILD_STARTED, "repoint", name=group["name"], run=child, item=group)
    story.create(
        child, text=journal_story.CHILD, path=("repoint",), item=group, parent=story.run, inputs={}
    )
    for step, outcome in (("add-key", R.OUTCOME_FOUND), ("set-protector", R.OUTCOME_ABSENT)):
        for kind, body in unknown(step):
            story.say(kind, chain=child, **body)
        story.say(outcome, step, chain=child, actor=BOB, reason="read the log")

    collected = collect_facts(story)
    assert [
        (override.run, override.step, override.kind, override.actor, override.outputs)
        for override in collected.overrides
    ] == [
        (story.run, "preflight", "skipped", ADA, {}),
        (story.run, "create-hsm", "marked as done", ADA, {}),
        (story.run, "create-hsm", "confirmed as done", BOB, {"uri": "<there>"}),
        (story.run, "create-hsm", "outputs added", ADA, {"id": "17"}),
        (child, "add-key", "resolved as found", BOB, {}),
        (child, "set-protector", "resolved as absent", BOB, {}),
    ]
    html = render_html(collected)
    for page in (html, render_markdown(collected)):
        listed = page.partition("Overrides")[2]
        for text in ("checked yesterday", "in the portal", "saw it too", "id=17", "read the log"):
            assert text in listed
    assert "uri=&lt;there&gt;" in html
