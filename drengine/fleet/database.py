"""Store the state that a fleet's workers share, in the database of the journals.

A journal records what happened in a run. These tables only record which workers exist, which runs
they may continue, and when each run was last offered to them. Losing them loses no evidence.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Self

from drengine.common.ids import RunId
from drengine.engine.journal.postgres_database import PostgresDatabase
from drengine.engine.state.run import OVER
from drengine.fleet.campaign_tables import CampaignTables
from drengine.runs.drive import fleet_holds

OFFERED_SECONDS: Final = 20
"""A run that no worker took is offered again after that time: its message may be lost."""

ALIVE_SECONDS: Final = 30
"""A worker that wasn't seen for this long counts as gone."""

_TEXT: Final = "text NOT NULL DEFAULT ''"
_NOW: Final = "timestamptz NOT NULL DEFAULT now()"
_TABLES: Final = (
    f"""CREATE TABLE IF NOT EXISTS fleet_runs (
         run text COLLATE "C" PRIMARY KEY, submitted_by {_TEXT}, options {_TEXT},
         again integer NOT NULL DEFAULT 1, heard bigint NOT NULL DEFAULT 0, offered timestamptz,
         problem {_TEXT}, failures integer NOT NULL DEFAULT 0, not_before {_NOW}
       )""",
    f"""CREATE TABLE IF NOT EXISTS fleet_workers (
         worker text PRIMARY KEY, slots integer NOT NULL, version {_TEXT}, seen {_NOW},
         problem {_TEXT}, drains boolean NOT NULL DEFAULT false
       )""",
    f"""CREATE TABLE IF NOT EXISTS fleet_campaigns (
         name text PRIMARY KEY, document {_TEXT}, started_by {_TEXT}, started {_NOW},
         is_stopped boolean NOT NULL DEFAULT false, history jsonb NOT NULL
       )""",
    f"""CREATE TABLE IF NOT EXISTS fleet_drills (
         drill text PRIMARY KEY, campaign text NOT NULL, hsm text NOT NULL, number integer NOT NULL,
         run text COLLATE "C" NOT NULL DEFAULT '', problem {_TEXT}, result {_TEXT}, offered {_NOW},
         taken timestamptz, tries integer NOT NULL DEFAULT 0,
         is_over boolean NOT NULL DEFAULT false, is_replaced boolean NOT NULL DEFAULT false
       )""",
    "CREATE INDEX IF NOT EXISTS fleet_rounds ON fleet_drills (campaign, number)",
    "CREATE INDEX IF NOT EXISTS fleet_open_drills ON fleet_drills (run) WHERE NOT is_over",
    # Written for each read, and full again ten seconds after a crash: not worth a sync.
    """CREATE UNLOGGED TABLE IF NOT EXISTS fleet_budgets (
         budget text PRIMARY KEY, reads float8 NOT NULL, at timestamptz NOT NULL,
         lab_ms bigint NOT NULL
       )""",
)
_HAS_TABLES: Final = (
    "SELECT 1 FROM pg_tables WHERE schemaname = current_schema AND tablename = 'fleet_budgets'"
)
# The first release lacks these tables. They get the same owner as the others, whoever adds them.
_ADDED_TABLES: Final = (
    """SELECT set_config('role', tableowner, true) FROM pg_tables WHERE schemaname = current_schema
       AND tablename = 'fleet_runs' AND pg_has_role(tableowner, 'MEMBER')""",
    *fleet_holds.TABLES,
    f"""CREATE TABLE fleet_failures (
         run text COLLATE "C" PRIMARY KEY, since {_NOW}, workers jsonb NOT NULL
       )""",
)
_MUST_ADD: Final = """
  SELECT 1 WHERE has_schema_privilege(current_schema, 'CREATE') AND NOT EXISTS (
    SELECT 1 FROM pg_tables WHERE schemaname = current_schema AND tablename = 'fleet_failures')
"""
_NEWEST_SIGNAL: Final = """(
  SELECT coalesce(max(arrival), 0) FROM signals WHERE signals.run = runs.run
    OR signals.run > runs.run || '/' AND signals.run < runs.run || '0')"""
