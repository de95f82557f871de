"""The copy off this host while a run goes on: a place that is gone for a while, or for good."""

import asyncio
import time
from pathlib import Path

import pytest

from drengine.common.errors import NotCopied
from drengine.common.ids import RunId
from drengine.engine.journal.copies import JournalCopy
from drengine.engine.state.records import RecordType as R
from drengine.runs.drive import copy_journals
from drengine.runs.drive.copy_journals import Copier

RUN = RunId("r-0123456789ab")


@pytest.fixture
def share(tmp_path) -> Path:
    return tmp_path / "share"


@pytest.fixture
def kept(story, share, monkeypatch):
    """A run that is copied, what is said of it, and a way to let it go on."""
    monkeypatch.setattr(copy_journals, "_RETRY_SECONDS", 0.01)
    told, said = story(), []
    copy = JournalCopy(told.store, share)
    copy.update_all(RUN)
    found = Copier(lambda wanted: copy_journals.write_to_folder(copy, wanted), share, said.append)

    def go_on() -> None:
        told.tell((R.RUN_WAITING, {"for": []}))
        found.follow([*told.store.read(RUN)][-1])

    return told, found, said, go_on


def copied(told, found: Copier, seconds: float) -> None:
    class State:
        run, head = RUN, told.store.head(RUN)

    asyncio.run(found.wait_until_copied(State, seconds))


def journal(share: Path) -> bytes:
    return (share / RUN / "journals" / f"{RUN}.jsonl").read_bytes()


def test_a_place_that_comes_back_holds_everything_and_nobody_was_needed(kept, share):
    told, found, said, go_on = kept
    share.rename(share.with_name("unmounted"))
    go_on()
    while not said:
        time.sleep(0.01)
    share.with_name("unmounted").rename(share)
    copied(told, found, 30)
    assert journal(share) == b"".join(told.store.lines(RUN))
    assert "cannot be copied" in said[0]
    assert "No such file or directory" in said[0]
    assert "again" in said[1]


def test_a_place_that_stays_away_stops_the_run_and_both_ways_on_are_named(kept, share):
    told, found, _, go_on = kept
    share.rename(share.with_name("unmounted"))
    go_on()
    with pytest.raises(NotCopied, match="stopped before its next change") as refused:
        copied(told, found, 0.3)
    assert refused.value.hint.startswith(f"drengine resume {RUN}   #")
    assert "--copy-to FOLDER" in refused.value.hint
    assert "--no-copy" in refused.value.hint
    assert not share.exists(), "an unmounted share is not made"


def test_the_end_of_a_run_waits_for_its_copy_and_tells_where_it_lacks(kept, share):
    told, found, said, go_on = kept
    go_on()
    found.finish(soon=False)
    assert journal(share) == b"".join(told.store.lines(RUN))
    share.rename(share.with_name("unmounted"))
    go_on()
    found.finish(soon=True)
    assert "does not have the last records" in said[-1]
