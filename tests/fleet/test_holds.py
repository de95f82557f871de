"""A database that went back in time holds its runs; a broker that hangs holds none."""

import json
import secrets
import shutil
import signal
import subprocess
from contextlib import contextmanager

import psycopg
import pytest
from campaigns.fleet.outages import Receiver
from support.brokers import Redis
from support.postgres_server import running

from drengine.common.errors import GuardError
from drengine.engine.state.records import Draft, RecordType
from drengine.fleet import worker_threads
from drengine.fleet.board import read_board
from drengine.fleet.open import open_fleet
from drengine.fleet.release import release
from drengine.host.home import Home
from drengine.host.notifications.addresses import store_addresses
from drengine.runs.drive.fleet_holds import find_hold

pytestmark = pytest.mark.slow


class Site:
    """A server that a test may restore, with one open run."""

    def __init__(self, server, folder):
        self.server, self.folder = server, folder
        self.home = Home(folder / "old", database=server.url, user="ada")
        self.sql("DROP SCHEMA IF EXISTS drengine CASCADE")
        self.run = self.submit()
        assert self.held_for("old") == []

    def sql(self, statement):
        with psycopg.connect(self.server.url) as db:
            db.execute(statement)

    def submit(self):
        run = f"r-{secrets.token_hex(6)}"
        with open_fleet(self.home) as fleet, self.home.open() as store:
            store.create(run, "a title", "incident", Draft(RecordType.RUN_CREATED, "me", {}, 1, 1))
            store_addresses(store, run, [{"webhook": "http://127.0.0.1/", "secret": "env:X"}])
            fleet.submit(run, "me", {})
        return run

    def held_for(self, host):
        with open_fleet(Home(self.folder / host, database=self.server.url)) as fleet:
            assert fleet.holds.detect(self.folder / host) == ""
            return [*fleet.holds.active()]

    def due(self):
        with open_fleet(self.home) as fleet:
            return {run for run in fleet.runs(0) if fleet.read_if_due(run, 0)}

    @contextmanager
    def stopped(self):
        self.server.stop()
        yield self.server._data
        self.server.start()


@pytest.fixture(scope="module")
def server(postgres):  # noqa: ARG001 - skips these tests where it is not installed
    with running() as own:
        yield own


@pytest.fixture
def site(server, tmp_path):
    return Site(server, tmp_path)


def test_a_snapshot_is_held_once_even_after_it_has_overtaken_and_a_crash_is_not(site):
    with site.stopped() as data:
        subprocess.run(["cp", "-a", data, f"{data}.old"], check=True)
    assert site.held_for("old") == site.held_for("late") == []
    with site.stopped() as data:
        shutil.rmtree(data)
        shutil.move(f"{data}.old", data)
    for _ in range(5):
        site.held_for("new")
    assert site.held_for("old") == [site.run]
    later = site.submit()
    assert site.due() == {later}
    release(site.home, [site.run], "Ada", "compared")
    assert site.held_for("old") == site.held_for("late") == []
    assert site.due() == {site.run, later}


def test_a_new_worker_detects_a_promoted_replica(site):
    with site.stopped() as data:
        (data / "standby.signal").touch()
        shutil.chown(data / "standby.signal", data.owner())
    site.sql("SELECT pg_promote()")
    assert site.held_for("new") == [site.run]


def test_a_new_worker_detects_a_dump_that_was_restored_into_the_same_database(site):
    programs, url = site.server._programs, site.server.url
    dump = subprocess.check_output([programs / "pg_dump", "--clean", url])
    subprocess.run([programs / "psql", url], input=dump, check=True, capture_output=True)
    assert site.held_for("new") == [site.run]


def test_status_shows_an_unrecorded_restore_and_the_first_release_only_records_it(site):
    assert find_hold(site.home, site.run) is None
    site.sql("UPDATE drengine.fleet_marks SET mark = 1")
    with open_fleet(site.home) as fleet, site.home.open() as store:
        assert [*read_board(fleet, store, 0, site.home.folder).holds] == [site.run]
        assert find_hold(site.home, f"{site.run}/child").name == site.run
        assert not fleet.holds.active()
    with pytest.raises(GuardError):
        release(site.home, [], "Ada", "unseen")
    assert not site.due()
    assert release(site.home, [], "Ada", "compared") == [site.run]