_IS_HELD: Final = "coalesce(session IN (SELECT session FROM living), false)"
# A run is due in any of these cases:
# - `again` > 0: it was submitted, or could not be continued, since a worker last drove it.
# - It has a session that is not living: its process died.
# - Its wake-up time has come.
# - It has a signal newer than `heard`. So a signal that a worker had to leave unread, such as for
#   the child of a paused run, does not make the run due once more.
_IS_DUE: Final = f"""
  NOT status = ANY(?) AND not_before <= now() AND NOT {_IS_HELD}
  AND (again > 0 OR session IS NOT NULL OR wake_at_ms <= ? OR {_NEWEST_SIGNAL} > heard)
"""
_RUNS: Final = "FROM fleet_runs JOIN runs USING (run)"
_IS_OFFERED: Final = "coalesce(offered > now() - make_interval(secs => ?), false)"
_DUE: Final = f"""
  SELECT run, run_class = 'incident' {_RUNS} WHERE {_IS_DUE} AND NOT {_IS_OFFERED}
  ORDER BY run_class <> 'incident', coalesce(wake_at_ms, created_at_ms), number
"""
_CLAIM: Final = f"""
  UPDATE fleet_runs SET offered = now() WHERE run IN (
    SELECT run {_RUNS} WHERE {_IS_DUE} AND NOT {_IS_OFFERED} AND (? OR offered IS NOT NULL)
    ORDER BY run_class <> 'incident', coalesce(wake_at_ms, created_at_ms), number LIMIT ?)
  RETURNING run
"""
_BUSY: Final = (
    f"SELECT count(*) {_RUNS} WHERE offered IS NOT NULL AND ({_IS_HELD} OR {_IS_OFFERED})"
)
_LIST: Final = (
    f"SELECT run, submitted_by, problem, coalesce({_IS_DUE}, false), wake_at_ms IS NOT NULL {_RUNS}"
)
_TAKE: Final = f"SELECT options, again, {_NEWEST_SIGNAL} {_RUNS} WHERE run = ? AND {_IS_DUE}"
_SUBMIT: Final = """
  INSERT INTO fleet_runs (run, submitted_by, options) VALUES (?, ?, ?) ON CONFLICT (run) DO UPDATE
  SET options = (fleet_runs.options::jsonb || excluded.options::jsonb)::text,
    again = fleet_runs.again + 1, problem = '', failures = 0, not_before = now()
"""
_RECORD_TURN: Final = """
  UPDATE fleet_runs SET again = greatest(again - ?, 0), heard = ?, offered = NULL, problem = '',
    failures = 0 WHERE run = ?
"""
# A hold that began during the turn has set `not_before` to infinity, which must stay.
_RECORD_FAILURE: Final = """
  UPDATE fleet_runs SET problem = ?, failures = failures + 1, again = again + 1, offered = NULL,
    not_before = greatest(not_before, now() + make_interval(secs => CASE run_class
      WHEN 'incident' THEN 5 ELSE least(10 * 2 ^ least(failures, 10), 900) END))
  FROM runs WHERE runs.run = fleet_runs.run AND runs.run = ?
"""
_FORGET_OLD_FAILURES: Final = """
  DELETE FROM fleet_failures WHERE run = (SELECT run FROM fleet_runs WHERE run = ? AND failures = 0)
"""
_RECORD_FAILED_WORKER: Final = """
  INSERT INTO fleet_failures (run, workers) VALUES (?, jsonb_build_object(?::text, true))
  ON CONFLICT (run) DO UPDATE SET workers = fleet_failures.workers || excluded.workers
"""
_STUCK: Final = f"""
  SELECT run, extract(epoch FROM since)::text, problem {_RUNS} JOIN fleet_failures USING (run)
  WHERE failures >= 3 AND NOT status = ANY(?) AND NOT {_IS_HELD} AND since < now() - CASE
    WHEN jsonb_exists_all(workers, ?::text[]) THEN interval '1 minute' ELSE interval '5 minutes' END
"""
_MARK_ALIVE: Final = """
  INSERT INTO fleet_workers (worker, slots, version, problem) VALUES (?, ?, ?, ?)
  ON CONFLICT (worker) DO UPDATE SET seen = now(), problem = excluded.problem RETURNING drains
"""


