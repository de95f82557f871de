"""A recovery that waits at its gate reads the present, and records only what has changed."""

import asyncio
from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.two_step_run import RUN, SPEC, TEXT, Change, TwoStepRun

from drengine.actions.action import Present
from drengine.actions.planned_work import WorkState
from drengine.azure.rate_limits import BUCKET
from drengine.common.errors import AzureError
from drengine.common.times import HOUR_MS
from drengine.common.unexpected import RAISE_VARIABLE
from drengine.driver import loop
from drengine.driver.create_run import create_run
from drengine.engine.run_state import read_state
from drengine.engine.state.records import RecordType as R
from drengine.engine.state.records import Signal
from drengine.engine.state.run import RunStatus
from drengine.estate.access.occurrence import INTACT_CAUSES
from drengine.estate.azure_resources import HsmTrace
from drengine.estate.recovery.outside_work import (
    IS_SERVING,
    PresentState,
    changed_statuses_in,
    outside_work_in,
)
from drengine.estate.recovery.purpose import REPAIRS_ACCESS
from drengine.runbook.types.plan import PlanPart
from drengine.runs.status.auto_heal import estimate_for_run
from drengine.runs.status.present import present_lines
from drengine.runs.status.view import RunView, read_run

ROUND_MS = 30_000
UNDELETE = "hsm.recover_deleted"
DELETED = HsmTrace(deleted=SimpleNamespace())
BACK = HsmTrace(
    SimpleNamespace(id="/hsm", provisioning_state="Succeeded", activation_status="Active")
)


def key_on(hsm):
    return f"https://{hsm}.managedhsm.azure.net/keys/tde/1"


class Waiting:
    """A recovery of the HSM `prod` at its gate, and the Azure that it reads."""

    def __init__(self, instances=1, protectors_on="prod", text=TEXT):
        self.hsm, self.status, self.protectors_on = DELETED, "Inaccessible", protectors_on
        self.callers, self.failure, self.requests = ["ada"], None, Counter()
        self.present = PresentState()
        self.iterations = 20 + instances // 4  # of the event loop, which a round needs at most
        planned = {
            "databases": [{"name": "db", "status": self.status}],
            "protector": {"uri": key_on(protectors_on), "moves": True},
        }
        members = [{"id": f"/mi-{n}", "name": f"mi-{n}", **planned} for n in range(instances)]
        discovery = {"groups": [{"members": members}], "deleted": {"location": "westeurope"}}
        inputs = {"target_hsm": "prod", "incident_at": "1970-01-01T00:00:01Z"}
        inputs["autoheal_window"] = HOUR_MS // 2
        part = PlanPart(
            "small", text.replace("thing.change", UNDELETE), "0", inputs, discovery=discovery
        )
        spec = replace(SPEC, name=UNDELETE)
        self.run = TwoStepRun(Change(spec), part=part, hsms=self, specs={UNDELETE: spec})
        env = self.run.world()
        env.cloud.sql = env.cloud.subscription = self
        self.env = replace(
            env,
            plan=replace(env.plan, summary={"recovers": True}),
            registry=replace(env.registry, actions={UNDELETE: self.run.change}),
            waits_for_people=True,
            inbox_ms=0,
            present=self.present,
        )
        create_run(
            self.env, RUN, env.load(part), part=part, inputs=inputs, initiator="operator:x", tool={}
        )

    async def respond(self, response, requests=1):
        """Count as many requests as the real client sends for this read."""
        self.requests[self.run.clock.at_ms] += requests
        if self.failure == "hangs":
            await asyncio.Event().wait()
        if self.failure:
            raise self.failure
        return response

    async def trace(self, *_):
        return await self.respond(self.hsm, requests=3)

    async def databases(self, _):
        return await self.respond([SimpleNamespace(name="db", status=self.status)], requests=2)

    async def protector(self, _):
        return await self.respond(SimpleNamespace(uri=key_on(self.protectors_on)))

    async def writers(self, *_):
        return await self.respond(self.callers)

    def play(self, *rounds, step_ms=ROUND_MS, approves=True):
        """Change these attributes before each round, then approve; return the time of each."""

        async def settle(iterations):
            for _ in range(iterations):
                await asyncio.sleep(0)

        async def play():
            stop, times_ms = asyncio.Event(), []
            driving = asyncio.create_task(loop.drive(self.env, RUN, stop))
            await settle(200)
            for changes in rounds:
                vars(self).update(changes)
                self.run.clock.at_ms += step_ms
                times_ms.append(self.run.clock.at_ms)
                await settle(self.iterations)
            state = read_state(self.run.store, RUN)
            view = RunView(RUN, {RUN: state}, present=self.present)
            self.lines = present_lines(view, self.run.clock.at_ms)
            if approves:
                gate = state.steps["ask"].gate
                body = {"step": "ask", "request_seq": gate.seq, "digest": gate.digest}
                self.run.store.put_signal(Signal("s", RUN, "approve", "approver:a", body, 0))
            else:
                stop.set()
            assert ((await driving).state.status is RunStatus.FINISHED) == approves
            return times_ms

        return asyncio.run(play())

    @property
    def notes(self):
        return [record for record in self.run.store.read(RUN) if record.type is R.NOTE]

    @property
    def work(self):
        return [work for note in self.notes for work in outside_work_in(note)]


