"""Handle one message in a worker's process: drive a run for one turn, or begin a campaign's drill.

Reads of Azure draw on a budget in the database, so that all workers together stay within Azure's
rate limits.
"""

import sys
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from drengine.azure.ports import AuthKind
from drengine.azure.rate_limits import BUCKET, PER_SECOND, Budget, sharing
from drengine.common.clock import SystemClock
from drengine.common.errors import DrError, InputError, Locked, StoreFailed
from drengine.common.ids import RunId
from drengine.common.unexpected import report_if_unexpected
from drengine.driver.cancel import cancel
from drengine.driver.environment import Turn
from drengine.engine.core.commands import StopReason
from drengine.engine.journal.postgres_database import PostgresDatabase
from drengine.engine.state.records import ENGINE
from drengine.fleet.database import FleetDatabase
from drengine.fleet.open import open_fleet
from drengine.fleet.schedule import Campaign, Drill
from drengine.fleet.submit_plans import submit_plan
from drengine.host.home import Home
from drengine.host.reporter import SILENT, Reporter
from drengine.host.sign_in import SignIn
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.runbook import RunClass
from drengine.runs.approvers import judge_at_cancel
from drengine.runs.drive.create import stored_plan
from drengine.runs.drive.drive import Stop, drive
from drengine.runs.drive.options import Outputs, Start
from drengine.runs.plans.make_plan import PlanRequest, make_plan

IDLE_MS: Final = 10_000
"""If nothing in a run is due for this long, a worker leaves it to drive another run."""

TURN_SECONDS: Final = 240.0
"""After that time a worker leaves any run, as soon as none of its requests is in flight."""

# A budget refills by the database's clock, or by a lab's clock if that is faster.
_UPDATE_BUDGET: Final = """
  INSERT INTO fleet_budgets AS was VALUES (?, ?, clock_timestamp(), ?)
  ON CONFLICT (budget) DO UPDATE SET
    reads = least(?, was.reads + ? * greatest(
      extract(epoch FROM excluded.at - was.at), (excluded.lab_ms - was.lab_ms) / 1000.0, 0)) - ?,
    at = greatest(excluded.at, was.at), lab_ms = greatest(excluded.lab_ms, was.lab_ms)
  RETURNING reads
"""


@dataclass(frozen=True, slots=True)
class WorkerSetup:
    """The settings of a worker, which its processes inherit.

    Parameters:
        home: the state directory; its `worker` is the worker's name.
        auth: how this host signs in; None to sign in as each run was submitted.
        reporter: writes the worker's log.
        new_stop: yields the `Stop` for one turn. A worker that shuts down sends SIGINT to its
            processes, and the `Stop` turns that signal into a request to leave the run.
        heartbeat: the URL to call each minute, or a reference to it; empty for none.
    """

    home: Home
    auth: AuthKind | None = None
    reporter: Reporter = SILENT
    new_stop: Callable[[], AbstractContextManager[Stop]] = lambda: nullcontext(Stop())
    heartbeat: str = ""


def continue_run(worker: WorkerSetup, name: str) -> None:
    """Handle a message: drive the run, or plan the drill, that it names.

    Nothing happens if that run or drill isn't due, or if it or its campaign is blocked until a
    person releases it, as after a restore of the database. A DrError is logged and not raised.
    """
    home = worker.home
    try:
        lab_clock = home.clock() if home.lab else None
        with (
            open_fleet(home) as fleet,
            sharing(partial(SharedBudget, fleet.database, lab_clock=lab_clock)),
        ):
            fleet.holds.detect(home.folder)  # the message may be older than a restore
            if name.partition("/")[0] in fleet.holds.active():
                return
            if "/" in name:  # a drill's id is CAMPAIGN/HSM/NUMBER
                begin_drill(worker, fleet, name)
            else:
                _take_turn(worker, fleet, RunId(name))
    except DrError as error:
        worker.reporter.notice(f"{name} is tried again when the database answers: {error.message}")