@dataclass(frozen=True, slots=True)
class FleetRun:
    """A run that was submitted to the workers.

    Attributes:
        problem: why the last worker that took it could not continue it; empty if it could.
        is_due: whether it waits for a worker.
        wakes: whether it will become due at a set time.
    """

    run: RunId
    submitted_by: str
    problem: str
    is_due: bool
    wakes: bool


@dataclass(frozen=True, slots=True)
class Worker:
    """A worker that was seen lately.

    Attributes:
        slots: how many runs it drives at once.
        drains: whether it was asked to end.
        problem: why it could not offer runs the last time; empty if it could.
    """

    name: str
    slots: int
    version: str
    drains: bool
    problem: str


class TakenRun(NamedTuple):
    """A due run's options, with the counters to pass to `record_turn` after the turn.

    Attributes:
        again: the number of submits and failures since the run's last successful turn.
        heard: the arrival number of the newest signal when the run was taken.
    """

    options: Mapping[str, Any]
    again: int
    heard: int


class FleetDatabase:
    """The tables of a fleet; use it as a context manager.

    Parameters:
        schema: the database schema of the journals.
    """

    def __init__(self, url: str, schema: str, token: Callable[[], str] | None = None) -> None:
        self.database: Final = PostgresDatabase(url, schema, token)
        self.campaigns: Final = CampaignTables(self.database)
        if not self._query("finding the tables of the fleet", _HAS_TABLES):
            with self.database.writing("creating the tables of the fleet") as db:
                for statement in _TABLES:
                    db.execute(statement)
        if self._query("finding the tables of the fleet", _MUST_ADD):
            with self.database.writing("adding tables to the fleet") as db:
                if db.execute(_MUST_ADD).fetchall():  # another process may have added them by now
                    for statement in _ADDED_TABLES:
                        db.execute(statement)
        self.holds: Final = fleet_holds.FleetHolds(self.database)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.database.close()

    def submit(self, run: RunId, by: str, options: Mapping[str, Any]) -> None:
        """Make a run due at once. If it was submitted before, `options` update the stored ones."""
        self._execute(f"submitting run {run}", _SUBMIT, run, by, json.dumps(options))

    def runs(self, now_ms: int) -> Mapping[RunId, FleetRun]:
        """Return all runs that were submitted."""
        rows = self._query("listing the runs of the fleet", _LIST, OVER, now_ms)
        return {row[0]: FleetRun(*row) for row in rows}

    def offer(self, now_ms: int) -> Sequence[RunId]:
        """Mark due runs as offered and return them, for the caller to send to the broker.

        No other worker offers them for `OFFERED_SECONDS`. Incidents are offered at once. Other runs
        are offered only as slots become free, plus one for each worker. So the queue stays short,
        and an incident has few runs ahead of it.
        """
        capacity = sum(worker.slots + 1 for worker in self.workers() if not worker.drains)
        with self.database.writing("offering runs to the workers") as db:
            capacity -= db.execute(_BUSY, (OFFERED_SECONDS,)).fetchall()[0][0]
            due = db.execute(_DUE, (OVER, now_ms, OFFERED_SECONDS)).fetchall()
            chosen = [
                run
                for position, (run, is_incident) in enumerate(due)
                if is_incident or position < capacity
            ]
            if chosen:
                db.execute("UPDATE fleet_runs SET offered = now() WHERE run = ANY(?)", (chosen,))
        return chosen

    def claim(self, now_ms: int, most: int, seconds: int, *, also_new: bool) -> Sequence[RunId]:
        """Return up to `most` due runs for the caller to drive without waiting for the broker.

        These are runs that were offered at least `seconds` ago, incidents first. They are marked as
        offered now, so that no other worker claims them at once.

        Parameters:
            also_new: include runs that were not offered yet.
        """
        with self.database.writing("taking runs without the broker") as db:
            rows = db.execute(_CLAIM, (OVER, now_ms, seconds, also_new, most)).fetchall()
        return [run for (run,) in rows]

    def read_if_due(self, run: RunId, now_ms: int) -> TakenRun | None:
        """Return the options and counters of a run; None if it wasn't submitted or isn't due.

        This only reads: it doesn't keep another worker from taking the same run.
        """
        rows = self._query(f"reading the options of run {run}", _TAKE, run, OVER, now_ms)
        return TakenRun(json.loads(rows[0][0]), *rows[0][1:]) if rows else None

    def record_turn(self, run: RunId, taken: TakenRun) -> None:
        """Record that a worker has finished a turn of a run without a problem.

        This clears its failures. A submit or signal that came after `taken` makes it due again.
        """
        self._execute(f"leaving run {run}", _RECORD_TURN, taken.again, taken.heard, run)

    def record_failure(self, run: RunId, problem: str, worker: str = "") -> None:
        """Record why a worker could not continue a run.

        An incident is offered again after five seconds, any other run after a growing delay.
        """
        doing = f"noting the problem of run {run}"
        if self.holds.is_writable:  # its tables were added together with this one
            self._execute(doing, _FORGET_OLD_FAILURES, run)
            self._execute(doing, _RECORD_FAILED_WORKER, run, worker)
        self._execute(doing, _RECORD_FAILURE, problem, run)

    def stuck(self) -> Sequence[tuple[RunId, str, str]]:
        """Return the open runs that workers keep failing to continue, as (run, since, problem).

        A run counts after three failures in a row, once five minutes have passed since the first,
        or one minute if every worker has failed at it. `since` is the time of the first failure, in
        epoch seconds as text. The result is empty if the table of failures can't be read.
        """
        if not self.holds.is_readable:
            return ()
        workers = [worker.name for worker in self.workers() if not worker.drains]
        return self._query("finding runs that no worker can continue", _STUCK, OVER, workers)

    # workers

    def mark_alive(self, worker: str, slots: int, version: str, problem: str = "") -> bool:
        """Record that a worker is alive; return whether it was asked to end."""
        rows = self._query(
            "noting that this worker lives", _MARK_ALIVE, worker, slots, version, problem
        )
        return bool(rows[0][0])

    def remove_worker(self, worker: str) -> None:
        """Remove a worker's row, including any request for it to end."""
        self._execute("forgetting a worker", "DELETE FROM fleet_workers WHERE worker = ?", worker)

    def workers(self) -> Sequence[Worker]:
        """Return the workers that reported within the last `ALIVE_SECONDS`, sorted by name."""
        sql = (
            "SELECT worker, slots, version, drains, problem FROM fleet_workers"
            " WHERE seen > now() - make_interval(secs => ?) ORDER BY worker"
        )
        return [Worker(*row) for row in self._query("listing the workers", sql, ALIVE_SECONDS)]

    def drain(self, workers: Sequence[str]) -> None:
        """Ask workers to end; each learns of it when it next calls `mark_alive`."""
        sql = "UPDATE fleet_workers SET drains = true WHERE worker = ANY(?)"
        self._execute("draining workers", sql, [*workers])

    def _query(self, doing: str, sql: str, *values: object) -> Sequence[Any]:
        """Execute a statement and return its rows; `doing` describes it in an error message."""
        with self.database.reading(doing) as db:
            return db.execute(sql, values).fetchall()

    def _execute(self, doing: str, sql: str, *values: object) -> None:
        """Execute a statement in a transaction of its own."""
        with self.database.reading(doing) as db:
            db.execute(sql, values)
