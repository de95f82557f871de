"""Build and parse drengine's own ids: those of runs, steps and commands."""

import re
from typing import NewType

RunId = NewType("RunId", str)
"""`r-` and 12 hex digits of the plan's digest; a child adds `/<item>`."""
STEP_ID = re.compile(r"[a-z][a-z0-9-]{0,62}")


def run_id_of(plan_digest: str) -> RunId:
    """Return the id of the one run that a plan starts."""
    return RunId(f"r-{plan_digest[:12]}")


def child_id(parent: RunId, item_name: str) -> RunId:
    """Return the id of a child run; `item_name` is made safe for a file name and a command line."""
    safe_name = re.sub(r"[^A-Za-z0-9._-]", "-", item_name)
    return RunId(f"{parent}/{safe_name}")


def root_of(run: str) -> RunId:
    """Return the root run of a child run, or the run itself if it has no parent."""
    return RunId(run.partition("/")[0])


def run_file_name(run: RunId) -> str:
    """Return the file name of a run's exported journal: `/` becomes `~`."""
    return f"{run.replace('/', '~')}.jsonl"


def run_of_file(name: str) -> RunId:
    """Return the id of the run whose exported journal has this file name.

    This reverses `run_file_name`, which works because run ids contain no `~`.
    """
    return RunId(name.removesuffix(".jsonl").replace("~", "/"))


def command_name(run: str, step: str) -> str:
    """Return the name by which a later process finds the running command of a step."""
    return f"{run} {step}"
