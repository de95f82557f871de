"""No action uses the approval of an outage that has ended, in any order of events.

The real driver runs a stand-in with each action's declarations. The expected result comes from a
model that sees only the events.
"""

from dataclasses import dataclass, replace
from functools import partial
from itertools import permutations

import pytest
from support.outage_run import OutageRun, Repair
from support.revoked_access import REVOCATION, SRV
from support.two_step_run import RUN, SPEC, TEXT

from drengine.actions.action import Action, Present
from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError
from drengine.driver import unread_primary, watch_primaries
from drengine.engine.run_state import read_state
from drengine.estate.access.chain import Link
from drengine.estate.access.occurrence import DueRepair, IntactLinks
from drengine.estate.recovery.forced_failover import PrimaryReads
from drengine.runbook.types.catalogue import ApprovalScope
from drengine.runbook.types.plan import PlanPart

pytestmark = pytest.mark.expensive

EVENTS = ("approval", "pause", "return", "loss", "revocation", "resume")
TIMELINES = [order for order in permutations(EVENTS) if order.index("return") < order.index("loss")]
"""Each ends with one more resume. A pause is 31 minutes without a process; other events take one."""

COVERED = {
    "hsm.grant_temporary_roles",
    "hsm.recover_deleted",
    "keyvault.repair",
    "living.restore",
    "resources.put_back",
    "sql.restore_access",
    "sqlmi.fail_over",
}
DECLARED = sorted(
    name for name, spec in REGISTRY.specs.items() if spec.approval_scope is ApprovalScope.ONE_OUTAGE
)
IN_CI = ("hsm.grant_identities", "living.restore", "sql.restore_access", "sqlmi.fail_over")


def test_each_irreversible_or_granting_action_declares_what_its_approval_is_for():
    undeclared = [
        spec.name
        for spec in REGISTRY.specs.values()
        if (spec.irreversible or spec.changes_roles) and spec.approval_scope is None
    ]
    assert undeclared == []
    assert set(DECLARED) >= COVERED


def stand_in(name: str) -> Repair:
    real = REGISTRY.actions[name]
    spec = replace(
        SPEC,
        approval_scope=real.spec.approval_scope,
        changes_roles=real.spec.changes_roles,
        irreversible=real.spec.irreversible and replace(real.spec.irreversible, when=""),
    )
    repairs = type(real).list_due_repairs is not Action.list_due_repairs
    grants = type(real).list_grantees is not Action.list_grantees
    due = [DueRepair("the role of srv", Link.ROLE, (SRV,))] if repairs else []
    return Repair(spec, due=due, grantees=(SRV,) if grants else ())


@dataclass
class Model:
    """What the first approval may still be used for."""

    repairs: bool
    grants: bool
    is_for_one_outage: bool
    is_approved: bool = False
    is_lost: bool = True
    is_void: bool = False
    result: str = ""

    def take(self, event: str) -> None:
        if event == "approval":
            self.is_approved = True
        elif event == "pause":
            self.is_void |= self.is_approved and self.is_for_one_outage
        elif event == "return":
            self.is_lost = False
            self.is_void |= self.is_approved and self.repairs  # a watcher sees that link work
        elif event == "loss":
            self.is_lost = True
        elif event == "revocation":
            self.is_void |= self.repairs or self.grants
        elif self.is_approved and not self.result:
            self.result = self._judge_resume()

    def _judge_resume(self) -> str:
        if not self.is_lost:
            return "nothing to do"
        return "asks again" if self.is_void else "sent"


def play(change: Repair, timeline: tuple[str, ...]) -> OutageRun:
    run = OutageRun(change=change, part=PlanPart("small", TEXT, "0", {}, {"groups": []}))
    run.drive()
    for event in timeline:
        run.wait(31 if event == "pause" else 1)
        if event == "approval":
            run.approve()
        elif event == "return":
            change.found.append(Present())
            run.intact = IntactLinks({(SRV, Link.ROLE): run.clock.at_ms})
        elif event == "loss":
            change.found.clear()
        elif event == "revocation":
            run.revocations.append(REVOCATION)
        elif event == "resume":
            run.drive()
    return run


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[] if name in IN_CI else [pytest.mark.long])
        for name in (*DECLARED, "hsm.grant_identities", "hsm.restore")
    ],
)
def test_a_request_is_sent_only_on_an_approval_of_its_outage_and_people_have_a_way_on(name):
    for order in TIMELINES:
        timeline = (*order, "resume")
        change = stand_in(name)
        model = Model(bool(change.due), bool(change.grantees), name in DECLARED)
        for event in timeline:
            model.take(event)
        run = play(change, timeline)
        expected = (model.result == "sent", model.result == "asks again")
        assert (len(change.sent), len(run.asking())) == expected, timeline
        # A revocation that follows the repeated request needs one more.
        for _ in range(1 + (order.index("revocation") > order.index("resume"))):
            if run.asking():
                run.approve()
                run.drive()
        assert len(change.sent) == (model.result != "nothing to do"), timeline


