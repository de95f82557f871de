"""What the engine does with signed decisions: every condition of a valid approval."""

import pytest

from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.trust_folder import ApproverRegister
from drengine.runbook.types.runbook import RunClass

HOUR = 3_600_000


def assert_refused(record, *words):
    assert record.type is R.NOTE, record.body
    for word in words:
        assert word in record.body["why"], record.body["why"]


def test_a_signed_approval_is_recorded_with_its_envelope(gated_run):
    ada, bruno = gated_run.people
    record = gated_run.decide(ada)
    assert record.type is R.GATE_APPROVED
    assert record.actor == "approver:ada"
    assert record.body["signer"] == ada.key.keyid
    assert record.body["envelope"]["payloadType"] == "application/vnd.in-toto+json"
    assert gated_run.gate.expires_ms == gated_run.clock.now + HOUR
    assert not gated_run.gate.suffices(2)
    gated_run.decide(bruno)
    assert gated_run.gate.suffices(2)


def test_an_unsigned_decision_does_not_count(gated_run):
    said, _ = gated_run.say(gated_run.people[0])
    assert_refused(gated_run.send(gated_run.people[0], said, None), "DSSE envelope")


def test_a_key_that_nobody_enrolled_does_not_count(gated_run, make_person):
    assert_refused(
        gated_run.decide(make_person("mallory", "security-officer")),
        "not in the run's trust folder",
    )


def test_another_ones_signature_under_a_known_key_id_does_not_verify(gated_run, make_person):
    ada = gated_run.people[0]
    said, envelope = gated_run.say(ada, signer=make_person("mallory").signer)
    envelope["signatures"][0]["keyid"] = ada.key.keyid
    assert_refused(gated_run.send(ada, said, envelope), "does not verify")


def test_one_person_counts_once(gated_run):
    ada = gated_run.people[0]
    gated_run.decide(ada)
    gated_run.decide(ada)
    assert gated_run.gate.approvers == ("approver:ada",)


def test_a_person_cannot_sign_under_another_name(gated_run):
    ada = gated_run.people[0]
    said, envelope = gated_run.say(ada, by="bruno")
    assert_refused(
        gated_run.send(ada, said, envelope, actor="approver:bruno"), "names 'bruno'", "ada's"
    )
    said, envelope = gated_run.say(ada, nonce="e" * 32)
    assert_refused(gated_run.send(ada, said, envelope, actor="approver:bruno"), "approver:ada")


@pytest.mark.parametrize(
    ("change", "word"),
    [
        ({"run": "r-000000000000"}, "for run r-000000000000"),
        ({"plan": "0" * 64}, "another plan"),
        ({"run_class": "drill"}, "for a drill"),
        ({"sha256": "0" * 64}, "the chain before it changed"),
        ({"facts": {"hsm": "alive"}}, "facts"),
    ],
)
def test_an_approval_counts_for_the_request_it_was_given_for_only(gated_run, change, word):
    assert_refused(gated_run.decide(gated_run.people[0], asked=gated_run.asked(**change)), word)


def test_an_approval_of_another_record_is_refused(gated_run):
    assert_refused(
        gated_run.decide(gated_run.people[0], asked=gated_run.asked(seq=0)), "another request"
    )


def test_who_started_the_run_cannot_approve_it(make_gated_run, make_person):
    place = make_gated_run(
        make_person("ines", "security-officer"),
        make_person("ada", "security-officer", accounts=("ines",)),
    )
    for person in place.people:
        assert_refused(place.decide(person), "started the run")
    assert place.decide(place.people[0], "reject").type is R.GATE_REJECTED


def test_a_role_that_the_person_does_not_hold_is_refused(make_gated_run, make_person):
    place = make_gated_run(make_person("carl", "janitor"))
    assert_refused(place.decide(place.people[0]), "does not hold the role")
    assert_refused(place.decide(place.people[0], role="janitor"), "asks for security-officer")


def test_an_expired_approval_is_refused(gated_run):
    said, envelope = gated_run.say(gated_run.people[0])
    gated_run.clock.now += HOUR + 1
    assert_refused(gated_run.send(gated_run.people[0], said, envelope), "expired at")


def test_an_approval_from_the_future_is_refused(gated_run):
    issued = gated_run.clock.now + HOUR
    assert_refused(
        gated_run.decide(gated_run.people[0], issued_ms=issued, expires_ms=issued + 1), "dated"
    )


@pytest.mark.parametrize("minutes", [-15, 15])
def test_an_approver_s_clock_may_differ_by_fifteen_minutes(gated_run, minutes):
    issued = gated_run.clock.now + minutes * 60_000
    record = gated_run.decide(gated_run.people[0], issued_ms=issued, expires_ms=issued + HOUR)
    assert record.type is R.GATE_APPROVED


def test_a_clock_that_is_further_ahead_is_named_with_the_difference(gated_run):
    ada, issued = gated_run.people[0], gated_run.clock.now + 16 * 60_000 + 30_000
    record = gated_run.decide(ada, issued_ms=issued, expires_ms=issued + HOUR)
    assert_refused(record, f"the clock of {ada.name} is at least 16m")


def test_a_nonce_counts_once_whatever_carries_it(gated_run):
    ada = gated_run.people[0]
    said, envelope = gated_run.say(ada)
    assert gated_run.send(ada, said, envelope).type is R.GATE_APPROVED
    seq = gated_run.chain.state.head.seq
    assert gated_run.send(ada, said, envelope).seq == seq
    assert_refused(gated_run.send(ada, said, envelope, id_="another"), "nonce")


