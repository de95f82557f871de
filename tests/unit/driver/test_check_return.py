"""What a run does when an HSM or a primary that it has written off responds again."""

import asyncio
from dataclasses import replace

import pytest
from support.two_step_run import RUN, SPEC, Change, TwoStepRun

from drengine.driver import check_return
from drengine.engine.run_state import read_state
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import RunStatus
from drengine.engine.state.run import StepStatus as S
from drengine.estate.recovery.written_off import approves_data_loss, declares_loss
from drengine.host.runbooks.library import Library, catalogue
from drengine.runbook.types.catalogue import RequestKind
from drengine.runbook.types.plan import PlanPart

HEAD = "apiVersion: drengine/v1\nkind: Runbook\nname: small\ntitle: Small\n"
PRIMARY = "/managedinstances/mi-a"


def gate(name, needs=""):
    return f"  - {{id: {name}, needs: [{needs}], gate: {{ask: 'really?'}}}}\n"


def switch(name, needs=""):
    return f"  - {{id: {name}, needs: [{needs}], action: thing.change, guards: {{after: [G2]}}}}\n"


def recovery(steps, head="", **members):
    part = PlanPart("small", f"{HEAD}{head}steps:\n{steps}", "0", {}, **members)
    return TwoStepRun(part=part, change=Change(replace(SPEC, request_kind=RequestKind.SWITCH)))


@pytest.fixture
def responding(monkeypatch):
    """Write off an HSM and a primary; return the set of those that respond."""
    subjects = set()

    async def find_responding(_cloud, asked, _suffix):
        return subjects & asked

    async def no_replacement(_ctx):
        return None

    monkeypatch.setattr(check_return, "declares_loss", lambda step: step.id != "ask")
    monkeypatch.setattr(check_return, "approves_data_loss", lambda step: "data-loss" in step.id)
    monkeypatch.setattr(check_return, "find_responding", find_responding)
    monkeypatch.setattr(check_return, "list_written_off", lambda _ctx: ["old", PRIMARY])
    monkeypatch.setattr(check_return, "read_source_replacement", no_replacement)
    return subjects


def approve(small, step):
    request = read_state(small.store, RUN).steps[step].gate
    body = {"step": step, "request_seq": request.seq, "digest": request.digest}
    small.store.put_signal(Signal(f"s-{request.seq}", RUN, "approve", "approver:a", body, 0))
    return small.drive().state


def warnings(small):
    """Return the step and the findings of each request."""
    requests = [record.body for record in small.store.read(RUN) if record.type is R.GATE_REQUESTED]
    return [(body["step"], [one["message"] for one in body["findings"]]) for body in requests]


@pytest.mark.usefixtures("responding")
def test_silence_blocks_nothing():
    small = recovery(gate("declare") + switch("upload", "declare"))
    small.drive()
    assert approve(small, "declare").status is RunStatus.FINISHED


def test_what_responded_at_the_declaration_is_shown_and_never_returns(responding):
    responding.add("old")
    small = recovery(gate("declare") + switch("upload", "declare"))
    small.drive()
    assert approve(small, "declare").status is RunStatus.FINISHED
    assert warnings(small) == [("declare", ["written off by this plan, but old responds now"])]


@pytest.mark.parametrize("is_back_at_gate", [True, False])
def test_a_return_holds_a_switch_behind_a_later_gate_and_voids_the_declaration_once(
    responding, is_back_at_gate
):
    steps = gate("declare") + gate("ask", "declare") + switch("a", "ask") + switch("b", "a")
    small = recovery(steps)
    small.drive()
    if is_back_at_gate:
        responding.add("old")
    approve(small, "declare")
    responding.add("old")
    assert approve(small, "ask").steps["declare"].status is S.AWAITING_APPROVAL
    assert not small.change.sent
    assert ("declare", ["written off by this run, but old responds again"]) in warnings(small)
    assert approve(small, "declare").status is RunStatus.FINISHED
    assert small.kinds().count(R.GATE_VOIDED) == 1