def test_only_a_home_that_wrote_to_a_copy_holds_the_original_and_it_names_the_copy(site):
    with psycopg.connect(site.server.url, autocommit=True) as db:
        db.execute("CREATE DATABASE trial")
    programs, url = site.server._programs, site.server.url.replace("/postgres?", "/trial?")
    dump = subprocess.check_output([programs / "pg_dump", site.server.url])
    subprocess.run([programs / "psql", url], input=dump, check=True, capture_output=True)
    trial = Home(site.home.folder, database=url)
    assert find_hold(trial, site.run)
    assert site.held_for("old") == []
    with pytest.raises(GuardError):
        release(trial, [], "Ada", "a trial")
    assert site.held_for("old") == [site.run]
    assert "/trial" in find_hold(site.home, site.run).why


def test_a_new_fleet_at_an_old_address_is_held_like_a_backup_from_before_the_id(site):
    site.sql("DROP SCHEMA drengine CASCADE")
    run = site.submit()
    assert site.held_for("old") == [run]
    assert "new fleet" in find_hold(site.home, run).why


def test_a_failed_turn_does_not_make_a_held_run_due(site):
    with open_fleet(site.home) as fleet:
        fleet.holds.hold("a test")
        fleet.record_failure(site.run, "the lease was lost")
    site.sql("UPDATE drengine.fleet_runs SET not_before = not_before - interval '1h'")
    assert not site.due()


def test_a_role_that_only_reads_sees_a_fleet_without_the_added_tables(site):
    site.sql(
        "SET search_path = drengine; CREATE ROLE reader LOGIN IN ROLE pg_read_all_data;"
        " DROP TABLE fleet_origin, fleet_marks, fleet_holds, fleet_held, fleet_failures"
    )
    home = Home(site.folder, database=site.server.url.replace("postgres@", "reader@"))
    with open_fleet(home) as fleet, home.open(only_reads=True) as store:
        assert [*read_board(fleet, store, 0).submitted] == [site.run]


def test_a_stuck_run_is_one_event_for_each_spell_in_which_all_workers_fail(site, monkeypatch):
    events = {}
    monkeypatch.setattr(
        worker_threads, "queue_event", lambda *it, **_: events.update({it[3]: it[2]})
    )
    with open_fleet(site.home) as fleet, site.home.open() as store:

        def fail(*workers):
            for worker in workers:
                fleet.record_failure(site.run, "not signed in", worker)
            site.sql(
                "UPDATE drengine.fleet_failures SET since = since - interval '61s'"
                " WHERE since > now() - interval '1m'"
            )
            worker_threads.queue_alerts(fleet, store, 0, pytest.fail)
            return len(events)

        fleet.mark_alive("a", 1, "1.0")
        fleet.mark_alive("b", 1, "1.0")
        assert [fail(*"aaa"), fail("b"), fail("a")] == [0, 1, 1]
        fleet.submit(site.run, "me", {})
        assert [fail("a"), fail(*"ab")] == [1, 2]
        fleet.holds.hold("a test")
        fail()
    assert [*events.values()] == ["fleet.stuck", "fleet.stuck", "fleet.held"]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("fleet", [Redis], indirect=True)
def test_a_held_run_waits_for_its_release_and_then_continues_although_the_broker_hangs(fleet):
    (run,) = json.loads(fleet.do("fleet", "submit", *fleet.plans(1), "-o", "json"))["runs"]
    fleet.do("fleet", "hold", "--reason", "a snapshot")
    fleet.broker._processes[0].send_signal(signal.SIGSTOP)
    with Receiver() as monitor:
        fleet.start("worker", "--heartbeat", f"{monitor.url}/beat")
        for words in (["resume"], ["fleet", "submit"]):
            assert f"fleet release {run}" in fleet.do(*words, run, code=None)
        assert f"Held: {run}" in fleet.do("fleet", "status")
        fleet.until(lambda: monitor.beats)
    assert fleet.store.head(run).seq == 0
    assert f"fleet release {run}" in fleet.do("status", run)
    assert json.loads(fleet.do("status", run, "-o", "json"))["hold"]["name"] == run
    fleet.do("fleet", "release", run, "--as", "Ada", "--reason", "compared")
    fleet.until(lambda: fleet.status(run) == "waiting")
    (hold,) = json.loads(fleet.do("fleet", "status", "--all", "-o", "json"))["holds"]
    assert (hold["released_by"][:3], hold["reason"]) == ("Ada", "compared")