def _take_turn(worker: WorkerSetup, fleet: FleetDatabase, run: RunId) -> None:
    """Drive a due run for one turn (see `_turn_limits`), and record whether that worked.

    Nothing happens if the run isn't due, or another process is driving it. A run that hasn't begun
    is cancelled instead if its campaign was stopped. An error of the turn is recorded, so that a
    worker tries again later; it is also raised if it isn't a DrError.
    """
    home = worker.home
    owner = home.process_name()
    taken = fleet.read_if_due(run, home.clock().now_ms())
    if taken is None:
        return
    try:
        with home.open() as store:
            if store.head(run).seq == 0 and fleet.campaigns.is_stopped(run):
                why = "its campaign was stopped"
                approvers = judge_at_cancel(store, run)
                cancel(store, run, owner, ENGINE, why, home.clock(), approvers=approvers)
                plan = None
            else:
                plan = stored_plan(store, run)
        if plan is not None:  # `drive` opens its own connection
            _drive_run(worker, plan, taken.options)
    except DrError as error:
        if isinstance(error, Locked) and not error.holder:
            return  # another process has the run; `holder` would name a run that has its target
        # The store's hint is meant for a terminal: a worker opens the store again by itself.
        hint = "" if isinstance(error, StoreFailed) else error.hint
        problem = f"{error.message}\n{hint}".strip()
        worker.reporter.notice(
            f"Run {run} cannot be continued now; a worker tries again: {problem}"
        )
        fleet.record_failure(run, f"{owner}: {problem}", home.worker)
    except Exception as error:
        fleet.record_failure(
            run, f"{owner}: {type(error).__name__}; see the log of that worker", home.worker
        )
        report_if_unexpected(error)
        raise
    else:
        fleet.record_turn(run, taken)


def _turn_limits(run_class: RunClass) -> Turn:
    """Return when this process must leave a run, so that it can drive another one.

    That is after `TURN_SECONDS`, or when nothing in the run is due for `IDLE_MS`. The second limit
    doesn't apply to an incident.
    """
    idle_ms = sys.maxsize if run_class is RunClass.INCIDENT else IDLE_MS
    return Turn(idle_ms, time.monotonic() + TURN_SECONDS)


def _drive_run(worker: WorkerSetup, plan: Plan, options: Mapping[str, Any]) -> None:
    """Drive a plan's run until it stops, or until this worker's turn ends.

    Parameters:
        options: `copy_to`, `no_copy` and `tsa`, as they were given when the run was submitted.

    Raises:
        DrError: the run can't be driven, or the worker was told to end without waiting.
    """
    copy_to = Path(options["copy_to"]) if options.get("copy_to") else None
    outputs = Outputs(copy_to, bool(options.get("no_copy")), options.get("tsa"))
    # Workers serve every subscription that their account may use.
    sign_in = SignIn(worker.auth, plan.cloud.subscription)
    run = plan.run_id
    turn = _turn_limits(plan.run_class)
    reporter = worker.reporter
    with worker.new_stop() as stop:
        result = drive(worker.home, run, sign_in, outputs, turn=turn, stop=stop, reporter=reporter)
    if result.stopped is None:
        raise DrError("its worker was ended at once")
    if result.stopped is not StopReason.INTERRUPTED:
        reporter.notice(f"Run {run}: {result.stopped}")


