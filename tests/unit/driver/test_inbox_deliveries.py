"""A delivered file and the transcript of the ceremony that made it, as the engine takes them in."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace

import pytest
from campaigns.simulation.scene import restore_blob
from support.gated_run import NOW, GatedRun, Person

from drengine.actions.action import AttachmentResult
from drengine.actions.registry import CATALOGUE
from drengine.common.canonical_json import sha256_hex
from drengine.driver import context, request_gate
from drengine.driver.chain import Chain
from drengine.driver.create_run import create_run
from drengine.driver.inbox import record_signals
from drengine.engine.core.signals import TRANSCRIPT
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import StepStatus as S
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.plan import PlanPart

EXCHANGE = "AB" * 21 + "A"
STEP = "restore-blob"
RUNBOOK = f"""\
apiVersion: drengine/v1
kind: Runbook
name: waiting
title: A delivery
inputs:
  target_hsm: {{type: hsm_name}}
steps:
  - id: {STEP}
    title: Custodians make the blob
    delivery: {{kind: restore_blob, expects: {{exchange: {EXCHANGE}}}, ask: the blob}}
"""


GATED = f"""\
{RUNBOOK}
  - id: agree
    title: Agree
    gate: {{ask: "Shall it be?"}}
  - id: look
    title: Look
    needs: [agree]
    action: securitydomain.exchange_key
