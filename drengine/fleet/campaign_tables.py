"""Store campaigns and their drills in the database, so that each drill starts only once."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from drengine.common.ids import RunId
from drengine.engine.journal.tables import Connection
from drengine.engine.state.run import OVER
from drengine.fleet.schedule import Campaign, Drill, read_campaign

if TYPE_CHECKING:
    from drengine.engine.journal.postgres_database import PostgresDatabase

_PLANNING_SECONDS: Final = 600
"""A drill that no worker has planned after that time is given to another one."""

TRIES: Final = 4
"""How often planning a drill is tried, a minute apart: the problem may be that of one worker."""

_DRILLS: Final = """
  SELECT campaign, hsm, fleet_drills.number, fleet_drills.run, problem, coalesce(status, ''),
    result, is_over, is_replaced
  FROM fleet_drills LEFT JOIN runs USING (run)
  WHERE campaign = ? AND (fleet_drills.number >= ? OR NOT is_over)
  ORDER BY fleet_drills.number, hsm, offered
"""
_BEGIN: Final = "INSERT INTO fleet_drills (drill, campaign, hsm, number) VALUES (?, ?, ?, ?)"
_IS_FREE: Final = """
  name = campaign AND NOT is_stopped AND NOT is_over
  AND (taken IS NULL OR taken < now() - make_interval(secs => ?))
  AND NOT EXISTS (SELECT 1 FROM fleet_runs WHERE fleet_runs.run = fleet_drills.run)
"""
_TAKE: Final = f"""
  UPDATE fleet_drills SET taken = now() FROM fleet_campaigns WHERE drill = ? AND {_IS_FREE}
  RETURNING campaign, hsm, number, run
"""
# Setting `taken` to long ago distinguishes a re-offered drill from one that waits after a failure.
_OFFER_AGAIN: Final = f"""
  UPDATE fleet_drills SET offered = now(), taken = 'epoch' FROM fleet_campaigns
  WHERE offered < now() - interval '1 minute' AND {_IS_FREE} RETURNING drill
"""
_UNDELIVERED: Final = f"""
  SELECT drill FROM fleet_drills, fleet_campaigns
  WHERE offered <= now() - make_interval(secs => ?) AND (tries = 0 OR taken IS NOT NULL)
    AND NOT name = ANY(?) AND {_IS_FREE} ORDER BY offered
"""
_SET_RUN: Final = """
  UPDATE fleet_drills SET run = ?, problem = '' FROM fleet_campaigns
  WHERE drill = ? AND name = campaign AND NOT is_stopped AND NOT is_over AND run IN ('', ?)
"""
_RECORD_FAILURE: Final = """
  UPDATE fleet_drills SET problem = ?, tries = tries + 1, is_over = tries + 1 >= ?, taken = NULL,
    offered = now() WHERE drill = ?
"""
# The old attempt stays for the report, under another id.
_REPLACE: Final = """
  UPDATE fleet_drills SET is_replaced = true, is_over = true, drill = drill || '@' || now()
  WHERE campaign = ? AND number = ? AND NOT is_replaced
    AND (result <> '' AND NOT (result::json ->> 'tested')::boolean OR problem <> ''
         AND NOT EXISTS (SELECT 1 FROM runs WHERE runs.run = fleet_drills.run))
  RETURNING hsm
