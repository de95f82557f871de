"""What a worker gets from the command that starts it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from drengine.app.home import Home
from drengine.app.reporter import SILENT, Reporter
from drengine.app.runs.stop import Stop
from drengine.azure.ports import AuthKind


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
