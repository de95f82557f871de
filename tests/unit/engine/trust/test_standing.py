"""A standing approval answers one gate of one runbook for the same HSMs, until it ends."""

from dataclasses import replace

import pytest

from drengine.common.canonical_json import digest
from drengine.engine.state.records import RecordType as R
from drengine.engine.trust.approval import Standing, is_standing, read_standing
from drengine.engine.trust.signatures import sign_envelope

DAY = 86_400_000


@pytest.fixture
def standing(gated_run):
    """What ada signs for all runs of the runbook against this HSM."""
    return Standing(
        runbook=gated_run.chain.state.first_record["runbook"],
        step="agree",
        inputs={"target_hsm": "Contoso"},
        lab=gated_run.chain.state.first_record["cloud"]["lab"],
        by="ada",
        role="security-officer",
        reason="each night",
        issued_ms=gated_run.clock.now - DAY,
        expires_ms=gated_run.clock.now + 30 * DAY,
        nonce="a" * 32,
    )


def give(gated_run, standing, signer=None):
    """Let the engine use a standing approval, and return the last record."""
    doc = sign_envelope(standing.to_bytes(), signer or gated_run.people[0].signer).to_json()
    gated_run.world = replace(gated_run.world, standing=doc)
    return gated_run.record_signals()


def assert_ended(gated_run, last, why):
    """Assert that the approval did not count, and that the run ended with it."""
    assert last.type is R.RUN_CANCELLED
    noted = list(gated_run.store.read(gated_run.chain.run))[-2]
    assert noted.type is R.NOTE
    assert why in noted.body["why"]


def test_it_approves_the_gate_that_it_is_for_once(gated_run, standing):
    record = give(gated_run, standing)
    assert (record.type, record.actor) == (R.GATE_APPROVED, "approver:ada")
    assert record.body["reason"] == "each night"
    assert is_standing(record.body["envelope"])
    assert read_standing(record.body["envelope"])[1] == standing
    assert gated_run.record_signals().seq == record.seq


def test_it_answers_again_when_the_gate_asks_again(gated_run, standing):
    give(gated_run, standing)
    gated_run.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "the facts changed"})
    gated_run.ask()
    assert gated_run.record_signals().type is R.GATE_APPROVED


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"inputs": {"target_hsm": "another"}}, "is for target_hsm another, not contoso"),
        ({"runbook": {"name": "small", "sha256": "0" * 64}}, "follows another version of it"),
        (
            {"runbook": {"name": "other", "sha256": "0" * 64}},
            "for other, and the run follows small",
        ),
        ({"expires_ms": 1_795_341_599_999}, "it expired at"),
        ({"role": "database-owner"}, "not for database-owner"),
        ({"by": "bruno"}, "names 'bruno', but the key is ada's"),
    ],
)
def test_it_counts_for_nothing_else(gated_run, standing, change, why):
    assert_ended(gated_run, give(gated_run, replace(standing, **change)), why)


def test_one_for_a_lab_counts_for_no_real_hsm_and_the_reverse(gated_run, standing):
    other = replace(standing, lab=not standing.lab)
    assert_ended(gated_run, give(gated_run, other), "for runs in a lab")


def test_one_that_somebody_else_signed_does_not_count(gated_run, standing, make_person):
    assert_ended(
        gated_run,
        give(gated_run, standing, make_person("eve").signer),
        "not in the run's trust folder",
    )


def test_where_the_gate_warns_a_person_must_look(gated_run, standing):
    finding = {"rule": "x", "severity": "warn", "message": "2 keys vanished"}
    shown = {"step": "agree", "ask": "", "facts": {}, "findings": [finding]}
    shown |= {"generation": 0, "approvals": 2, "roles": []}
    gated_run.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "the facts changed"})
    gated_run.chain.append(R.GATE_REQUESTED, {**shown, "digest": digest(shown)})
    assert_ended(gated_run, give(gated_run, standing), "the gate finds something: 2 keys vanished")


def test_where_the_gate_has_a_mark_a_person_must_look(gated_run, standing):
    mark = {"kind": "edit", "name": "container_url", "value": "elsewhere"}
    shown = {"step": "agree", "ask": "", "facts": {}, "findings": []}
    shown |= {"generation": 0, "approvals": 2, "roles": [], "context": {"unsigned": [mark]}}
    gated_run.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "the facts changed"})
    gated_run.chain.append(R.GATE_REQUESTED, {**shown, "digest": digest(shown)})
    assert_ended(
        gated_run, give(gated_run, standing), "UNSIGNED edit of drengine.yaml: container_url"
    )


def test_one_that_was_changed_cannot_be_read(gated_run, standing):
    envelope = sign_envelope(
        replace(standing, nonce="x").to_bytes(), gated_run.people[0].signer
    ).to_json()
    with pytest.raises(ValueError, match="nonce"):
        read_standing(envelope)
