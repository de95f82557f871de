"""Speed a lab's clock up only while a process drives a run.

An approval is asked again after 30 minutes without a process. With a fast clock, a busy machine
needs that long to start one.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from drengine.common.ids import RunId
from drengine.engine.journal.sqlite import SqliteStore
from drengine.engine.state.records import RecordType
from drengine.lab import commands


@contextmanager
def fast_once_resumed(lab: Path, home: Path, run: str, speed: float) -> Iterator[None]:
    """Keep real time until the block has opened the run again, and return to it afterwards."""
    has_ended = threading.Event()
    commands.set_clock(lab, speed=1)
    with SqliteStore(home) as store:
        last_seq = store.head(RunId(run)).seq

    def speed_up() -> None:
        with SqliteStore(home) as store:
            while not has_ended.wait(0.05):
                kinds = [record.type for record in store.read(RunId(run), last_seq)]
                if RecordType.RUN_OPENED in kinds:
                    commands.set_clock(lab, speed=speed)
                    return

    thread = threading.Thread(target=speed_up)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
        commands.set_clock(lab, speed=1)
