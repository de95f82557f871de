"""Which gates guard a step, and when their approvals allow its request."""

import asyncio
from dataclasses import dataclass, field, replace

import pytest
from support.two_step_run import CHILD_RUNBOOK, RUN, SPEC, Change, TwoStepRun

from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError
from drengine.driver.chain import Chain
from drengine.driver.loop import drive
from drengine.engine.core.commands import StopReason
from drengine.engine.core.gates import RunStep, depends_on_override, nearest_gates
from drengine.engine.run_state import read_state
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import StepStatus as S
from drengine.runbook.loading.loader import load_runbook
from drengine.runbook.types.catalogue import Catalogue, Parameter, Repeat, RequestKind
from drengine.runbook.types.plan import PlanPart

HOUR = 3_600_000
HEAD = """
apiVersion: drengine/v1
kind: Runbook
name: gated
title: Steps behind a gate
discovery:
  things: {source: things}
steps:
  - {id: ask, gate: {approvals: 1, ask: 'really?'}}
"""
_SPEC = replace(
    SPEC,
    repeat=Repeat.BY_NAME,
    outputs=("is_risky", "name"),
    parameters=(Parameter("on", "its target", required=False),),
)
SPECS = {
    f"thing.{kind}": replace(_SPEC, name=f"thing.{kind}", request_kind=kind) for kind in RequestKind
}
SPECS["thing.scripts"] = replace(SPECS["thing.switch"], name="thing.scripts", repeat=Repeat.READ)
CATALOGUE = Catalogue(
    actions=SPECS,
    rules=frozenset({"G2"}),
    discoveries={"things": ()},
    delivery_kinds=frozenset({"note"}),
)
NOTE = "  - {id: wait, delivery: {kind: note, ask: 'done?'}}\n"
FAN_OUT = """\
  - id: each
    foreach: {in: "${plan.things}", as: thing, parallel: 1}
    runbook: one
    with: {name: "${thing.name}"}
"""


def step(name: str, kind: str = "ordinary", more: str = "") -> str:
    return f"  - {{id: {name}, action: thing.{kind}, guards: {{after: [G2]}}{more}}}\n"


@dataclass
class Gated(TwoStepRun):
    """A run whose first step is a gate, with one action of each kind of request."""

    actions: dict[str, Change] = field(
        default_factory=lambda: {name: Change(spec) for name, spec in SPECS.items()}
    )

    def load(self, text: str):
        return load_runbook(text, "gated.yaml", CATALOGUE)

    def world(self):
        world = super().world()
        return replace(world, registry=replace(world.registry, actions=self.actions))

    def append(self, kind: R, body: dict, actor: str = "engine") -> None:
        chain = Chain.open(self.world(), RUN)
        chain.append(kind, body, actor=actor)
        chain.release()

    def sign(self, key: str = "key-a") -> None:
        """Record an approval that is valid for eight hours."""
        gate = self.drive().state.steps["ask"].gate
        expires_ms = self.clock.now_ms() + 8 * HOUR
        approval = {"step": "ask", "request_seq": gate.seq, "signer": key, "expires": expires_ms}
        self.append(R.GATE_APPROVED, approval, "approver:a")

    def revoke(self) -> None:
        self.append(R.NOTE, {"kit_version": {"number": 2}, "revoked_keys": ["key-a"]})

    def deliver(self) -> None:
        self.append(R.DELIVERY_ACCEPTED, {"step": "wait", "outputs": {}})

    def signal(self, kind: str, **body) -> None:
        name = f"{kind}-{len(self.kinds())}"
        self.store.put_signal(Signal(name, RUN, kind, "operator:x", body, 0))

    def sent(self, kind: str) -> int:
        return len(self.actions[f"thing.{kind}"].sent)


def gated(steps: str, child_kind: str = "switch") -> Gated:
    child = CHILD_RUNBOOK.replace("thing.change", f"thing.{child_kind}")
    children = {"each": PlanPart("one", child, "0", {}, deferred=("name",))}
    things = {"things": [{"name": name, "id": f"/{name}"} for name in ("a", "b")]}
    return Gated(part=PlanPart("gated", HEAD + steps, "0", {}, things, children=children))


