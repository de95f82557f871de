"""A lab without a server: state, clock and settings in a temporary folder."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from drengine.lab.clock import LabHomeClock
from drengine.lab.store import Store


@pytest.fixture
def clock(tmp_path: Path) -> LabHomeClock:
    return LabHomeClock(tmp_path / "clock.json")


@pytest.fixture
def store(tmp_path: Path, clock: LabHomeClock) -> Iterator[Store]:
    opened = Store(tmp_path / "lab.db", clock.now_ms)
    yield opened
    opened.close()