def begin_drill(worker: WorkerSetup, fleet: FleetDatabase, name: str) -> None:
    """Plan a drill of a campaign and submit its run.

    Nothing happens if the run was submitted already, another worker has taken the drill, or the
    campaign is stopped. An unplanned drill whose hours or round have passed is forgotten. A failure
    to plan or submit is logged and recorded for another try.

    Raises:
        StoreFailed: the database failed.
    """
    home = worker.home
    taken = fleet.campaigns.take(name)
    if taken is None:
        return
    drill, run = taken
    started = fleet.campaigns.all()[drill.campaign]
    campaign = started.campaign
    now_ms = home.clock().now_ms()
    is_in_time = campaign.is_open(now_ms) and campaign.number_at(now_ms) == drill.number
    if not run and not is_in_time:
        fleet.campaigns.forget(drill)  # no worker was free while it was due
        return
    outputs = Outputs(notify=Path(campaign.notify) if campaign.notify else None)
    start = Start(
        started.started_by,
        Path(campaign.approvers) if campaign.approvers else None,
        begun_by=submitters(started.history),
    )
    try:
        with home.open() as store:
            plan = stored_plan(store, run) if run else _plan_drill(worker, campaign, drill)
            # After a crash the next worker needs this plan, because the drill is tied to its run.
            store.put_document(plan.run_id, "plan", plan.to_json())
            if fleet.campaigns.record_run(drill, plan.run_id):
                sign_in = SignIn(worker.auth)
                submit_plan(home, fleet, store, plan, sign_in, outputs, start, worker.reporter)
    except StoreFailed:
        raise  # not the drill's fault: it is given to a worker again
    except DrError as error:
        worker.reporter.notice(f"Drill {name} cannot begin: {error.message}")
        fleet.campaigns.record_failure(drill, error.message)


def submitters(history: Iterable[Mapping[str, Any]]) -> tuple[str, ...]:
    """Return `submitter:NAME` for each account and database role that submitted a campaign's file.

    They count as having started its runs, and so can't approve them.
    """
    actors = set()
    for event in history:
        if "hsms" not in event:  # only the events that came with a file list HSMs
            continue
        for key in ("by", "role"):
            name = event.get(key)
            if name:
                actors.add(f"submitter:{name.rpartition(':')[2]}")
    return tuple(sorted(actors))


def _plan_drill(worker: WorkerSetup, campaign: Campaign, drill: Drill) -> Plan:
    """Plan the campaign's runbook for a drill's HSM, whose own inputs override the campaign's.

    Raises:
        InputError: the campaign no longer has that HSM.
        DrError: planning fails.
    """
    member = next((hsm for hsm in campaign.members if hsm.name == drill.hsm), None)
    if member is None:
        raise InputError(f"{drill.hsm} is no longer in the campaign")
    purpose = f"campaign {campaign.name}; a worker began the run for the person who started it"
    inputs = {**campaign.inputs, **member.inputs}
    about = {"purpose": purpose, "reference": drill.id}
    request = PlanRequest(campaign.runbook, campaign.run_class, inputs, about)
    sign_in = SignIn(worker.auth, member.subscription)
    return make_plan(worker.home, request, sign_in, worker.reporter).plan


class SharedBudget(Budget):
    """A subscription's rate limit for reads, which all workers share through the database.

    While the database is unavailable, this process uses a budget of its own.
    """

    def __init__(
        self,
        database: PostgresDatabase,
        name: str,
        seconds: Callable[[], float],
        lab_clock: SystemClock | None = None,
    ) -> None:
        super().__init__(seconds)
        self._database = database
        self._name = name
        self._lab_clock = lab_clock

    def take(self) -> float:
        """Take one read from the budget, and return for how many seconds the request must wait."""
        try:
            return max(-self._change(most=BUCKET, taken=1) / PER_SECOND, 0.0)
        except StoreFailed:
            return super().take()

    def empty(self) -> None:
        """Empty the budget, because Azure reports none left: other programs use the principal."""
        super().empty()
        with suppress(StoreFailed):
            self._change(most=0, taken=0)

    def _change(self, *, most: int, taken: int) -> float:
        """Refill the budget for the time passed, up to `most` reads; subtract `taken` reads.

        Return the balance, which is negative if more reads were taken than the rate limit allows.
        """
        lab_ms = self._lab_clock.now_ms() if self._lab_clock else 0
        values = self._name, most - taken, lab_ms, most, PER_SECOND, taken
        with self._database.reading("using the budget of reads") as db:
            return float(db.execute(_UPDATE_BUDGET, values).fetchall()[0][0])
