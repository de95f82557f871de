"""Run scheduled jobs when virtual time reaches them.

Rules:
- A job runs at least once. It is removed only after it has returned, so a lab that was killed
  runs it again. Jobs must therefore be idempotent.
- A job that raises is retried with growing pauses. After `MAX_FAILURES` it is dropped, which
  the call log shows as the effect `job.failed`.
"""

import sys
import threading
import traceback
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from drengine.lab.service import Lab
from drengine.lab.store import LabJob

MAX_FAILURES: Final = 8
MAX_SLEEP_SECONDS: Final = 0.25
"""The clock may be set from outside, so no thread sleeps longer than this."""

_BATCH_SIZE: Final = 16
"""How many jobs are read at a time. Each instance has one; a job that ends wakes the thread."""


class JobRunner:
    """The thread that waits for due jobs, and the few threads that run them."""

    def __init__(self, lab: Lab, jobs: Mapping[str, Callable[[Lab, dict[str, Any]], None]]) -> None:
        self._lab = lab
        self._jobs = jobs
        self._workers = ThreadPoolExecutor(4, thread_name_prefix="job")
        self._wake = threading.Event()
        self._stopping = False
        self._running: set[int] = set()
        self._lock = threading.Lock()
        lab.store.on_schedule = self._wake.set

    def start(self) -> None:
        """Start the thread that waits for due jobs."""
        threading.Thread(target=self._watch, name="jobs", daemon=True).start()

    def stop(self) -> None:
        """Stop starting jobs, without waiting for those that are running."""
        self._stopping = True
        self._wake.set()
        self._workers.shutdown(wait=False, cancel_futures=True)

    def _watch(self) -> None:
        """Start jobs as they become due, until `stop` is called; errors are printed and ignored."""
        while not self._stopping:
            try:
                sleep_seconds = self._start_due_jobs()
            except Exception:  # noqa: BLE001 - without this thread no operation ever ends
                traceback.print_exc(file=sys.stderr)
                sleep_seconds = MAX_SLEEP_SECONDS
            self._wake.wait(sleep_seconds)
            self._wake.clear()

    def _start_due_jobs(self) -> float:
        """Start the jobs that are due, and return how many wall seconds to sleep."""
        with self._lock:  # before the list is read, which may have a job that ends afterwards
            running = set(self._running)
        with self._lab.store.transaction() as tx:
            jobs = [job for job in tx.jobs(_BATCH_SIZE) if job.id not in running]
        sleep_seconds = MAX_SLEEP_SECONDS
        for job in jobs:
            delay = self._lab.clock.wall_delay(job.due_ms)
            if delay > 0:
                return min(sleep_seconds, delay)
            self._start_job(job)
        return sleep_seconds

    def _start_job(self, job: LabJob) -> None:
        """Hand a job to a worker thread, unless the runner is stopping."""
        with self._lock:
            if self._stopping:
                return
            self._running.add(job.id)
        self._workers.submit(self._run, job)

    def _run(self, job: LabJob) -> None:
        """Run a job and remove it from the store; if it raises, count the failure for a retry."""
        try:
            self._jobs[job.name](self._lab, job.payload)
        except Exception:  # noqa: BLE001 - the job is tried again, the lab continues
            traceback.print_exc(file=sys.stderr)
            self._defer(job)
        else:
            with self._lab.store.transaction() as tx:
                tx.finish_job(job.id)
        finally:
            with self._lock:
                self._running.discard(job.id)
            self._wake.set()

    def _defer(self, job: LabJob) -> None:
        """Schedule a failed job again, or drop it after `MAX_FAILURES`."""
        with self._lab.store.transaction() as tx:
            if job.failures + 1 >= MAX_FAILURES:
                tx.finish_job(job.id)
                tx.log_effect("job.failed", job.name, job.payload)
                return
            pause_ms = 200 * 2**job.failures * max(1.0, self._lab.clock.speed)
            tx.defer_job(job.id, tx.now_ms + int(pause_ms))
