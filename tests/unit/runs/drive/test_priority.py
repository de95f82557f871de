"""Scheduled runs give way to recoveries, whatever their runbooks are called."""

from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from campaigns.simulation.scene import plan, planned_runbook, runbook_of, shipped

from drengine.actions.registry import REGISTRY
from drengine.common.clock import SystemClock
from drengine.common.errors import Locked
from drengine.common.ids import child_id
from drengine.driver.cancel import cancel
from drengine.driver.create_run import create_run, reserved_targets
from drengine.engine.core.fold import fold
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.run import Effect, StepState, StepStatus
from drengine.runbook.types.plan import Plan, PlanPart
from drengine.runbook.types.runbook import RunClass
from drengine.runs.drive import priority
from drengine.runs.drive.priority import refuse_during_recovery, resolve_reservations
from drengine.runs.status.view import read_run

pytestmark = pytest.mark.expensive

REFRESH, TAKEOVER = "mhsm-standby-refresh", "mhsm-standby-takeover"
TARGETS = ["hsm:target"]


@pytest.fixture
def store(tmp_path):
    with SqliteStore(tmp_path) as opened:
        yield opened


def planned(runbook: str, run_class: RunClass = RunClass.INCIDENT, **inputs: str) -> Plan:
    """Return the plan of a copy of a shipped runbook."""
    found = plan(runbook=runbook)
    root = replace(found.root, runbook_name="ours", inputs={**found.root.inputs, **inputs})
    return replace(found, run_class=run_class, root=root)


def env_of(store: Any, of: Plan) -> Any:
    found = {
        "registry": REGISTRY,
        "load": planned_runbook,
        "clock": SystemClock(),
        "approvers": None,
    }
    return SimpleNamespace(store=store, plan=of, kit_version=None, **found)


def begun(store: Any, of: Plan) -> Plan:
    store.put_document(of.run_id, "plan", of.to_json())
    resolve_reservations(env_of(store, of), TARGETS)
    create_run(
        env_of(store, of),
        of.run_id,
        runbook_of(of.root.runbook_text),
        part=of.root,
        inputs=of.root.inputs,
        initiator="operator:cron",
        tool={},
        targets=TARGETS,
    )
    return of


@pytest.mark.parametrize(
    "recovery", [TAKEOVER, "mhsm-recover-deleted", "mhsm-full-recovery", "mhsm-rollback-restore"]
)
def test_every_recovery_gets_what_a_waiting_refresh_has_reserved(store, recovery):
    refresh = begun(store, planned(REFRESH))
    begun(store, planned(recovery))
    with pytest.raises(Locked):
        store.claim(refresh.run_id, TARGETS)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("mhsm-full-recovery", TAKEOVER),
        ("mhsm-standby-build", TAKEOVER),
        ("mhsm-failback", TAKEOVER),
        (REFRESH, "mhsm-rehearsal"),
    ],
)
def test_no_other_run_is_pushed_aside(store, first, second):
    holder = begun(store, planned(first))
    with pytest.raises(Locked) as refused:
        begun(store, planned(second))
    assert refused.value.holder == holder.run_id


def test_a_recovery_that_only_cleans_up_reserves_nothing_but_its_hsms_name(store, monkeypatch):
    cancelled = begun(store, planned("mhsm-full-recovery"))
    store.claim(cancelled.run_id, ["instance"])
    monkeypatch.setattr(priority, "read_run", lambda *_: SimpleNamespace(only_cleans_up=True))
    second = env_of(store, planned("mhsm-full-recovery", target_hsm="other"))

    with pytest.raises(Locked) as refused:
        resolve_reservations(second, [*TARGETS, "instance"])
    assert "--input target_hsm=NAME" in refused.value.hint
    assert resolve_reservations(second, ["hsm:other", "instance"]) == ["hsm:other", "instance"]
    assert resolve_reservations(env_of(store, cancelled), [*TARGETS, "instance"]) == TARGETS


def test_a_refresh_steps_back_until_the_recovery_of_its_hsm_has_ended(store):
    recovery = begun(store, planned("mhsm-recover-deleted"))
    with pytest.raises(Locked) as refused:
        refuse_during_recovery(env_of(store, planned(REFRESH)))
    assert refused.value.holder == recovery.run_id
    refuse_during_recovery(env_of(store, planned(REFRESH, source_hsm="another")))
    cancel(store, recovery.run_id, "me", "operator:ada", "not lost", SystemClock(), approvers=None)
    refuse_during_recovery(env_of(store, planned(REFRESH)))


@pytest.mark.parametrize(
    ("runbook", "run_class"),
    [("mhsm-full-recovery", RunClass.DRILL), ("mhsm-rehearsal", RunClass.INCIDENT)],
)
def test_practice_beside_the_production_hsm_stops_no_scheduled_run(store, runbook, run_class):
    practice = begun(store, planned(runbook, run_class, target_hsm="copy"))
    refresh = env_of(store, planned(REFRESH))
    assert practice.root.inputs["source_hsm"] == refresh.plan.root.inputs["source_hsm"]
    refuse_during_recovery(refresh)

    store.release_claims(practice.run_id)
    recovery = begun(store, planned("mhsm-full-recovery", target_hsm="copy"))
    with pytest.raises(Locked) as refused:
        refuse_during_recovery(refresh)
    assert refused.value.holder == recovery.run_id


