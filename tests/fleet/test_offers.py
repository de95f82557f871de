"""Which runs the workers are offered, and how they share Azure's budget of reads."""

import secrets

import pytest

from drengine.azure.rate_limits import BUCKET, PER_SECOND
from drengine.common.ids import RunId
from drengine.engine.journal.postgres import PostgresStore
from drengine.engine.state.records import Draft, RecordType, Signal
from drengine.fleet.continue_run import SharedBudget
from drengine.fleet.database import FleetDatabase


class Tables:
    """A store with its fleet, and one worker that drives one run at once."""

    def __init__(self, store, fleet):
        self.store, self.fleet = store, fleet
        fleet.mark_alive("worker", 1, "1.0")

    def submit(self, run_class="drill"):
        run = RunId(f"r-{secrets.token_hex(6)}")
        self.store.create(run, "a title", run_class, Draft(RecordType.RUN_CREATED, "me", {}, 1, 1))
        self.fleet.submit(run, "me", {})
        return run

    def drive(self, run, status="waiting", wake_at_ms=None):
        taken = self.fleet.read_if_due(run, 0)
        lease = self.store.acquire(run, "worker")
        self.store.set_status(lease, status, wake_at_ms)
        self.store.release(lease)
        self.fleet.record_turn(run, taken)

    def send(self, run):
        self.store.put_signal(Signal(secrets.token_hex(4), RunId(run), "approve", "ada", {}, 1))


@pytest.fixture
def it(postgres, tmp_path):
    schema = f"test_{secrets.token_hex(4)}"
    with (
        PostgresStore(postgres.url, tmp_path, schema) as store,
        FleetDatabase(postgres.url, schema) as fleet,
    ):
        yield Tables(store, fleet)


def test_a_run_is_offered_once_and_again_when_its_time_has_come(it):
    run = it.submit()
    assert (it.fleet.offer(0), it.fleet.offer(0)) == ([run], [])
    it.drive(run, wake_at_ms=50)
    assert (it.fleet.offer(49), it.fleet.offer(50)) == ([], [run])


def test_a_signal_makes_a_run_due_once_even_if_it_stays_in_the_inbox(it):
    run = it.submit()
    it.drive(run)
    assert it.fleet.offer(0) == []
    it.send(f"{run}/child")
    assert it.fleet.offer(0) == [run]
    it.drive(run, "paused")
    assert it.fleet.offer(0) == []
    it.send(run)
    assert it.fleet.offer(0) == [run]


def test_a_run_is_due_when_the_session_of_its_process_has_ended(it):
    run = it.submit()
    it.drive(run)
    it.store.acquire(run, "worker")
    it.send(run)
    assert it.fleet.read_if_due(run, 0) is None
    with it.fleet.database.reading("ending the sessions") as db:
        db.execute("DELETE FROM signals")
        db.execute("UPDATE sessions SET ends = now()")
    assert it.fleet.offer(0) == [run]


def test_a_run_that_has_stopped_is_due_when_it_is_submitted_again_and_one_that_has_ended_never(it):
    run = it.submit()
    it.drive(run, "stopped")
    assert it.fleet.offer(0) == []
    it.fleet.submit(run, "me", {})
    it.drive(run, "finished", 1)
    it.fleet.submit(run, "me", {})
    assert it.fleet.offer(5) == []


def test_a_run_that_is_submitted_while_a_worker_drives_it_is_driven_once_more(it):
    run = it.submit()
    taken = it.fleet.read_if_due(run, 0)
    it.fleet.submit(run, "me", {})
    it.fleet.record_turn(run, taken)
    assert it.fleet.offer(0) == [run]


def test_an_incident_waits_only_seconds_however_often_a_worker_has_failed_with_it(it):
    run = it.submit("incident")
    for _ in range(9):
        it.fleet.record_failure(run, "not signed in")
    with it.fleet.database.reading("reading the pause") as db:
        assert db.execute("SELECT not_before < now() + '6 s' FROM fleet_runs").fetchall() == [
            (True,)
        ]


def test_drills_are_offered_as_workers_become_free_and_an_incident_at_once(it):
    first, second, third = it.submit(), it.submit(), it.submit()
    assert it.fleet.offer(0) == [first, second]
    incident = it.submit("incident")
    assert it.fleet.offer(0) == [incident]
    it.drive(first)
    it.drive(incident)
    assert it.fleet.offer(0) == [third]


def test_a_run_that_a_worker_could_not_continue_waits_before_it_is_offered_again(it):
    run = it.submit()
    it.fleet.record_failure(run, "not signed in")
    assert it.fleet.offer(0) == []
    assert it.fleet.runs(0)[run].problem == "not signed in"
    it.fleet.submit(run, "me", {})
    assert it.fleet.offer(0) == [run]


def test_all_processes_read_from_one_budget_for_each_subscription(it):
    one, other, apart = (
        SharedBudget(it.fleet.database, name, lambda: 0.0) for name in ("a", "a", "b")
    )
    with it.fleet.database.reading("stopping its clock") as db:
        db.execute("INSERT INTO fleet_budgets VALUES ('a', ?, now() + '1 h', 0)", (BUCKET,))
    assert {one.take() for _ in range(BUCKET)} == {0.0}
    assert [other.take() for _ in range(PER_SECOND)][-1] == 1.0
    assert apart.take() == 0.0
    apart.empty()
    assert SharedBudget(it.fleet.database, "b", lambda: 0.0)._change(most=BUCKET, taken=0) < 200


def test_reads_continue_within_a_budget_of_their_own_while_the_database_is_away(it):
    budget = SharedBudget(it.fleet.database, "a", lambda: 0.0)
    it.fleet.database.close()
    assert [budget.take() for _ in range(BUCKET + PER_SECOND)][-1] == 1.0