def test_a_played_person_counts_in_a_drill_in_a_lab_only(make_gated_run, make_person):
    played = make_person("ada", "security-officer", simulated=True)
    assert_refused(make_gated_run(played).decide(played), "simulated by drills")
    drill = make_gated_run(played, run_class=RunClass.DRILL)
    assert drill.decide(played).actor == "simulated:approver:ada"


def test_a_rejection_stops_the_gate_and_keeps_its_signature(gated_run):
    record = gated_run.decide(gated_run.people[0], "reject", reason="not on my watch")
    assert record.type is R.GATE_REJECTED
    assert record.body["signer"] == gated_run.people[0].key.keyid
    assert "not on my watch" in record.body["error"]["message"]


def test_an_approval_can_be_withdrawn_before_it_is_used(gated_run):
    ada = gated_run.people[0]
    gated_run.decide(ada)
    record = gated_run.decide(ada, "withdraw", role="", reason="second thoughts")
    assert record.type is R.GATE_VOIDED
    assert "second thoughts" in record.body["why"]
    assert gated_run.gate is None


@pytest.mark.parametrize("override", [R.STEP_SKIPPED, R.STEP_MARKED])
def test_a_step_that_was_overridden_before_its_gate_passed_prevents_no_withdrawal(
    gated_run, override
):
    ada = gated_run.people[0]
    gated_run.chain.append(override, {"step": "look", "reason": "by hand", "evidence": "0" * 64})
    gated_run.decide(ada)
    assert gated_run.decide(ada, "withdraw", role="").type is R.GATE_VOIDED


def test_nobody_withdraws_for_another(gated_run):
    ada, bruno = gated_run.people
    gated_run.decide(ada)
    assert_refused(gated_run.decide(bruno, "withdraw", role=""), "did not approve")


def test_an_approval_in_use_cannot_be_withdrawn(gated_run):
    for person in gated_run.people:
        gated_run.decide(person)
    gated_run.chain.append(R.STEP_SUCCEEDED, {"step": "agree", "outputs": {}})
    gated_run.chain.append(R.STEP_BEGUN, {"step": "look", "attempt": 1, "generation": 0})
    gated_run.chain.append(R.GUARDS_HELD, {"step": "look", "findings": []})
    gated_run.chain.append(R.INTENT, {"step": "look"})
    assert_refused(gated_run.decide(gated_run.people[0], "withdraw", role=""), "too late: look")


def test_break_glass_counts_where_the_runbook_allows_it(make_gated_run, make_person):
    place = make_gated_run(make_person("carl", "janitor"), break_glass=True)
    record = place.decide(place.people[0], break_glass=True, role="", reason="nobody else is alive")
    assert record.type is R.GATE_APPROVED
    assert record.body["break_glass"] is True
    assert place.gate.suffices(2)


def test_break_glass_without_leave_or_reason_is_refused(gated_run, make_gated_run, make_person):
    assert_refused(gated_run.decide(gated_run.people[0], break_glass=True), "does not allow it")
    loose = make_gated_run(make_person("carl", "janitor"), break_glass=True)
    assert_refused(loose.decide(loose.people[0], break_glass=True, reason=" "), "needs a reason")


def test_a_role_of_ones_own_is_judged_like_any_other(make_gated_run, make_person):
    """The name of a role is free: holding it, starting the run and break glass count as ever."""
    people = (
        make_person("ada", "network-lead"),
        make_person("bruno", "security-officer"),
        make_person("ines", "network-lead"),
        make_person("carl", "network-lead"),
    )
    place = make_gated_run(*people, role="network-lead", break_glass=True)
    ada, bruno, ines, carl = people
    assert place.decide(ada).type is R.GATE_APPROVED
    assert_refused(place.decide(bruno), "does not hold the role 'network-lead'")
    assert_refused(place.decide(bruno, role="security-officer"), "asks for network-lead")
    assert_refused(place.decide(ines), "started the run")
    assert not place.gate.suffices(2)
    assert place.decide(carl).type is R.GATE_APPROVED
    assert place.gate.suffices(2)
    glass = make_gated_run(bruno, role="network-lead", break_glass=True)
    assert glass.decide(bruno, break_glass=True, role="").type is R.GATE_APPROVED
    assert glass.gate.suffices(2)


def test_break_glass_rejects_nothing(make_gated_run, make_person):
    place = make_gated_run(make_person("carl", "janitor"), break_glass=True)
    record = place.decide(place.people[0], "reject", break_glass=True, role="", reason="no")
    assert_refused(record, "only approves")


def test_an_approval_with_a_second_signature_does_not_count(gated_run):
    said, envelope = gated_run.say(gated_run.people[0])
    envelope["signatures"] *= 2
    assert_refused(gated_run.send(gated_run.people[0], said, envelope), "2 signatures")


@pytest.mark.parametrize(("member", "why"), [("keys", "two names"), ("name", "listed twice")])
def test_no_register_lets_one_person_approve_twice(gated_run, member, why):
    ada, bruno = (person.entry for person in gated_run.people)
    document = ApproverRegister((ada, bruno)).to_json()
    document["people"][1][member] = document["people"][0][member]
    with pytest.raises(ValueError, match=why):
        ApproverRegister.from_json(document)