def waiting_after_one_request(first: str, then: str) -> Gated:
    """Return a run that has sent a request of the kind `first`, and can go on with `then`."""
    run = gated(step("first", first) + NOTE + then)
    run.sign()
    assert run.drive().state.steps["wait"].status is S.AWAITING_DELIVERY
    run.deliver()
    return run


@pytest.mark.parametrize(
    ("skipped", "gates", "inherits"),
    [(set(), ["maybe"], True), ({"maybe"}, ["ask"], True), ({"maybe", "ask"}, ["ask"], True)],
)
def test_only_a_gate_with_a_condition_is_passed_through(skipped, gates, inherits):
    text = (
        HEAD
        + "  - {id: maybe, when: '${false}', gate: {ask: 'also?'}}\n"
        + step("between")
        + step("free", more=", needs: []")
        + step("last", more=", needs: [between, free]")
    )
    loaded = gated("").load(text)
    nearest = nearest_gates(loaded, loaded.step("last"), skipped)
    assert ([gate.id for gate in nearest.gates], nearest.inherits) == (gates, inherits)
    assert not nearest_gates(loaded, loaded.step("between"), skipped).inherits


@pytest.mark.parametrize(
    ("first", "then", "asks_again"),
    [
        ("ordinary", "ordinary", False),
        ("ordinary", "switch", True),
        ("ordinary", "protective", False),
        ("switch", "switch", False),
        ("switch", "ordinary", False),
        ("protective", "ordinary", True),
    ],
)
def test_an_approval_must_be_unexpired_at_the_first_request_and_the_first_switch(
    first, then, asks_again
):
    run = waiting_after_one_request(first, step("then", then))
    run.clock.at_ms += 9 * HOUR
    steps = run.drive().state.steps
    expected = (S.AWAITING_APPROVAL, 0) if asks_again else (S.SUCCEEDED, 1)
    assert (steps["ask"].status, steps["then"].sends) == expected


def test_a_renewed_approval_lets_the_switch_leave_once():
    run = waiting_after_one_request("ordinary", step("then", "switch"))
    run.clock.at_ms += 9 * HOUR
    run.sign()
    assert (run.drive().stop_reason, run.sent("switch")) == (StopReason.DONE, 1)


def test_a_switch_that_the_service_refused_does_not_use_the_approval():
    run = waiting_after_one_request("ordinary", step("then", "switch", ", retry: {attempts: 1}"))
    run.actions["thing.switch"].answers.append(AzureError("403: no", status=403))
    assert run.drive().stop_reason is StopReason.FAILED
    run.clock.at_ms += 9 * HOUR
    assert (run.drive().stop_reason, run.sent("switch")) == (StopReason.WAITING, 1)


def test_a_switch_in_one_child_uses_the_approval_for_the_next_child():
    run = waiting_after_one_request("ordinary", FAN_OUT)

    def nine_hours_pass() -> None:
        run.clock.at_ms += 9 * HOUR

    run.actions["thing.switch"].at_start.append(nine_hours_pass)
    assert (run.drive().stop_reason, run.sent("switch")) == (StopReason.DONE, 2)


@pytest.mark.parametrize("then", [step("then", "switch"), FAN_OUT], ids=["step", "child"])
def test_a_revoked_key_stops_the_steps_far_behind_its_gate(then):
    run = waiting_after_one_request("ordinary", then)
    run.revoke()
    assert run.drive().state.steps["ask"].status is S.AWAITING_APPROVAL
    assert run.sent("switch") == 0
    run.sign("key-b")
    assert run.drive().stop_reason is StopReason.DONE


@pytest.mark.parametrize("needs", ["[wait]", "[wait, skipped]"])
def test_a_protective_request_leaves_while_its_gate_asks_again(needs):
    skipped = step("skipped", more=", needs: [ask], when: '${false}'")
    backup = step("backup", "protective", f", needs: {needs}")
    run = waiting_after_one_request("ordinary", step("then") + skipped + backup)
    run.revoke()
    run.append(R.GATE_VOIDED, {"step": "ask", "why": "a key was revoked"})
    steps = run.drive().state.steps
    assert (steps["then"].sends, steps["backup"].sends) == (0, 1)


