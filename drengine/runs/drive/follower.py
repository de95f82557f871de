"""Let a reporter follow the records of a run while it is driven."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import Protocol, runtime_checkable

from drengine.driver.environment import Listener
from drengine.host.reporter import Reporter
from drengine.runbook.types.plan import Plan
from drengine.runs.status.view import RunView


@runtime_checkable
class RunFollower(Protocol):
    """A reporter that also shows the progress of runs."""

    def following(self, plan: Plan, view: RunView | None) -> AbstractContextManager[Listener]:
        """Return the listener that gets each new record while a run is driven.

        Parameters:
            view: the run so far; None if it is about to be created.
        """


def follow_run(
    reporter: Reporter, plan: Plan, view: RunView | None
) -> AbstractContextManager[Listener]:
    """Return the reporter's listener; one that does nothing if it doesn't follow runs."""
    if isinstance(reporter, RunFollower):
        return reporter.following(plan, view)
    return nullcontext(lambda *_: None)
