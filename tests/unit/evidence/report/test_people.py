from dataclasses import replace

import pytest
from support import recovery_stories
from support.journal_story import Story, make_plan

from drengine.common.times import utc_ms
from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.approval import Standing
from drengine.engine.trust.dsse import IN_TOTO, Envelope, Signature
from drengine.estate.recovery.outcome import Holds
from drengine.evidence.controls import supports_of
from drengine.evidence.facts.collect import collect
from drengine.evidence.report.people import people_of
from drengine.evidence.report.render import render_html
from drengine.evidence.report.run_paragraph import summary_of
from drengine.runbook.types.plan import DerivedStep


def approved_criterion(facts):
    return next(c for c in facts.criteria if c.id == "G1")


def test_every_request_is_an_entry_of_its_own_with_its_own_facts(troubled_run, collect_facts):
    gates = [g for g in collect_facts(troubled_run).gates if g.step == "approve-restore"]
    assert [g.outcome for g in gates] == ["voided", "rejected", "approved"]
    assert gates[0].why == "changed since the approval: backup"
    assert gates[0].facts == recovery_stories.BACKUP
    assert [d.actor for d in gates[2].decisions] == list(recovery_stories.TWO)
    assert all(d.is_simulated for g in gates for d in g.decisions)


def test_a_real_person_is_not_called_simulated(store, collect_facts):
    story = Story(store, make_plan()).create().gate("approve-create", approvers=("approver:alice",))
    (gate,) = collect_facts(story).gates
    assert not gate.decisions[0].is_simulated


def test_a_standing_approval_says_who_gave_it_and_until_when(store, collect_facts):
    standing = Standing(
        runbook={"name": "mhsm-standby-refresh", "sha256": "0" * 64},
        step="approve-create",
        inputs={"source_hsm": "contoso"},
        lab=True,
        by="ada",
        role="security-officer",
        reason="each night",
        issued_ms=utc_ms("2026-11-01T08:00:00.000Z"),
        expires_ms=utc_ms("2027-06-30T00:00:00.000Z"),
        nonce="a" * 32,
    )
    envelope = Envelope(IN_TOTO, standing.to_bytes(), (Signature("ab" * 32, b"unread"),)).to_json()
    story = Story(store, make_plan()).create().ask("approve-create")
    gate = story.states[story.run].steps["approve-create"].gate
    asked = {"request_seq": gate.seq, "digest": gate.digest, "reason": "each night", "role": ""}
    story.say(
        *(R.GATE_APPROVED, "approve-create"), actor="approver:ada", envelope=envelope, **asked
    )
    found = collect_facts(story)
    terms = "signed 2026-11-01T08:00:00Z, valid until 2027-06-30T00:00:00Z"
    assert found.gates[0].decisions[0].standing == terms
    assert f"Approved beforehand by ada: {terms}." in summary_of(found)
    assert "Approved by ada" not in summary_of(found)
    assert people_of(found)[1].did.startswith(f"approved by a standing approval, {terms}: ")


def test_points_of_no_return_are_approved_before_they_are_sent(plain_run, collect_facts):
    points = collect_facts(plain_run).points_of_no_return
    assert [(p.step, p.gates, p.approved) for p in points] == [
        ("create-hsm", ("approve-create",), True),
        ("restore", ("approve-restore",), True),
    ]


def test_an_approval_after_the_send_does_not_count(store, collect_facts):
    story = Story(store, make_plan()).create()
    story.ask("approve-create").running("create-hsm").approve("approve-create").passed(
        "approve-create"
    )
    found = collect_facts(story)
    assert [p.approved for p in found.points_of_no_return] == [False]
    assert approved_criterion(found).holds is Holds.NO


def test_a_point_of_no_return_without_a_gate_is_named_and_neither_approved_nor_a_failure(
    store, collect_facts
):
    plan = make_plan()
    root = replace(plan.root, derived=(DerivedStep("upload", irreversible="${true}"),))
    story = Story(store, replace(plan, root=root)).create().gate("approve-create")
    found = collect_facts(story.does("create-hsm", 3).running("upload"))
    assert [(p.step, p.approved) for p in found.points_of_no_return] == [
        ("create-hsm", True),
        ("upload", False),
    ]
    criterion = approved_criterion(found)
    assert criterion.holds is Holds.NOT_ASKED
    assert criterion.detail == f"1 of 2; the runbook has no gate right before: {story.run} upload"


def test_one_approver_twice_is_one_approval(store, collect_facts):
    story = Story(store, make_plan()).create()
    story.ask("approve-restore", 2, recovery_stories.BACKUP)
    for _ in range(2):
        story.wait(1).approve("approve-restore", "approver:alice")
    story.passed("approve-restore").running("restore")
    assert approved_criterion(collect_facts(story)).holds is Holds.NO


def test_a_voided_approval_does_not_allow_a_send(store, collect_facts):
    story = Story(store, make_plan()).create().gate("approve-create")
    story.say(R.GATE_VOIDED, "approve-create", why="changed").running("create-hsm")
    assert approved_criterion(collect_facts(story)).holds is Holds.NO


