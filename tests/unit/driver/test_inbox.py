"""What lies in the inbox is taken in, whatever it is: nothing in it may block a run."""

from dataclasses import replace
from typing import Any

import pytest
from support import memory_store
from support.gated_run import GatedRun, Person
from support.two_step_run import RUN, TwoStepRun

from drengine.common.canonical_json import canonical, sha256_hex
from drengine.engine.journal.chain import MAX_SIGNAL_BYTES
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal


@pytest.fixture
def gated_run() -> GatedRun:
    return GatedRun(Person("ada", "security-officer"))


@pytest.fixture
def old_door(monkeypatch):
    """The door of an older version, which took everything."""
    monkeypatch.setattr(memory_store, "check_signal", lambda _: None)


def put(
    gated_run: GatedRun, body: dict[str, Any], *, id_="s-1", kind="approve", actor="approver:eve"
):
    gated_run.store.put_signal(
        Signal(id_, gated_run.chain.run, kind, actor, body, gated_run.clock.now)
    )


@pytest.mark.usefixtures("old_door")
def test_a_stranger_cannot_block_a_run_with_a_long_reason(gated_run):
    said, envelope = gated_run.say(Person("ada", "security-officer"), reason="x" * 500_000)
    body = {"step": "agree", "request_seq": said.asked.seq, "digest": said.asked.digest}
    body |= {"reason": said.reason, "role": said.role, "envelope": envelope}
    put(gated_run, body, id_=said.nonce, actor="approver:ada")
    note = gated_run.record_signals()
    assert (note.type, note.actor) == (R.NOTE, "approver:ada")
    assert "longer than 1048576 bytes" in note.body["why"]
    kept = {name: note.body[name] for name in ("ignored", "said", "signal", "sha256", "size")}
    content = canonical(body)
    assert kept == {
        "ignored": "approve",
        "said": {"step": "agree"},
        "signal": said.nonce,
        "sha256": sha256_hex(content),
        "size": len(content),
    }
    assert gated_run.store.peek_signals(gated_run.chain.run) == []
    assert gated_run.decide(gated_run.people[0]).type is R.GATE_APPROVED, "the run goes on"


@pytest.mark.parametrize(
    "odd",
    [
        {"actor": "approver:" + "x" * 2_000_000},
        {"actor": ""},
        {"id_": "x" * 2_000_000},
        {"kind": "x" * 2_000_000},
    ],
)
@pytest.mark.usefixtures("old_door")
def test_no_part_of_a_signal_is_too_long_for_its_note(gated_run, odd):
    put(gated_run, {"step": "agree"}, **odd)
    note = gated_run.record_signals()
    assert note.type is R.NOTE
    assert len(str(note.body)) < 2_000
    assert gated_run.store.peek_signals(gated_run.chain.run) == []


@pytest.mark.usefixtures("old_door")
def test_what_is_nested_as_deep_as_json_may_be_leaves_a_note(gated_run):
    body: dict[str, Any] = {}
    for _ in range(39):
        body = {"a": body}
    put(gated_run, body)
    assert "nested deeper" in gated_run.record_signals().body["why"]
    assert gated_run.store.peek_signals(gated_run.chain.run) == []


@pytest.mark.parametrize(("signed", "kind"), [(False, R.GATE_REJECTED), (True, R.NOTE)])
def test_the_longest_rejection_that_the_door_takes_fits_into_its_record(gated_run, signed, kind):
    if not signed:
        gated_run.world = replace(gated_run.world, judge=None)
    gate = gated_run.gate
    body = {
        "step": "agree",
        "request_seq": gate.seq,
        "digest": gate.digest,
        "role": "security-officer",
    }
    room = MAX_SIGNAL_BYTES - len(canonical({**body, "reason": ""}))
    put(gated_run, {**body, "reason": "x" * room}, kind="reject")
    taken = gated_run.record_signals()
    assert taken.type is kind
    assert "sha256" not in taken.body, "it is quoted in full"


def test_what_comes_behind_a_cancel_is_recorded_and_nothing_stays_in_the_inbox(monkeypatch):
    small = TwoStepRun()
    small.approve()
    small.store.put_signal(Signal("c", RUN, "cancel", "operator:x", {"reason": "no"}, 0))
    real = small.store.set_status

    def set_status(lease, status, wake_at_ms):
        real(lease, status, wake_at_ms)
        if status == "cancelled":  # a moment after the last look into the inbox
            late = Signal("late", RUN, "pause", "operator:y", {}, 0)
            small.store.put_signal(late)

    monkeypatch.setattr(small.store, "set_status", set_status)
    small.drive()
    last = [*small.store.read(RUN)][-1]
    assert (last.actor, last.body["ignored"]) == ("operator:y", "pause")
    assert last.body["why"] == f"run {RUN} is cancelled"
    assert not small.store.peek_signals(RUN)


def test_the_time_of_the_incident_is_noted_with_who_named_it(gated_run):
    said = {"incident_at": "2026-11-18T03:00:00Z", "why": "the first alert"}
    put(gated_run, said, kind="incident", actor="operator:dana")
    note = gated_run.record_signals()
    assert (note.type, note.actor) == (R.NOTE, "operator:dana")
    assert {name: note.body[name] for name in said} == said


def test_the_engine_records_a_note_and_its_file(gated_run):
    gated_run.store.put_object(b"a photo")
    sha256 = sha256_hex(b"a photo")
    said = {"text": "The door is open", "sha256": sha256, "size": 7, "file": "door.jpg"}
    put(gated_run, said, kind="note", actor="operator:dana")
    note = gated_run.record_signals()
    assert (note.type, note.actor, note.body["why"]) == (R.NOTE, "operator:dana", said["text"])
    assert (note.body["attached"], note.body["sha256"]) == ("note", sha256)


@pytest.mark.parametrize(
    "said", [{"text": "x" * 2_001}, {"text": "See the file", "sha256": "0" * 64}]
)
def test_the_engine_ignores_a_note_that_is_too_long_or_whose_file_is_lost(gated_run, said):
    put(gated_run, said, kind="note", actor="operator:dana")
    assert gated_run.record_signals().body["ignored"] == "note"


def test_a_note_that_comes_with_the_end_of_a_run_is_recorded(monkeypatch):
    small = TwoStepRun()
    small.approve()
    small.store.put_signal(Signal("c", RUN, "cancel", "operator:x", {"reason": "no"}, 0))
    real = small.store.set_status

    def set_status(lease, status, wake_at_ms):
        real(lease, status, wake_at_ms)
        if status == "cancelled":
            late = Signal("late", RUN, "note", "operator:y", {"text": "We gave up"}, 0)
            small.store.put_signal(late)

    monkeypatch.setattr(small.store, "set_status", set_status)
    small.drive()
    last = [*small.store.read(RUN)][-1]
    assert (last.actor, last.body["why"], "ignored" in last.body) == (
        "operator:y",
        "We gave up",
        False,
    )