@pytest.mark.slow
def test_eight_unchanged_hours_add_no_record():
    waiting, prompt = Waiting(), Waiting()
    rounds = waiting.play(*[{}] * (8 * HOUR_MS // ROUND_MS))
    prompt.play()
    assert list(waiting.requests) == rounds
    assert waiting.run.kinds() == prompt.run.kinds()


def test_300_instances_take_turns_and_leave_most_of_the_quota_to_the_recovery():
    waiting = Waiting(instances=300, protectors_on="lost")
    waiting.play(*[{}] * 13)
    assert max(waiting.requests.values()) == 75 < BUCKET / 3
    assert waiting.lines[1] == "Databases: 300 inaccessible (read 6 min ago)."


def test_the_causes_of_300_instances_take_turns_too(monkeypatch):
    batches = []

    async def read_repairs(_, causes):
        batches.append(causes)
        return []

    monkeypatch.setattr(loop.OutsideWorkLog, "found_causes", lambda _: list(range(300)))
    monkeypatch.setattr("drengine.actions.planned_work.read_repairs", read_repairs)
    Waiting().play({}, {})
    assert batches == [[0, 1, 2, 3, 4, 5], [6, 7, 8, 9, 10, 11]]


def test_a_quick_answer_causes_no_read():
    waiting = Waiting()
    waiting.play({}, step_ms=ROUND_MS - 1)
    assert not waiting.requests


def test_a_fast_clock_causes_one_round_in_five_real_seconds():
    waiting = Waiting()
    clock = waiting.run.clock
    clock.mono_ms = lambda: clock.at_ms // 60
    waiting.play(*[{}] * 30)
    assert len(waiting.requests) == 3


@pytest.mark.parametrize("failure", ["hangs", AzureError("throttled"), KeyError("a bug")])
def test_a_failed_read_shows_its_age_and_neither_delays_nor_fails_the_run(failure, monkeypatch):
    monkeypatch.delenv(RAISE_VARIABLE)
    waiting = Waiting()
    waiting.play({}, {"failure": failure}, {})
    assert waiting.lines[0] == "HSM prod is soft-deleted (read 1 min ago)."
    assert waiting.notes == []


@pytest.mark.parametrize(("callers", "named"), [(["ada"], "ada"), ([], ""), (["ada", "ben"], "")])
def test_an_undelete_by_hand_is_noted_once_between_two_reads(callers, named):
    waiting = Waiting()
    waiting.callers = callers
    waiting.run.change.found.append(Present())
    unread = {"hsm": HsmTrace(why_unknown="no permission")}
    _, deleted_ms, _, back_ms, _ = waiting.play({}, {}, unread, {"hsm": BACK}, {})
    (work,) = waiting.work
    assert (work.action, work.after_ms, work.by_ms, work.caller) == (
        UNDELETE,
        deleted_ms,
        back_ms,
        named,
    )


def test_what_only_the_step_finds_has_only_an_upper_bound():
    waiting = Waiting()
    waiting.hsm = BACK
    waiting.run.change.found.append(Present())
    waiting.play()
    assert [(work.subject, work.after_ms) for work in waiting.work] == [("prod", None)]


def test_the_runs_own_work_beside_a_gate_isnt_given_to_others():
    waiting = Waiting(
        text=TEXT.replace("needs: [ask]", "needs: []").replace("irreversible: true", "")
    )
    waiting.play({}, {"hsm": BACK})
    assert waiting.lines[0] == "HSM prod is active (read 0s ago)."
    assert waiting.work == []


def test_a_protector_that_is_switched_by_hand_is_noted():
    waiting = Waiting(protectors_on="lost")
    waiting.play({}, {"protectors_on": "another"}, {"protectors_on": "prod"})
    assert [(work.action, work.subject) for work in waiting.work] == [("sql.set_protector", "mi-0")]


@pytest.mark.parametrize("status", ["Online", "Inaccessible"])
def test_after_an_undelete_by_hand_only_databases_that_are_down_have_a_passed_deadline(status):
    waiting = Waiting()
    waiting.play({"hsm": BACK, "status": status}, approves=False)
    view = read_run(waiting.run.store, RUN)
    view.key_path = [{"step": "change", "expected_ms": 240_000, "times": 1}]
    assert estimate_for_run(view, HOUR_MS // 3).legs == ()
    assert (estimate_for_run(view, HOUR_MS) is None) == (status == "Online")


def test_a_resumed_run_doesnt_note_the_same_changes_again():
    waiting = Waiting()
    waiting.play({"hsm": BACK, "status": "Online"}, approves=False)
    waiting.play({}, {})
    assert len(waiting.work) == 1
    assert [*filter(None, map(changed_statuses_in, waiting.notes))] == [{("mi-0", "db"): "Online"}]


def test_the_service_is_back_only_while_the_work_is_done_and_the_databases_are_online():
    waiting = Waiting()
    cached, down = {"status": "Online"}, {"status": "Inaccessible", "hsm": BACK}
    *_, online_ms, deleted_ms = waiting.play(cached, down, {"status": "Online"}, {"hsm": DELETED})
    noted = [
        (note.at_ms, note.body[IS_SERVING]) for note in waiting.notes if IS_SERVING in note.body
    ]
    assert noted == [(online_ms, True), (deleted_ms, False)]


@pytest.mark.parametrize(
    ("step", "time"), [("change", "intent_at_ms"), ("change", "ended_ms"), ("ask", "entered_ms")]
)
def test_a_read_from_before_the_runs_last_change_is_not_shown(step, time):
    waiting = Waiting()
    (read_ms,) = waiting.play({}, approves=False)
    waiting.present.is_waiting = True
    state = read_state(waiting.run.store, RUN)

    def lines_after_change(at_ms):
        steps = {**state.steps, step: replace(state.steps[step], **{time: at_ms})}
        view = RunView(RUN, {RUN: replace(state, steps=steps)}, present=waiting.present)
        return present_lines(view, read_ms + ROUND_MS)

    assert len(lines_after_change(read_ms)) == 2
    assert lines_after_change(read_ms + 1) == []


def test_without_a_display_a_waiting_process_notes_a_repair_and_reads_nothing_else(monkeypatch):
    async def read_repairs(*_):
        return [WorkState(REPAIRS_ACCESS, "the role of mi-0", is_done=True)]

    monkeypatch.setattr("drengine.actions.planned_work.read_repairs", read_repairs)
    waiting = Waiting()
    waiting.env = replace(waiting.env, present=None)
    waiting.play({}, {})
    assert [work.subject for work in waiting.work] == ["the role of mi-0"]
    assert not waiting.requests


def test_a_waiting_process_notes_once_that_a_vaults_grant_is_back(monkeypatch):
    async def list_intact_grants(_):
        return {"no-role:mi-0"}

    monkeypatch.setattr("drengine.driver.outside_work.list_intact_grants", list_intact_grants)
    for module in ("outside_work", "watch_present"):
        monkeypatch.setattr(f"drengine.driver.{module}.REPAIRS_VAULT", UNDELETE)
    waiting = Waiting()
    rounds = waiting.play({}, {}, approves=False)
    noted = [(note.at_ms, note.body[INTACT_CAUSES]) for note in waiting.notes]
    assert noted == [(rounds[0], ["no-role:mi-0"])]