"""


def begin(text: str):
    """Begin a run of a runbook that waits for its delivery."""
    world = GatedRun(Person("ada", "security-officer")).world
    runbook = load_runbook(text, "waiting", CATALOGUE)
    part = PlanPart("waiting", text, sha256_hex(text.encode()), {"target_hsm": "contoso"})
    plan = replace(world.plan, root=part)
    world = replace(world, plan=plan, load=lambda _: runbook, judge=None)
    origin = {"initiator": "operator:ines", "tool": {}}
    create_run(world, plan.run_id, runbook, part=part, inputs=part.inputs, **origin)
    chain = Chain.open(world, plan.run_id)
    asked = {"step": STEP, "kind": "restore_blob", "ask": "", "generation": 0}
    chain.append(R.DELIVERY_REQUESTED, {**asked, "expects": {"exchange": EXCHANGE}})
    return world, chain, runbook


@pytest.fixture
def delivered():
    """Deliver a file to a step, with transcripts of such files attached before; give the record."""

    def deliver(*transcripts: str, **said: object):
        world, chain, runbook = begin(RUNBOOK)
        for blob in transcripts:
            facts = {"form": "ceremony", "blob": blob}
            attached = {"attached": "ceremony_transcript", "step": STEP, "facts": facts}
            chain.append(R.NOTE, attached)
        body = {"step": STEP, "sha256": world.store.put_object(restore_blob(EXCHANGE)), **said}
        signal = Signal("s-1", chain.run, "deliver", "custodian:grace", body, NOW)
        world.store.put_signal(signal)
        record_signals(world, chain, runbook)
        return list(world.store.read(chain.run))[-1]

    return deliver


def test_what_is_attached_is_taken_in_before_the_file_that_was_handed_in_first():
    place = GatedRun(Person("ada", "security-officer"))
    run, step = place.chain.run, {"step": "ask"}
    for number, kind in enumerate(("deliver", "skip", "attach")):
        place.store.put_signal(Signal(f"s-{number}", run, kind, "operator:ada", step, NOW))
    record_signals(place.world, place.chain, place.runbook)
    taken = [record.body.get("signal") for record in place.store.read(run)]
    assert [signal for signal in taken if signal] == ["s-2", "s-0", "s-1"]


def warnings_of(record) -> list[str]:
    return [each["message"] for each in record.body["findings"] if each["severity"] == "warn"]


def test_a_file_without_a_transcript_is_taken_and_nothing_is_said_of_one(delivered):
    record = delivered()
    assert (record.type, warnings_of(record)) == (R.DELIVERY_ACCEPTED, [])
    assert "ceremony" not in record.body


def test_custodians_that_a_delivery_names_are_recorded_with_it(delivered):
    record = delivered(opened_by=["Ann", "Ben"], holders=[])
    assert (record.body["opened_by"], "holders" in record.body) == (["Ann", "Ben"], False)


def test_a_file_that_its_transcript_knows_is_taken_with_how_it_was_made(delivered):
    record = delivered("cd" * 32, sha256_hex(restore_blob(EXCHANGE)))
    assert (record.type, warnings_of(record)) == (R.DELIVERY_ACCEPTED, [])
    assert record.body["ceremony"] == "ceremony"
    assert record.body["outputs"]["made"]["form"] == "ceremony"


def test_a_file_that_no_transcript_knows_is_taken_and_told(delivered):
    record = delivered("cd" * 32)
    assert record.type is R.DELIVERY_ACCEPTED
    (warning,) = warnings_of(record)
    assert warning.startswith("the attached transcript is of another file (cdcdcdcdcdcd…)")
    assert "ceremony" not in record.body


class Gated:
    """A run whose delivery stands behind a gate, with two files that fit."""

    def __init__(self, text: str = GATED):
        self.world, self.chain, self.runbook = begin(text)
        blob = restore_blob(EXCHANGE)
        self.files = [self.world.store.put_object(data) for data in (blob, blob + b" ")]

    @property
    def steps(self):
        return self.chain.state.steps

    def deliver(self, *numbers: int) -> list[R]:
        """Hand files in, have them taken in, and return the records that were made."""
        before = self.chain.state.head.seq
        for number in numbers:
            body = {"step": STEP, "sha256": self.files[number]}
            name = f"s-{before}-{number}"
            signal = Signal(name, self.chain.run, "deliver", "custodian:grace", body, NOW)
            self.world.store.put_signal(signal)
        record_signals(self.world, self.chain, self.runbook)
        return [each.type for each in self.world.store.read(self.chain.run, before)]

    def ask(self) -> None:
        shown = {"step": "agree", "facts": {}, "digest": "d" * 64}
        self.chain.append(R.GATE_REQUESTED, shown)


ANEW = [R.GENERATION_ENDED, R.DELIVERY_REQUESTED, R.DELIVERY_ACCEPTED]


def test_the_last_of_two_files_that_were_handed_in_counts_and_both_are_recorded():
    gated = Gated()
    assert gated.deliver(0, 1) == [R.DELIVERY_ACCEPTED, *ANEW]
    assert gated.steps[STEP].outputs["sha256"] == gated.files[1]


@pytest.mark.parametrize("rejected", [False, True])
def test_another_file_makes_the_gate_ask_anew(rejected):
    gated = Gated()
    gated.deliver(0)
    gated.ask()
    if rejected:
        error = {"code": "DR-G020", "message": "the paper has another SHA-256"}
        gated.chain.append(R.GATE_REJECTED, {"step": "agree", "error": error})
    assert gated.deliver(1) == ANEW
    assert gated.steps[STEP].outputs["sha256"] == gated.files[1]
    assert (gated.steps["agree"].status, gated.steps["agree"].gate) == (S.PENDING, None)


def test_a_step_that_was_left_out_does_not_use_the_file():
    left_out = "  - {id: copy, title: Copy, action: securitydomain.exchange_key}\n  - id: agree"
    gated = Gated(GATED.replace("  - id: agree", left_out))
    gated.deliver(0)
    gated.chain.append(R.STEP_SKIPPED, {"step": "copy", "reason": "not needed"})
    gated.ask()
    assert gated.deliver(1) == ANEW
    assert (gated.steps["copy"].status, gated.steps["agree"].status) == (S.SKIPPED, S.PENDING)


def test_a_file_for_which_a_guard_refused_is_replaced_once_its_approval_is_withdrawn():
    gated = Gated()
    gated.deliver(0)
    gated.ask()
    gated.chain.append(R.STEP_SUCCEEDED, {"step": "agree"})
    gated.chain.append(R.STEP_BEGUN, {"step": "look", "attempt": 1})
    gated.chain.append(R.GUARDS_REFUSED, {"step": "look", "findings": [], "error": {"code": "x"}})
    assert gated.deliver(1) == [R.NOTE]
    gated.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "withdrawn"})
    assert gated.deliver(1) == ANEW


def test_the_same_file_once_more_changes_nothing():
    gated = Gated()
    gated.deliver(0)
    assert gated.deliver(0) == [R.NOTE]


def test_a_file_that_was_approved_is_not_replaced():
    gated = Gated()
    gated.deliver(0)
    gated.ask()
    gated.chain.append(R.STEP_SUCCEEDED, {"step": "agree"})
    assert gated.deliver(1) == [R.NOTE]
    assert gated.steps[STEP].outputs["sha256"] == gated.files[0]


def test_a_file_is_not_replaced_under_a_step_that_has_begun_although_its_gate_fell():
    gated = Gated()
    gated.deliver(0)
    gated.ask()
    gated.chain.append(R.STEP_SUCCEEDED, {"step": "agree"})
    gated.chain.append(R.STEP_BEGUN, {"step": "look", "attempt": 1})
    gated.chain.append(R.GATE_VOIDED, {"step": "agree", "why": "withdrawn"})
    assert gated.deliver(1) == [R.NOTE]


def test_a_gate_does_not_show_what_was_read_of_a_file_that_was_replaced_meanwhile(monkeypatch):
    gated = Gated()
    gated.deliver(0)

    async def observe(*_):
        gated.deliver(1)
        return {}

    monkeypatch.setattr(request_gate, "read_step_facts", observe)
    monkeypatch.setattr(context, "CachedReads", lambda _: None)
    world = replace(gated.world, collect=lambda: nullcontext([]))
    active = context.RunContext(
        world, gated.chain, gated.runbook, world.plan.root, None, None, None
    )
    asyncio.run(request_gate.request_gate(active, "agree"))
    assert gated.steps["agree"].gate is None


ASKING = """\
apiVersion: drengine/v1
kind: Runbook
name: asking
title: A file and a note
inputs:
  target_hsm: {type: hsm_name}