@pytest.mark.parametrize("is_used", [True, False])
def test_only_an_unused_approval_of_data_loss_is_voided(responding, is_used):
    steps = gate("declare") + gate("approve-data-loss") + switch("force", "approve-data-loss")
    small = recovery(steps + switch("last", "declare, force"))
    small.drive()
    approve(small, "approve-data-loss" if is_used else "declare")
    responding.add(PRIMARY)
    state = approve(small, "declare" if is_used else "approve-data-loss")
    assert state.steps["declare"].status is S.AWAITING_APPROVAL
    assert (state.steps["approve-data-loss"].status is S.SUCCEEDED) == is_used
    assert len(small.change.sent) == is_used


@pytest.mark.parametrize(("fails_over", "sent"), [(False, 2), (True, 1)])
def test_a_switch_that_has_begun_finishes_first_but_no_failover_follows(
    responding, fails_over, sent
):
    steps = switch("secondary") + switch("primary", "secondary")
    group = PlanPart(
        "small", f"{HEAD}inputs: {{group: {{type: string}}}}\nsteps:\n{steps}", "0", {"group": "g"}
    )
    children = "".join(
        f"  - {{id: {name}, runbook: inner, needs: [{needs}], with: {{group: g}}}}\n"
        for name, needs in (("a", "approve-takeover"), ("b", "a"))
    )
    small = recovery(gate("approve-takeover") + children, children={"a": group, "b": group})
    small.change = Change(replace(small.change.spec, fails_over=fails_over))
    small.change.at_start.append(lambda: responding.add("old"))
    small.drive()
    state = approve(small, "approve-takeover")
    assert state.steps["approve-takeover"].status is S.AWAITING_APPROVAL
    assert small.change.runs == ["/a"] * sent
    assert approve(small, "approve-takeover").status is RunStatus.FINISHED


def two_groups():
    """Return a recovery whose groups a and b each switch twice, side by side."""
    inputs = f"{HEAD}inputs: {{group: {{type: string}}}}\nsteps:\n"
    steps = switch("secondary") + switch("primary", "secondary")
    group = PlanPart("small", inputs + steps, "0", {"group": "g"})
    children = "".join(
        f"  - {{id: {name}, runbook: inner, needs: [approve-takeover], with: {{group: g}}}}\n"
        for name in "ab"
    )
    return recovery(gate("approve-takeover") + children, children={"a": group, "b": group})


def test_another_group_does_not_void_the_gate_of_one_that_is_switching(responding):
    small = two_groups()
    small.change.at_start.append(lambda: responding.add("old"))
    small.drive()
    state = approve(small, "approve-takeover")
    assert state.steps["approve-takeover"].status is S.AWAITING_APPROVAL
    assert small.change.runs in (["/a"] * 2, ["/b"] * 2)


@pytest.mark.usefixtures("responding")
def test_a_primary_that_responds_once_during_another_switch_needs_new_approvals(monkeypatch):
    small = two_groups()
    responses, known_to_respond = [{PRIMARY}], []

    async def respond_once_after_the_first_switch(*_):
        return responses.pop() if small.change.sent and responses else set()

    async def check_before_the_request(_action, ctx):
        while small.change.sent and responses:  # the other group hasn't asked yet
            await asyncio.sleep(0)
        known_to_respond.append(ctx.unread_history(PRIMARY).has_responded)
        return {}

    monkeypatch.setattr(check_return, "find_responding", respond_once_after_the_first_switch)
    monkeypatch.setattr(Change, "before", check_before_the_request)
    small.drive()
    state = approve(small, "approve-takeover")

    assert state.steps["approve-takeover"].status is S.AWAITING_APPROVAL
    assert state.steps["approve-takeover"].returned == (PRIMARY,)
    assert small.change.runs in (["/a"] * 2, ["/b"] * 2)
    assert known_to_respond == [False, True]  # so the group that has begun isn't forced either

    assert approve(small, "approve-takeover").status is RunStatus.FINISHED
    assert known_to_respond[2:] == [False, False]


@pytest.mark.parametrize(
    ("runbook", "expected"),
    [
        ("mhsm-full-recovery", {"declare": False}),
        ("mhsm-standby-takeover", {"approve-takeover": False}),
        ("mhsm-region-failover", {"declare": False, "approve-data-loss": True}),
    ],
)
def test_the_shipped_gates_that_declare_a_loss_are_recognized(runbook, expected):
    steps = Library(catalogue()).by_name(runbook).steps
    assert {step.id: approves_data_loss(step) for step in steps if declares_loss(step)} == expected
