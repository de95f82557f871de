"""An approval is for one outage. `test_approval_timelines` has the events in every order."""

from dataclasses import replace

import pytest
from support.outage_run import FOR_ONE_OUTAGE, OutageRun, Repair
from support.revoked_access import REVOCATION, SRV
from support.two_step_run import RUN, SPEC, TEXT

from drengine.actions.action import Present
from drengine.common.errors import AzureError, StoreFailed
from drengine.common.times import HOUR_MS
from drengine.driver import check_occurrence
from drengine.driver.chain import Chain
from drengine.engine.state.records import RecordType, Signal
from drengine.engine.state.run import RunStatus, StepStatus
from drengine.estate.access.chain import Link
from drengine.estate.access.occurrence import (
    DueRepair,
    IntactLinks,
    SinceApproval,
    find_new_occurrence,
)
from drengine.runbook.types.catalogue import ApprovalScope, Irreversible, Parameter
from drengine.runbook.types.plan import PlanPart

ROLE = DueRepair("the role of srv", Link.ROLE, ("/SRV",))
KEY = DueRepair("the key tde", Link.KEY, ("/SRV",), changed_ms=5000, first_changed_ms=5000)

HEAD = "apiVersion: drengine/v1\nkind: Runbook\nname: small\ntitle: Small\nsteps:\n"
ASK = "{id: ask, gate: {ask: 'Go?', facts: [backup]}}"
ASK_TWO = "{id: ask, gate: {ask: 'Go?', facts: [backup], approvals: 2}}"
CHANGE = "{id: change, action: thing.change, guards: {after: [G2]}, retry: {attempts: 1}}"


def part(*steps: str, **children: PlanPart) -> PlanPart:
    text = HEAD + "".join(f"  - {step}\n" for step in steps)
    return PlanPart("small", text, "0", {}, children=children)


def stopped_after_its_gate(repair):
    """Return a run whose process has passed the gate, and ended before its request."""
    run = OutageRun(change=Repair(FOR_ONE_OUTAGE, due=[repair]))
    run.approve()
    run.change.found.append(AzureError("refused"))
    assert run.drive().state.status is RunStatus.STOPPED
    return run


def assert_asks_once_more(run):
    assert run.drive().state.steps["ask"].status is StepStatus.AWAITING_APPROVAL
    assert not run.change.sent
    run.approve()
    assert run.drive().state.status is RunStatus.FINISHED
    assert (len(run.change.sent), len(run.voids())) == (1, 1)


def record_approval(run, name, **body):
    """Record an approval as a process does that reads it now."""
    chain = Chain.open(run.world(), RUN)
    request = {"step": "ask", "request_seq": chain.state.steps["ask"].gate.seq}
    chain.append(RecordType.GATE_APPROVED, {**request, **body}, f"approver:{name}")
    return chain


@pytest.mark.parametrize(("minutes", "is_sent"), [(30, True), (31, False)])
def test_an_approval_may_wait_unread_for_half_an_hour(minutes, is_sent):
    run = OutageRun()
    run.drive()
    run.wait(300)  # before the approval
    run.approve()
    run.wait(minutes)
    run.drive()
    assert bool(run.change.sent) is is_sent


def test_an_approval_that_came_through_the_kit_counts_from_its_signature():
    run = OutageRun()
    run.drive()
    issued_ms = run.clock.at_ms
    run.wait(31)
    record_approval(run, "ada", issued=issued_ms, sent_at=run.clock.at_ms).release()
    assert_asks_once_more(run)


def test_an_approver_whose_clock_is_behind_counts_from_the_request():
    run = OutageRun()
    run.clock.at_ms = 10 * HOUR_MS
    run.drive()
    run.wait(5)
    record_approval(run, "ada", issued=HOUR_MS).release()
    assert run.drive().state.status is RunStatus.FINISHED


def test_short_pauses_add_up():
    run = stopped_after_its_gate(ROLE)
    run.wait(20)
    run.change.found.append(AzureError("refused"))
    run.drive()
    run.wait(20)
    assert_asks_once_more(run)


