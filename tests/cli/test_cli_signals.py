"""The command line sends exactly the signals that the engine accepts."""

from dataclasses import replace
from itertools import product
from types import SimpleNamespace
from typing import Any

import pytest
from campaigns.simulation.scene import restore_blob
from support.gated_run import NOW, GatedRun, Person

from drengine.actions.registry import CATALOGUE
from drengine.common.canonical_json import sha256_hex
from drengine.driver.inbox import record_signals
from drengine.engine.core.fold import preview
from drengine.engine.state.records import Draft, Signal
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.run import GateState, RunState, RunStatus, StepState, StepStatus
from drengine.host.home import Home
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.plan import PlanPart
from drengine.runs.decisions.submit import why_ignored
from drengine.runs.status.view import RunView

EXCHANGE = "AB" * 21 + "A"
RUNBOOK = f"""\
apiVersion: drengine/v1
kind: Runbook
name: small
title: A delivery, a gate and an action
inputs:
  target_hsm: {{type: hsm_name}}
steps:
  - id: blob
    title: Custodians make the blob
    delivery: {{kind: restore_blob, expects: {{exchange: {EXCHANGE}}}, ask: the blob}}
  - id: agree
    title: Agree
    gate: {{ask: "Shall it be?"}}
  - id: look
    title: Look
    needs: [agree]
    action: securitydomain.exchange_key
"""
ADA = "approver:ada"
DECISION = {"step": "agree", "request_seq": 7, "digest": "d" * 64, "role": "", "reason": "seen"}


class Chain:
    """A run in any state, without a journal."""

    def __init__(self, state: RunState) -> None:
        self.run, self.state = state.run, state
        self.ignored = False

    def append(self, kind: R, body: dict[str, Any], actor: str = "engine") -> None:
        self.ignored = "ignored" in body
        self.state = preview(self.state, Draft(kind, actor, body, NOW, 0))

    def note_starters(self) -> None:
        """This run is not in a fleet."""

    def drop_signals(self, ids: list[str]) -> None:
        del ids


@pytest.fixture
def place() -> GatedRun:
    place = GatedRun(Person("ada"))
    part = PlanPart("small", RUNBOOK, sha256_hex(RUNBOOK.encode()), {"target_hsm": "contoso"})
    plan = replace(place.world.plan, root=part)
    fits = SimpleNamespace(findings=(), facts={})
    registry = replace(place.world.registry, attachments={"paper": lambda *_: fits})
    place.world = replace(place.world, plan=plan, registry=registry, judge=None)
    place.store.disk.documents.clear()
    place.store.put_document(place.chain.run, "plan", plan.to_json())
    return place


def signals_of(place: GatedRun) -> list[Signal]:
    """Return one signal of each kind, with a file that fits."""
    file = place.store.put_object(restore_blob(EXCHANGE))
    on_blob = {"step": "blob", "kind": "paper", "sha256": file}
    on_look = {"step": "look", "reason": "x", "evidence": file}
    bodies = {
        ("approve", "reject", "withdraw"): DECISION,
        ("deliver", "attach"): on_blob,
        ("resolve", "skip", "mark"): on_look,
        ("cancel", "pause", "continue", "rollback"): {"reason": "x"},
    }
    run = place.chain.run
    return [
        Signal(kind, run, kind, ADA, body, NOW) for kinds, body in bodies.items() for kind in kinds
    ]


def state_of(
    place: GatedRun, run: RunStatus, step: StepStatus, look: StepStatus, approvers: tuple[str, ...]
) -> RunState:
    gate = GateState(7, "d" * 64, {}, approvers)
    steps = {
        "blob": StepState("blob", step, request_seq=3, expects={"exchange": EXCHANGE}),
        "agree": StepState("agree", step, gate=gate),
        "look": StepState("look", look),
    }
    is_paused, rolls_back = run is RunStatus.PAUSED, run is RunStatus.ROLLING_BACK
    state = replace(place.chain.state, status=run, steps=steps)
    return replace(state, paused=is_paused, rolling_back=rolls_back)


@pytest.mark.slow
@pytest.mark.parametrize("approvers", [(), (ADA,)], ids=["nobody approved", "ada approved"])
def test_command_line_and_engine_agree_on_every_signal_in_every_state(place, approvers):
    runbook = load_runbook(RUNBOOK, "small", CATALOGUE)
    accepted, ignored = set(), set()
    for signal in signals_of(place):
        place.store.put_signal(signal)
        for run, step in product(RunStatus, StepStatus):
            for look in {step, StepStatus.PENDING}:
                state = state_of(place, run, step, look, approvers)
                view = RunView(state.run, {state.run: state}, plan=place.world.plan)
                sends = why_ignored(Home.from_environment(), place.store, view, signal) is None
                chain = Chain(state)
                record_signals(place.world, chain, runbook)
                assert sends is not chain.ignored, (signal.kind, run, step, look)
                (accepted if sends else ignored).add(signal.kind)
        place.store.delete_signals(place.chain._lease, [signal.id])
    everything = {signal.kind for signal in signals_of(place)}
    assert ignored == everything
    assert accepted == everything - ({"approve"} if approvers else {"withdraw"})


def test_a_signed_decision_on_a_step_that_the_run_does_not_have_is_ignored(place):
    state = place.chain.state
    place.store.put_document(state.run, "approvers", place.register.to_json())
    signal = Signal("s", state.run, "approve", ADA, {**DECISION, "step": "x", "envelope": {}}, NOW)
    ignored = why_ignored(
        Home.from_environment(), place.store, RunView(state.run, {state.run: state}), signal
    )
    assert ignored.why == f"run {state.run} has no step 'x'"