def test_a_run_that_waits_in_its_process_stops_when_a_gate_that_a_child_voided_is_rejected():
    run = waiting_after_one_request("ordinary", FAN_OUT)
    run.revoke()

    def reject() -> None:
        gate = read_state(run.store, RUN).steps["ask"].gate
        run.signal("reject", step="ask", request_seq=gate.seq, digest=gate.digest)

    world = replace(run.world(), waits_for_people=True, on_idle=reject)
    outcome = asyncio.run(drive(world, RUN, run.stop))
    assert (outcome.stop_reason, run.sent("switch")) == (StopReason.FAILED, 0)


def test_a_run_that_an_earlier_release_let_past_a_rejected_gate_sends_nothing_more():
    run = gated(step("first") + step("second") + step("then", "switch"))
    gate = run.drive().state.steps["ask"].gate
    run.signal("reject", step="ask", request_seq=gate.seq, digest=gate.digest)
    run.drive()
    for name in ("first", "second"):
        run.append(R.STEP_BEGUN, {"step": name, "attempt": 1})
        run.append(R.PROBE_PRESENT, {"step": name})
        run.append(R.STEP_SUCCEEDED, {"step": name})
    assert (run.drive().stop_reason, run.sent("switch")) == (StopReason.WAITING, 0)


@pytest.mark.parametrize("override", ["skip", None])
def test_a_gate_asks_if_a_person_overrode_the_step_that_its_condition_reads(override):
    condition = "${coalesce(steps.first.outputs.is_risky, false)}"
    run = gated(step("first") + f'  - {{id: maybe, when: "{condition}", gate: {{ask: x}}}}\n')
    run.sign()
    if override:
        run.signal(override, step="first", reason="not today")
    expected = S.AWAITING_APPROVAL if override else S.SKIPPED
    assert run.drive().state.steps["maybe"].status is expected


@pytest.mark.parametrize(("name", "expected"), [("first", True), ("other", False)])
def test_an_override_reaches_the_condition_of_a_child_s_gate_through_other_steps(name, expected):
    run = gated(
        step("first")
        + step("other")
        + step("second", more=", when: '${steps.first.outputs.is_risky}'")
        + "  - {id: each, runbook: one, with: {name: '${steps.second.outputs.is_risky}'}}\n"
    )
    run.drive()
    run.signal("skip", step=name, reason="not today")
    state = run.drive().state
    parent = run.load(run.part.runbook_text)
    conditional_gate = "  - {id: maybe, when: \"${inputs.name != ''}\", gate: {ask: x}}\n"
    child = run.load(CHILD_RUNBOOK.replace("thing.change", "thing.switch") + conditional_gate)
    lineage = [
        RunStep(child, state, child.step("maybe")),
        RunStep(parent, state, parent.step("each")),
    ]
    assert depends_on_override(lineage) is expected


@pytest.mark.parametrize(("kind", "asks_again"), [("switch", True), ("ordinary", False)])
def test_a_gate_shows_a_given_value_before_a_switch_uses_it(kind, asks_again):
    run = gated(step("first") + step("then", kind, ", with: {on: '${steps.first.outputs.name}'}"))
    run.sign()
    run.append(R.STEP_MARKED, {"step": "first", "evidence": "e", "outputs": {"name": "live"}})
    gate = run.drive().state.steps["ask"].gate
    assert (run.sent(kind), len(gate.warnings)) == ((0, 1) if asks_again else (1, 0))
    if asks_again:
        assert '"live"' in gate.warnings[0]
        run.sign()
        assert (run.drive().stop_reason, run.sent(kind)) == (StopReason.DONE, 1)


def test_a_revoked_key_stops_a_step_that_has_people_switch():
    run = waiting_after_one_request("ordinary", "  - {id: then, action: thing.scripts}\n")
    run.revoke()
    assert run.drive().state.steps["ask"].status is S.AWAITING_APPROVAL
    assert run.sent("scripts") == 0


def test_the_shipped_actions_that_switch_or_protect_declare_it():
    def names(kind: RequestKind) -> set[str]:
        return {name for name, spec in REGISTRY.specs.items() if spec.request_kind is kind}

    assert names(RequestKind.SWITCH) == {
        *("sql.set_protector", "keyvault.set_protector", "key.replace_protector"),
        *("consumer.repoint", "sqlmi.fail_over", "sqlserver.repoint"),
    }
    backups = {name for name in REGISTRY.specs if name.endswith(".backup")}
    assert names(RequestKind.PROTECTIVE) == {
        *backups,
        "hsm.remove_temporary_roles",
        "key.enable",
        "key.link_again",
    }
