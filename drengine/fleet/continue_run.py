"""Continue one run in a process of a worker, until it stops or its turn is over."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from drengine.app.approvers import judge_at_cancel
from drengine.app.runs.create import stored_plan
from drengine.app.runs.drive import drive
from drengine.app.runs.options import Outputs
from drengine.app.sign_in import SignIn
from drengine.azure.pace import sharing
from drengine.engine.cancel import cancel
from drengine.engine.chain import ENGINE
from drengine.engine.core.commands import StopReason
from drengine.engine.turn import Turn
from drengine.errors import DrError, Locked, StoreFailed
from drengine.fleet.begin_drill import begin_drill
from drengine.fleet.budgets import SharedBudget
from drengine.fleet.database import FleetDatabase
from drengine.fleet.open import open_fleet
from drengine.fleet.worker_setup import WorkerSetup
from drengine.model.ids import RunId
from drengine.model.plan import Plan
from drengine.model.runbook import RunClass

IDLE_MS: Final = 10_000
"""If nothing in a run is due for this long, a worker leaves it to drive another run."""

TURN_SECONDS: Final = 240.0
"""After that time a worker leaves any run, as soon as none of its requests is in flight."""


def continue_run(worker: WorkerSetup, name: str) -> None:
    """Handle a message: drive the run, or plan the drill, that it names.

    Nothing happens if that run or drill is held or isn't due.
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
    """Drive a due run for one turn, and record whether that worked.

    A run that hasn't begun is cancelled instead if its campaign was stopped.
    """
    home = worker.home
    owner = home.process_name()
    taken = fleet.take(run, home.clock().now_ms())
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
            return  # another process was faster
        # The store's hint is meant for a terminal: a worker opens the store again by itself.
        hint = "" if isinstance(error, StoreFailed) else error.hint
        problem = f"{error.message}\n{hint}".strip()
        worker.reporter.notice(
            f"Run {run} cannot be continued now; a worker tries again: {problem}"
        )
        fleet.failed(run, f"{owner}: {problem}", home.worker)
    except Exception as error:
        fleet.failed(
            run, f"{owner}: {type(error).__name__}; see the log of that worker", home.worker
        )
        raise
    else:
        fleet.continued(run, taken)


def _turn_limits(run_class: RunClass) -> Turn:
    """Return when this process must leave a run. It doesn't leave an incident for being idle."""
    idle_ms = sys.maxsize if run_class is RunClass.INCIDENT else IDLE_MS
    return Turn(idle_ms, time.monotonic() + TURN_SECONDS)


def _drive_run(worker: WorkerSetup, plan: Plan, options: Mapping[str, Any]) -> None:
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