"""


@dataclass(frozen=True, slots=True)
class DrillAttempt:
    """A drill that has begun.

    Attributes:
        run: empty until its plan is made.
        problem: why the last try to plan it failed.
        status: the status of its run; empty while there is no run.
        result: None until the run has ended and a worker has read its journals.
        is_replaced: whether it failed, and the HSM was given another attempt in this round.
    """

    drill: Drill
    run: RunId
    problem: str
    status: str
    result: Mapping[str, Any] | None
    is_replaced: bool = False


@dataclass(frozen=True, slots=True)
class StartedCampaign:
    """A campaign that was started.

    Attributes:
        history: an event for each start, stop and continuation, with `what`, `by`, `at` and
            `reason`. An event that came with a file also has that file's `hsms`.
    """

    campaign: Campaign
    started_by: str
    is_stopped: bool
    history: Sequence[Mapping[str, Any]]


class CampaignTables:
    """The campaigns of a fleet, and their drills.

    A single statement is executed in `reading` even if it writes: there it is a commit of its own.
    """

    def __init__(self, database: PostgresDatabase) -> None:
        self._database = database

    def start(self, name: str, document: str, event: Mapping[str, Any]) -> bool:
        """Start a campaign; return False if a campaign of that name exists."""
        sql = (
            "INSERT INTO fleet_campaigns (name, document, started_by, history)"
            " VALUES (?, ?, ?, ?::text::jsonb) ON CONFLICT DO NOTHING"
        )
        with self._database.reading(f"starting the campaign {name}") as db:
            return db.execute(sql, (name, document, event["by"], json.dumps([event]))).rowcount > 0

    def continue_with_file(
        self, name: str, document: str, number: int, event: Mapping[str, Any]
    ) -> list[str]:
        """Replace a campaign's file, and lift its stop; return the HSMs that get another attempt.

        Those are the HSMs whose drill in round `number` ended without testing them, or has no run
        because planning failed. Their attempts are marked as replaced.

        Parameters:
            document: the text of the new file.
            event: the entry for the campaign's history.
        """
        sql = (
            "UPDATE fleet_campaigns SET document = ?, is_stopped = false,"
            " history = history || ?::text::jsonb WHERE name = ?"
        )
        with self._database.writing(f"continuing the campaign {name}") as db:
            db.execute(sql, (document, json.dumps([event]), name))
            return sorted(hsm for (hsm,) in db.execute(_REPLACE, (name, number)).fetchall())

    def stop(self, names: Sequence[str], event: Mapping[str, Any]) -> None:
        """Stop the named campaigns, so that no more of their drills begin."""
        sql = (
            "UPDATE fleet_campaigns SET is_stopped = true, history = history || ?::text::jsonb"
            " WHERE name = ANY(?) AND NOT is_stopped"
        )
        with self._database.reading("stopping campaigns") as db:
            db.execute(sql, (json.dumps([event]), [*names]))

    def all(self) -> Mapping[str, StartedCampaign]:
        """Return the campaigns by name."""
        with self._database.reading("listing the campaigns") as db:
            return _read_campaigns(db)

    def list_attempts(self, name: str, first: int = 0) -> Sequence[DrillAttempt]:
        """Return a campaign's drills from round `first` on, and older drills that haven't ended."""
        with self._database.reading(f"listing the drills of {name}") as db:
            return _read_attempts(db, name, first)

    def begin(self, now_ms: int, on_hold: Sequence[str] = ()) -> Sequence[str]:
        """Add a row for each drill that is due; return the ids of the drills to offer to workers.

        These are the new drills, and those that were offered over a minute ago and that no worker
        is planning or has submitted.

        Parameters:
            on_hold: the campaigns that must begin no new drills until a person releases them.
        """
        begun = []
        with self._database.writing("beginning drills") as db:  # one scheduler at a time
            for name, started in _read_campaigns(db).items():
                campaign = started.campaign
                if started.is_stopped or name in on_hold or not campaign.is_open(now_ms):
                    continue
                drills = current_drills(_read_attempts(db, name, campaign.number_at(now_ms)))
                for drill in campaign.next_drills(drills, now_ms):
                    db.execute(_BEGIN, (drill.id, drill.campaign, drill.hsm, drill.number))
                    begun.append(drill.id)
            begun += [
                drill for (drill,) in db.execute(_OFFER_AGAIN, (_PLANNING_SECONDS,)).fetchall()
            ]
        return begun

    def find_undelivered(self, seconds: int, on_hold: Sequence[str]) -> Sequence[str]:
        """Return the drills that were offered at least `seconds` ago, and that no worker took.

        Left out are those of the campaigns `on_hold`, and those that wait for their next try after
        planning failed.
        """
        with self._database.reading("finding drills that wait for a worker") as db:
            rows = db.execute(_UNDELIVERED, (seconds, [*on_hold], _PLANNING_SECONDS)).fetchall()
        return [drill for (drill,) in rows]

    def take(self, drill: str) -> tuple[Drill, RunId] | None:
        """Reserve a drill for ten minutes to plan it; return it with the id of its run.

        That id is empty if it has no plan yet. Return None if the drill is submitted, over or
        reserved already, or its campaign is stopped.
        """
        with self._database.reading(f"taking the drill {drill}") as db:
            rows = db.execute(_TAKE, (drill, _PLANNING_SECONDS)).fetchall()
        return (Drill(*rows[0][:3]), RunId(rows[0][3])) if rows else None

    def record_run(self, drill: Drill, run: RunId) -> bool:
        """Store the id of a drill's run; return whether the run may be submitted.

        Nothing is stored if the drill has another run or is over, or if its campaign is stopped.
        """
        with self._database.reading(f"noting the run of {drill.id}") as db:
            return db.execute(_SET_RUN, (run, drill.id, run)).rowcount > 0

    def record_failure(self, drill: Drill, problem: str) -> None:
        """Store why planning a drill failed. After `TRIES` failures the drill is over."""
        with self._database.reading(f"noting the problem of {drill.id}") as db:
            db.execute(_RECORD_FAILURE, (problem, TRIES, drill.id))

    def forget(self, drill: Drill) -> None:
        """Forget a drill without a run: it begins again when it is due."""
        with self._database.reading(f"forgetting the drill {drill.id}") as db:
            db.execute("DELETE FROM fleet_drills WHERE drill = ? AND run = ''", (drill.id,))

    def without_result(self) -> Sequence[RunId]:
        """Return the runs of drills that have ended, and whose result isn't stored yet."""
        sql = (
            "SELECT run FROM fleet_drills JOIN runs USING (run)"
            " WHERE NOT is_over AND status = ANY(?)"
        )
        with self._database.reading("finding drills that have ended") as db:
            return [run for (run,) in db.execute(sql, (OVER,)).fetchall()]

    def record_result(self, run: RunId, result: Mapping[str, Any]) -> None:
        """Store the result of a drill's run, and mark the drill as over."""
        sql = "UPDATE fleet_drills SET result = ?, is_over = true WHERE run = ?"
        with self._database.reading(f"noting the result of run {run}") as db:
            db.execute(sql, (json.dumps(result), run))

    def is_stopped(self, run: RunId) -> bool:
        """Whether a run belongs to a campaign that was stopped."""
        sql = (
            "SELECT 1 FROM fleet_drills JOIN fleet_campaigns ON name = campaign"
            " WHERE run = ? AND is_stopped"
        )
        with self._database.reading(f"finding the campaign of run {run}") as db:
            return bool(db.execute(sql, (run,)).fetchall())