def test_a_process_that_keeps_running_may_use_its_approval_later():
    run = OutageRun()
    run.approve()
    run.change.while_reading.append(lambda: setattr(run.clock, "at_ms", 3 * HOUR_MS))
    assert run.drive().state.status is RunStatus.FINISHED
    assert run.change.sent == [3 * HOUR_MS]


def test_a_process_that_was_killed_has_watched_until_the_last_record_of_a_child():
    other = Repair(replace(SPEC, name="thing.other"))
    work = part(CHANGE.replace("thing.change", "thing.other"))
    run = OutageRun(part=part(ASK, "{id: work, runbook: inner}", CHANGE, work=work))
    run.add_action(other)
    run.approve()
    other.just_before.append(lambda: run.wait(90))
    other.answers.append(StoreFailed("the process dies"))
    with pytest.raises(StoreFailed):
        run.drive()
    other.found.append(Present())
    run.wait(5)
    assert (run.drive().state.status, run.voids()) == (RunStatus.FINISHED, [])


@pytest.mark.parametrize(
    ("body", "minutes", "is_sent"),
    [({"until": 0}, 25, True), ({"until": 0}, 31, False), ({}, 25, False)],
)
def test_workers_watch_a_run_between_timely_turns_but_not_after_releasing_it(
    body, minutes, is_sent
):
    run = OutageRun()
    run.drive()
    chain = record_approval(run, "ada")
    for _ in range(3):
        chain.append(RecordType.RUN_WAITING, body)
        chain.release()
        run.wait(minutes)
        chain = Chain.open(run.world(), RUN)
    chain.release()
    run.drive()
    assert bool(run.change.sent) is is_sent


@pytest.mark.parametrize(
    "spec",
    [
        SPEC,  # as a plugin declares it that was written before there was a scope
        replace(FOR_ONE_OUTAGE, approval_scope=ApprovalScope.REBUILD),
        replace(FOR_ONE_OUTAGE, approval_scope=ApprovalScope.PLANNED_WORK),
        replace(
            FOR_ONE_OUTAGE,  # as a failover that isn't forced
            parameters=(Parameter("force", "lose data", required=False, type="bool"),),
            irreversible=Irreversible("it loses data", when="force"),
        ),
    ],
)
def test_an_exempt_request_may_use_its_approval_hours_later(spec):
    run = OutageRun(change=Repair(spec))
    run.approve()
    run.wait(300)
    assert run.drive().state.status is RunStatus.FINISHED


def test_a_standing_approval_is_exempt(monkeypatch):
    monkeypatch.setattr(check_occurrence, "is_standing", lambda envelope: envelope == "standing")
    run = OutageRun()
    run.drive()
    record_approval(run, "ada", envelope="standing").release()
    run.wait(300)
    assert run.drive().state.status is RunStatus.FINISHED


def approved_hours_apart():
    run = OutageRun(part=part(ASK_TWO, CHANGE))
    run.approve("ada")
    run.wait(180)
    run.approve("ben")
    return run


def test_only_the_approver_whose_approval_was_not_watched_is_asked_again():
    run = approved_hours_apart()
    run.drive()
    assert (run.asking(), run.change.sent) == ({"ask": ["ben"]}, [])
    run.approve("ada")
    assert run.drive().state.status is RunStatus.FINISHED


def test_an_approval_that_was_kept_is_still_judged_by_its_own_time():
    run = approved_hours_apart()
    run.drive()
    run.wait(31)
    run.approve("ada")
    run.drive()
    assert (run.asking(), run.change.sent) == ({"ask": ["ada"]}, [])


def test_all_are_asked_again_if_the_request_has_changed_and_it_says_what():
    run = approved_hours_apart()
    run.backup = "the one of Tuesday"
    request_seq = run.drive().state.steps["ask"].gate.seq
    (news,) = run.store.record(RUN, request_seq).body["context"]["asked_again"]["new"]
    assert (run.asking(), "Tuesday" in news) == ({"ask": []}, True)