def test_the_daily_check_backs_up_the_target_of_a_stuck_recovery_once_its_keys_are_proved(
    store, monkeypatch
):
    recovery = begun(store, planned("mhsm-full-recovery"))
    refresh = planned(REFRESH, source_hsm="target", target_hsm="spare")
    only_backs_up = replace(refresh, root=replace(refresh.root, inputs={"source_hsm": "target"}))
    with pytest.raises(Locked):
        refuse_during_recovery(env_of(store, only_backs_up))
    state = fold(store.read(recovery.run_id))
    proved = {**state.steps, "prove-keys": StepState("prove-keys", StepStatus.SUCCEEDED)}
    monkeypatch.setattr(priority, "read_state", lambda *_: replace(state, steps=proved))
    refuse_during_recovery(env_of(store, only_backs_up))
    with pytest.raises(Locked):
        refuse_during_recovery(env_of(store, refresh))


def part_of(name: str, inputs: dict[str, str], **more: Any) -> PlanPart:
    return PlanPart("ours", shipped(name), runbook_of(shipped(name)).sha256, inputs, **more)


@pytest.fixture
def follow_up(store) -> Plan:
    """An open run that protects the HSM `target`, and attaches the standby `spare`."""
    groups = {"groups": [{"id": "group"}]}
    attach = part_of("mhsm-standby-attach", {"target_hsm": "spare"}, discovery=groups)
    root = part_of("mhsm-protect-again", {"target_hsm": "target"}, children={"standby": attach})
    of = begun(store, replace(planned(REFRESH), root=root))
    store.claim(of.run_id, reserved_targets(of, planned_runbook, REGISTRY.actions))
    return of


def test_a_follow_up_is_paused_and_leaves_its_reservations_to_a_recovery(store, follow_up):
    store.claim(child_id(follow_up.run_id, "child"), ["other"])
    recovery = begun(store, planned("mhsm-recover-deleted"))
    assert store.holders(recovery.run_id, ["hsm:spare", "group", "other"]) == []
    assert [one.kind for one in store.peek_signals(follow_up.run_id)] == ["pause"]
    with pytest.raises(Locked):
        store.claim(follow_up.run_id, TARGETS)


@pytest.mark.parametrize(
    ("action", "status", "owner", "recovery", "gives_way"),
    [
        ("sql.drop_copies", StepStatus.RUNNING, None, TAKEOVER, False),
        ("sql.drop_copies", StepStatus.UNKNOWN, "worker", TAKEOVER, False),
        ("sql.drop_copies", StepStatus.RUNNING, "worker", TAKEOVER, True),
        ("standby.refresh", StepStatus.RUNNING, None, TAKEOVER, False),
        ("standby.refresh", StepStatus.RUNNING, "worker", "mhsm-standby-catch-up", False),
        ("sqlmi.create_group", StepStatus.RUNNING, None, TAKEOVER, True),
    ],
)
def test_a_follow_up_leaves_no_irreversible_request_unfollowed(
    store, follow_up, monkeypatch, *, action, status, owner, recovery, gives_way
):
    root = read_run(store, follow_up.run_id).root
    sent = {"it": StepState("it", status, sends=1, effect=Effect.IN_FLIGHT)}
    child = replace(root, first_record={"actions": {"it": action}}, steps=sent)
    view = SimpleNamespace(states={"root": root, "child": child}, owner=owner)
    monkeypatch.setattr(priority, "read_run", lambda *_: view)
    of = planned(recovery)
    with nullcontext() if gives_way else pytest.raises(Locked, match="the step it of"):
        begun(store, of)
    assert store.holders(of.run_id, TARGETS) == ([] if gives_way else [follow_up.run_id])
    assert len(store.peek_signals(follow_up.run_id)) == gives_way


def test_a_refresh_runs_beside_a_follow_up_only_after_the_attachment(store, follow_up, monkeypatch):
    refresh = planned(REFRESH, source_hsm="target", target_hsm="spare")
    env, wanted = env_of(store, refresh), ["group", "hsm:spare"]
    refuse_during_recovery(env)
    with pytest.raises(Locked):
        store.claim(refresh.run_id, resolve_reservations(env, wanted))
    state = fold(store.read(follow_up.run_id))
    done = {**state.steps, "standby": StepState("standby", StepStatus.SUCCEEDED)}
    monkeypatch.setattr(priority, "read_state", lambda *_: replace(state, steps=done))
    assert resolve_reservations(env, wanted) == ["hsm:spare"]
    store.claim(refresh.run_id, ["hsm:spare"])
    assert store.holders(refresh.run_id, ["group"]) == [follow_up.run_id]
    assert resolve_reservations(env_of(store, follow_up), [*wanted, *TARGETS]) == [
        "group",
        *TARGETS,
    ]
