"""Run a Celery worker, and offer the runs that are due to all workers.

Each worker does both, so a run continues while any worker is running, whatever the broker loses.
"""

from __future__ import annotations

import os
import warnings
from functools import partial
from typing import Any

from celery import bootsteps, signals
from celery.exceptions import SecurityWarning

from drengine.app.notify.heartbeat import heartbeat_problem
from drengine.errors import InputError
from drengine.fleet.broker import make_app, offer, refuse_cluster
from drengine.fleet.continue_run import continue_run
from drengine.fleet.database import ALIVE_SECONDS
from drengine.fleet.open import open_fleet
from drengine.fleet.slots import Slots
from drengine.fleet.watch import PROBE, Watch
from drengine.fleet.worker_setup import WorkerSetup


def serve(setup: WorkerSetup, slots: int) -> int:
    """Run a worker until it is asked to end, and return its exit code.

    Raises:
        InputError, JournalError: database or broker cannot be used; the message says why.
    """
    home = setup.home
    name = home.worker
    problem = heartbeat_problem(setup.heartbeat) if setup.heartbeat else ""
    if problem:
        raise InputError(
            f"starting a worker: {problem}",
            hint="Give --heartbeat an https:// URL, or env:NAME or file:PATH that contains one.",
        )

    def on_message(run_or_drill: str) -> None:
        if run_or_drill != PROBE:
            shared_slots.run(run_or_drill)

    with open_fleet(home) as fleet:  # refuses before anything is started
        app = make_app(home.schema(), on_message)
        refuse_cluster(app)
        if any(other.name == name for other in fleet.workers()):
            raise InputError(
                f"a worker {name} was seen within the last {ALIVE_SECONDS} seconds",
                hint="Give this one another --name; if that one was killed, try again after that.",
            )
        fleet.gone(name)  # an earlier worker of this name may have been killed while draining
        fleet.holds.detect(home.folder)
    # Celery's warning about running as root names an option that drengine doesn't have.
    warnings.filterwarnings("ignore", category=SecurityWarning)
    if os.geteuid() == 0:
        setup.reporter.notice("⚠ This worker runs as root. Give it a user of its own.")
    shared_slots = Slots(slots, partial(continue_run, setup))
    threads = Watch(setup, shared_slots, partial(offer, app))

    class BeginWatch(bootsteps.StartStopStep):  # type: ignore[misc]
        """Starts the threads after Celery has forked, and before it waits for the broker."""

        requires = ("celery.worker.components:Pool",)

        def start(self, _worker: object) -> None:
            threads.begin()

    app.steps["worker"].add(BeginWatch)
    signals.worker_shutting_down.connect(shared_slots.close, weak=False)
    try:
        worker: Any = app.Worker(
            hostname=name,
            concurrency=slots,
            pool="prefork",
            loglevel="WARNING",
            quiet=True,
            without_gossip=True,
            without_mingle=True,
        )
        worker.start()
    finally:
        shared_slots.join()
        threads.end()
    return int(worker.exitcode or 0)