def test_all_are_asked_again_if_the_link_has_worked_since_the_first_of_them_approved():
    run = OutageRun(part=part(ASK_TWO, CHANGE), change=Repair(FOR_ONE_OUTAGE, due=[ROLE]))
    run.approve("ada")
    run.intact = IntactLinks({("/srv", Link.ROLE): run.clock.at_ms + 1})
    run.wait(10)
    run.approve("ben")
    run.drive()
    assert run.asking() == {"ask": []}


def test_two_gates_ask_again_side_by_side():
    other = "{id: other, needs: [], gate: {ask: 'Sure?'}}"
    run = OutageRun(part=part(ASK, other, CHANGE.replace("action", "needs: [ask, other], action")))
    run.approve()
    run.approve(step="other")
    run.wait(31)
    run.drive()
    assert run.asking() == {"ask": [], "other": []}


@pytest.mark.parametrize(("is_refused", "asks"), [(False, False), (True, True)])
def test_after_its_first_request_an_approval_covers_the_rest_of_the_list(is_refused, asks):
    children = ("{id: a, runbook: inner}", "{id: b, runbook: inner}")
    run = OutageRun(part=part(ASK, *children, a=part(CHANGE), b=part(CHANGE)))
    run.approve()
    if is_refused:
        run.change.answers.append(AzureError("refused"))
    else:
        run.change.at_start.append(lambda: run.change.found.append(AzureError("unreadable")))
    assert run.drive().state.status is RunStatus.STOPPED
    run.change.at_start.clear()
    run.wait(300)
    run.drive()
    assert (bool(run.asking()), len(run.change.sent)) == (asks, 1 if asks else 2)


@pytest.mark.parametrize(("next_cause", "asks"), [("role:mi", False), ("role:srv", True)])
def test_the_rest_of_a_list_is_not_a_repair_that_was_sent_before(next_cause, asks):
    run = OutageRun(part=part(ASK, CHANGE, CHANGE.replace("id: change", "id: later")))
    run.change.due.append(replace(ROLE, cause="role:srv"))
    run.approve()
    run.change.at_start.append(lambda: run.change.found.append(AzureError("unreadable")))
    run.drive()
    run.change.at_start.clear()
    run.change.due[0] = replace(ROLE, cause=next_cause)
    run.wait(300)
    run.drive()
    assert bool(run.asking()) is asks


@pytest.mark.parametrize(("minutes", "asking"), [(5, {}), (300, {"ask": []})])
def test_a_gate_long_before_its_request_is_renewed_beside_the_work_after_the_last_gate(
    minutes, asking
):
    rebuild = "{id: rebuild, needs: [], runbook: inner}"
    force = "{id: force, needs: [ask, rebuild], runbook: inner, irreversible: true}"
    restore = CHANGE.replace("thing.change", "thing.restore")
    other = Repair(replace(SPEC, name="thing.restore", approval_scope=ApprovalScope.REBUILD))
    run = OutageRun(part=part(ASK, rebuild, force, rebuild=part(ASK, restore), force=part(CHANGE)))
    run.add_action(other)
    run.approve()
    run.wait(minutes)
    run.drive()
    assert run.asking() == {}  # the rebuild's own gate may take hours more

    voids_at_restore = []
    other.at_start.append(lambda: voids_at_restore.extend(run.voids()))
    run.approve(run=f"{RUN}/rebuild")
    run.drive()
    assert (run.asking(), len(voids_at_restore)) == (asking, len(asking))
    if asking:
        run.approve()
    assert (run.drive().state.status, len(run.change.sent)) == (RunStatus.FINISHED, 1)