def test_a_step_that_these_inputs_make_reversible_is_no_point_of_no_return(store, collect_facts):
    plan = make_plan(protects_sql=False)
    story = Story(store, plan).create().gate("approve-create").does("create-hsm", 3)
    found = collect_facts(story)
    assert found.points_of_no_return == ()
    assert approved_criterion(found).holds is Holds.NOT_ASKED


def test_the_initiator_who_approves_is_a_deviation(store, collect_facts):
    story = Story(store, make_plan(), initiator="operator:alice").create()
    story.gate("approve-create", approvers=("approver:alice",))
    assert [d.kind for d in collect_facts(story).deviations] == ["own approval"]


@pytest.fixture
def bob_is_root(forging, tmp_path):
    """Approvers of whom one has the account that begins the runs."""
    return forging.Signers(tmp_path / "trust", {"bob": ("root",)}, ("security-officer",))


def begun_by_root(store, cast):
    plan = make_plan(lab=False)  # a lab shows nothing about people
    return Story(store, plan, initiator="operator:root", cast=cast).create()


def shown(facts, control):
    return next(each for each in supports_of(facts) if each.control.id == control)


def test_whoever_has_the_account_that_began_the_run_is_the_initiator(
    store, collect_facts, bob_is_root
):
    story = begun_by_root(store, bob_is_root)
    story.gate("approve-create", approvers=("simulated:approver:bob",))
    found = collect_facts(story)
    assert found.gates[0].decisions[0].by_initiator is True
    assert [d.kind for d in found.deviations] == ["own approval"]
    assert not shown(found, "AC-5").is_tested
    assert not shown(found, "A.5.3").is_tested


def test_whoever_has_another_account_is_another_person(store, collect_facts, bob_is_root):
    story = begun_by_root(store, bob_is_root)
    found = collect_facts(story.gate("approve-create"))
    assert found.gates[0].decisions[0].by_initiator is False
    assert found.deviations == ()
    assert shown(found, "AC-5").is_tested


@pytest.mark.parametrize("kind", ["none", "of another run"])
def test_without_the_register_of_the_run_two_names_show_nothing(
    store, read_journals, bob_is_root, kind
):
    story = begun_by_root(store, bob_is_root).gate("approve-create")
    other = {"none": None, "of another run": {**story.register, "people": []}}[kind]
    found = collect(story.plan, read_journals(store), other)
    assert found.gates[0].decisions[0].by_initiator is None
    assert not shown(found, "AC-5").is_tested
    assert "no register tells whose accounts they are" in render_html(found)


def test_break_glass_is_a_deviation_that_says_which_rules_it_set_aside(
    store, collect_facts, bob_is_root
):
    story = begun_by_root(store, bob_is_root)
    story.ask("approve-create", 2, roles=("incident-commander",), break_glass=True)
    story.break_glass("approve-create", "simulated:approver:bob").passed("approve-create")
    found = collect_facts(story)
    assert [d.kind for d in found.deviations] == ["own approval", "break-glass"]
    told = found.deviations[1].text
    assert "2 people were asked for" in told
    assert "not incident-commander" in told
    assert "began the run" in told
    for control in ("AC-5", "A.5.3", "AC-3(2)"):
        assert not shown(found, control).is_tested, control
    page = render_html(found)
    assert "BREAK-GLASS" in page
    assert "who began the run" in page


def test_break_glass_by_another_than_who_began_counts_against_separation_too(
    store, collect_facts, bob_is_root
):
    story = begun_by_root(store, bob_is_root)
    story.ask("approve-create", break_glass=True)
    story.break_glass("approve-create", "simulated:approver:alice").passed("approve-create")
    support = shown(collect_facts(story), "AC-5")
    assert not support.is_tested
    assert support.missing[:1] == (
        "break-glass asks no one else: approve-create by simulated:approver:alice",
    )


def test_a_gate_that_two_passed_does_not_excuse_one_that_needed_two(store, collect_facts):
    story = Story(store, make_plan()).create()
    story.ask("approve-create", 2, break_glass=True)
    story.break_glass("approve-create", "approver:alice").passed("approve-create")
    story.gate("approve-restore", approvers=("approver:alice", "approver:carol"))
    assert not shown(collect_facts(story), "AC-3(2)").is_tested


def test_a_delivery_by_who_began_is_told_as_work_and_not_as_a_fault(store, collect_facts):
    story = Story(store, make_plan(), initiator="operator:erin").create()
    page = render_html(collect_facts(story.deliver("blob")))
    people = page.split("<h2>People and approvals</h2>")[1].split("</table>")[0]
    assert "delivered Combine the quorum" in people
    assert 'data-name="Independent of the initiator">no<' not in people


@pytest.mark.parametrize("ceremony", ["combine", "contribute", ""])
def test_a_delivery_says_how_it_was_made(store, collect_facts, ceremony):
    more = {"ceremony": ceremony} if ceremony else {}
    story = Story(store, make_plan()).create().deliver("blob", **more)
    (delivery,) = collect_facts(story).deliveries
    assert (delivery.ceremony, delivery.outcome, delivery.size_bytes) == (
        ceremony,
        "accepted",
        8123,
    )
    assert delivery.is_simulated


def test_a_delivery_of_an_ended_generation_is_voided(troubled_run, collect_facts):
    assert [d.outcome for d in collect_facts(troubled_run).deliveries] == ["voided", "accepted"]