steps:
  - id: restore-blob
    title: The delivery
    delivery: {kind: %s, ask: "what the provider says of ${inputs.target_hsm}"}
  - id: agree
    title: Agree
    gate: {ask: "Go on with ${steps.restore-blob.outputs.%s}?"}
"""


@pytest.fixture
def answered():
    """Deliver bytes to a step that asks for a kind of delivery; return the record and the step."""

    def answer(kind: str, data: bytes):
        text = ASKING % (kind, "text" if kind == "note" else "sha256")
        world, chain, runbook = begin(text)
        body = {"step": STEP, "sha256": world.store.put_object(data)}
        world.store.put_signal(Signal("s-1", chain.run, "deliver", "custodian:grace", body, NOW))
        record_signals(world, chain, runbook)
        return list(world.store.read(chain.run))[-1], chain.state.steps[STEP]

    return answer


def test_any_file_is_kept_with_its_digest(answered):
    record, step = answered("file", b"\x00\xff minutes")
    assert record.type is R.DELIVERY_ACCEPTED
    assert dict(step.outputs) == {"sha256": sha256_hex(b"\x00\xff minutes"), "size": 10}


def test_a_note_is_an_output_and_in_the_evidence(answered):
    record, step = answered("note", b"Ticket 4711 is open.\r\n")
    assert step.outputs["text"] == "Ticket 4711 is open."
    (finding,) = record.body["findings"]
    assert finding["message"] == "the note says: Ticket 4711 is open."


@pytest.mark.parametrize(
    ("kind", "data", "why"),
    [
        ("file", b"", "it is empty"),
        ("file", b"\x00-----BEGIN PRIVATE KEY-----", "looks like a private key"),
        ("note", b" \n", "1 to 2,000 characters"),
        ("note", b"x" * 2_001, "1 to 2,000 characters"),
        ("note", b"\xff\xfe\xfd", "not UTF-8"),
        ("note", b"all is \x1b[32mwell", "control character"),
        ("note", b"https://x/?sig=abcdefghijklm", "looks like a private key, a signature"),
    ],
)
def test_what_is_no_such_file_or_note_is_not_taken(answered, kind, data, why):
    record, step = answered(kind, data)
    assert (record.type, step.status) == (R.NOTE, S.AWAITING_DELIVERY)
    assert why in str(record.body)


def attach_transcript(gated: Gated) -> list[R]:
    """Attach a transcript of the first file, and return the records that were made."""
    facts = {"form": "contribute", "blob": gated.files[0]}
    checks = {TRANSCRIPT: lambda *_: AttachmentResult((), facts)}
    gated.world = replace(gated.world, registry=replace(gated.world.registry, attachments=checks))
    body = {"step": STEP, "kind": TRANSCRIPT, "sha256": gated.world.store.put_object(b"{}")}
    name = f"a-{gated.chain.state.head.seq}"
    gated.world.store.put_signal(Signal(name, gated.chain.run, "attach", "operator:o", body, NOW))
    return gated.deliver()


def test_a_transcript_that_comes_after_the_file_reaches_the_gate_with_the_same_file():
    gated = Gated()
    gated.deliver(0)
    gated.ask()
    assert attach_transcript(gated) == [R.GENERATION_ENDED, R.DELIVERY_REQUESTED, R.NOTE]
    assert gated.steps["agree"].gate is None
    assert gated.deliver(0) == [R.DELIVERY_ACCEPTED]
    assert gated.steps[STEP].outputs["made"]["form"] == "contribute"
    assert attach_transcript(gated) == [R.NOTE]
    assert gated.steps[STEP].status is S.SUCCEEDED


def test_a_transcript_does_not_take_back_a_file_that_was_approved():
    gated = Gated()
    gated.deliver(0)
    gated.ask()
    gated.chain.append(R.STEP_SUCCEEDED, {"step": "agree"})
    assert attach_transcript(gated) == [R.NOTE]
    assert {gated.steps[name].status for name in (STEP, "agree")} == {S.SUCCEEDED}