@pytest.mark.parametrize(("is_needed", "asking"), [("false", {}), ("true", {"ask": []})])
def test_after_a_cancelled_child_run_a_gate_is_renewed_only_for_a_request_that_comes(
    is_needed, asking
):
    each = "foreach: {in: '${plan.things}', as: thing, parallel: 2}"
    rebuild = f"{{id: rebuild, needs: [], runbook: inner, {each}}}"
    force = "{id: force, needs: [ask, rebuild], runbook: inner, irreversible: true}"
    restore = CHANGE.replace("thing.change", "thing.restore")
    other = Repair(replace(SPEC, name="thing.restore", approval_scope=ApprovalScope.REBUILD))
    change = CHANGE.replace("{id: change,", f"{{id: change, when: '${{{is_needed}}}',")
    root = part(ASK, rebuild, force, rebuild=part(restore), force=part(change))
    text = root.runbook_text + "discovery: {things: {source: things}}\n"
    things = [{"name": "a"}, {"name": "b"}]
    run = OutageRun(part=replace(root, runbook_text=text, discovery={"things": things}))
    run.add_action(other)
    other.found.append(AzureError("refused"))
    run.approve()  # this drives the run, too
    other.found.append(AzureError("refused"))
    stopped = run.drive().state
    assert stopped.status is RunStatus.STOPPED

    run.wait(120)
    (child,) = (one for one in stopped.steps["rebuild"].children.values() if not one.status.is_over)
    run.store.put_signal(Signal("s", child.run, "cancel", "operator:x", {"reason": "refused"}, 0))
    status = run.drive().state.status
    assert (run.asking(), run.change.sent) == (asking, [])
    assert (status is RunStatus.FINISHED) is not bool(asking)


@pytest.mark.parametrize(("repair", "may_be_new"), [(ROLE, True), (KEY, False)])
def test_a_later_process_asks_again_and_only_a_date_shows_one_outage(repair, may_be_new):
    run = stopped_after_its_gate(repair)
    run.wait(31)
    assert_asks_once_more(run)
    assert (run.drive().state.lost_again_ms is not None) is may_be_new


def test_a_key_that_was_changed_again_needs_one_new_approval():
    run = stopped_after_its_gate(KEY)
    run.change.due[0] = replace(KEY, changed_ms=6000)
    assert_asks_once_more(run)


def test_a_link_that_a_probe_has_proved_intact_needs_one_new_approval_even_if_its_clock_is_ahead():
    run = stopped_after_its_gate(ROLE)
    run.intact = IntactLinks({("/srv", Link.ROLE): run.clock.at_ms + HOUR_MS})
    assert_asks_once_more(run)


@pytest.mark.parametrize(("is_before_request", "approvals"), [(True, 1), (False, 2)])
def test_approvers_see_a_revocation_that_was_accepted_after_the_plan(is_before_request, approvals):
    part = PlanPart("small", TEXT, "0", {}, {"groups": []})
    run = OutageRun(change=Repair(SPEC, grantees=(SRV,)), part=part)
    if not is_before_request:
        run.drive()
    run.revocations.append(REVOCATION)
    for _ in range(approvals):
        assert not run.change.sent
        run.approve()
        state = run.drive().state
    assert state.status is RunStatus.FINISHED
    assert REVOCATION.note in "".join(state.steps["ask"].gate.warnings)


@pytest.mark.parametrize(
    ("repair", "since", "asks"),
    [
        (ROLE, {"repaired_ms": {ROLE.subject: 101}}, True),
        (ROLE, {"repaired_ms": {ROLE.subject: 99}}, False),
        (ROLE, {"intact": IntactLinks(all_ms=101)}, True),
        (ROLE, {"intact": IntactLinks({("/srv", Link.KEY): 101})}, False),
        (replace(KEY, changed_ms=9000, is_own_change=True), {}, False),
        # The plan of an earlier release has no date of its own.
        (replace(KEY, changed_ms=101, first_changed_ms=None), {}, True),
        (replace(KEY, changed_ms=99, first_changed_ms=None), {}, False),
    ],
)
def test_only_what_happened_to_that_link_since_the_approval_counts(repair, since, asks):
    assert bool(find_new_occurrence([repair], SinceApproval(approved_ms=100, **since))) is asks