def current_drills(attempts: Sequence[DrillAttempt]) -> list[Drill]:
    """Return the drills without the attempts that were replaced."""
    return [attempt.drill for attempt in attempts if not attempt.is_replaced]


_read_campaign_cached: Final = lru_cache(maxsize=256)(read_campaign)


def _read_campaigns(db: Connection) -> Mapping[str, StartedCampaign]:
    sql = (
        "SELECT name, document, started_by, is_stopped, history FROM fleet_campaigns"
        " ORDER BY started"
    )
    rows = db.execute(sql).fetchall()
    return {
        name: StartedCampaign(_read_campaign_cached(text, name), *columns)
        for name, text, *columns in rows
    }


def _read_attempts(db: Connection, name: str, first: int) -> Sequence[DrillAttempt]:
    """Return a campaign's drills from round `first` on, and older drills that haven't ended."""
    attempts = []
    for row in db.execute(_DRILLS, (name, first)).fetchall():
        campaign, hsm, number, run, problem, status, result_json, is_over, is_replaced = row
        result = json.loads(result_json) if result_json else None
        if result:
            has_failed = not result["tested"]
        elif is_over:  # over without a result: it could not be planned
            has_failed = True
        else:
            has_failed = status == "stopped"
        drill = Drill(campaign, hsm, number, is_over, has_failed)
        attempts.append(DrillAttempt(drill, run, problem, status, result, is_replaced))
    return attempts
