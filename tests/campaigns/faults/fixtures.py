"""Fixtures for tests that play trials: one stopped lab and one launcher for a whole worker."""

import shutil
import tempfile
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest
from support.launcher import Launcher, shared

from campaigns.faults.host import planned
from campaigns.faults.rehearsal import WITH_SQL, prepared, with_empty_instance
from campaigns.faults.stage import MEMORY, QUICK, Stage, prepare


@pytest.fixture(scope="session")
def quick_stage() -> Iterator[Stage]:
    """Prepare the lab that trials copy."""
    folder = Path(tempfile.mkdtemp(prefix="drengine-stage-", dir=MEMORY))
    try:
        yield prepare(folder, **QUICK)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(scope="session")
def launcher() -> Launcher:
    """Return what forks engines, labs and proxies."""
    return shared()


@pytest.fixture(scope="session")
def living(launcher: Launcher) -> Iterator[Callable[[str], Stage]]:
    """Return a function runbook -> the stage of a living HSM, with a plan; all have one lab."""
    folder = Path(tempfile.mkdtemp(prefix="drengine-living-", dir=MEMORY))

    @cache
    def stage(runbook: str) -> Stage:
        if runbook == "mhsm-rehearsal":
            return prepared(folder / "stage")
        if runbook == WITH_SQL:
            return with_empty_instance(stage("mhsm-rehearsal"), launcher, folder / runbook)
        return planned(stage("mhsm-rehearsal"), launcher, folder / runbook, runbook)

    try:
        yield stage
    finally:
        shutil.rmtree(folder, ignore_errors=True)