# A process that waits throughout

TWO_APPROVALS = TEXT.replace("approvals: 1", "approvals: 2")


def waiting_run(name: str = "sqlmi.fail_over") -> OutageRun:
    part = PlanPart("small", TWO_APPROVALS, "0", {}, {"groups": []})
    return OutageRun(change=stand_in(name), part=part)


@pytest.mark.parametrize("name", [*DECLARED, "hsm.restore"])
@pytest.mark.parametrize(
    ("minutes_before", "minutes_between", "is_unwatched"),
    [
        pytest.param([], [1] * 35, False, id="awake"),
        pytest.param([], [31], True, id="suspended"),
        pytest.param([], [16, 1, 16], True, id="suspended twice"),
        pytest.param([], [29], False, id="suspended briefly"),
        pytest.param([360], [1], False, id="suspended before the first approval"),
    ],
)
def test_a_suspended_process_watches_nothing(name, minutes_before, minutes_between, is_unwatched):
    run = waiting_run(name)
    run.keep_waiting(
        *(partial(run.wait, minutes) for minutes in minutes_before),
        partial(run.approve, "ivan"),
        *(partial(run.wait, minutes) for minutes in minutes_between),
        partial(run.approve, "ida"),
    )
    if is_unwatched and name in DECLARED:
        assert (run.change.sent, run.asking()) == ([], {"ask": ["ida"]})
        run.keep_waiting(partial(run.approve, "ivan"))
    assert len(run.change.sent) == 1


def test_a_process_that_is_suspended_during_its_last_checks_makes_them_again():
    run = waiting_run()
    pauses = [31]
    run.change.just_before.append(lambda: run.wait(pauses.pop() if pauses else 0))
    run.keep_waiting(partial(run.approve, "ivan"), partial(run.approve, "ida"))
    assert (run.change.sent, run.asking()) == ([], {"ask": []})


def test_a_clock_that_a_drill_moves_is_no_suspension():
    run = waiting_run()
    events = partial(run.approve, "ivan"), partial(run.wait, 360), partial(run.approve, "ida")
    run.keep_waiting(*events, may_have_slept=lambda: False)
    assert len(run.change.sent) == 1


PRIMARY = "/managedinstances/mi-a"
DOWN, REFUSED = AzureError("down", status=503, transient=True), AzureError("no", status=403)
DOWN.unanswered_tries = 2
READS = {
    "return": PrimaryReads(None, None),
    "loss": PrimaryReads(DOWN, DOWN),
    "refusal": PrimaryReads(REFUSED, REFUSED),
}


@pytest.mark.parametrize(
    ("timeline", "approvers", "is_return_noted"),
    [
        ("ivan loss loss", ["ivan"], False),
        ("ivan refusal loss", ["ivan"], False),
        ("ivan return return", ["ivan"], True),
        ("ivan return refusal", ["ivan"], True),
        ("ivan return loss", [], False),
        ("ivan return loss ida loss", ["ida"], False),
        ("return ivan loss ida", ["ida"], False),
        ("return loss ivan loss", ["ivan"], False),
        ("return loss ivan return loss ida", ["ida"], False),
    ],
)
def test_a_return_that_only_the_waiting_process_sees_ends_the_approvals_of_its_outage(
    monkeypatch, timeline, approvers, is_return_noted
):
    run, reads = waiting_run(), [READS["loss"]]

    async def read_primary(*_):
        return reads[-1]

    def happen(event):
        if event in READS:
            reads.append(READS[event])
            run.wait(1)
        else:
            run.approve(event)

    group = {"name": "fog", "data_loss": True, "to": "b"}
    group["members"] = [{"id": PRIMARY, "location": "a"}, {"id": "/mi-b", "location": "b"}]
    monkeypatch.setattr(unread_primary, "list_region_failovers", lambda _: [group])
    monkeypatch.setattr(watch_primaries, "approves_data_loss", lambda step: step.id == "ask")
    monkeypatch.setattr(watch_primaries, "read_primary", read_primary)
    run.keep_waiting(*(partial(happen, event) for event in timeline.split()))
    assert (run.change.sent, run.asking()) == ([], {"ask": approvers})
    # With that note, `decide_sending` keeps the primary.
    assert read_state(run.store, RUN).steps["ask"].noted_returns == (PRIMARY,) * is_return_noted
