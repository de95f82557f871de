"""The copy of a run's journals elsewhere: what is in it, and what it never loses."""

from copy import deepcopy
from pathlib import Path

import pytest
from support.journal_exports import import_export
from support.memory_store import MemoryStore

from drengine.common.errors import HandedOver, InputFileError, JournalError, StoreFailed
from drengine.common.files import UNFINISHED
from drengine.common.ids import RunId, run_of_file
from drengine.engine.journal import copies
from drengine.engine.journal.copies import WHEN, JournalCopy
from drengine.engine.state.records import RecordType as R

RUN = RunId("r-0123456789ab")
CHILD = RunId("r-0123456789ab/mi-1")
FILE, CHILD_FILE = "r-0123456789ab.jsonl", "r-0123456789ab~mi-1.jsonl"


@pytest.fixture
def store() -> MemoryStore:
    return MemoryStore()


@pytest.fixture
def share(tmp_path) -> Path:
    return tmp_path / "share"


@pytest.fixture
def journals(share) -> Path:
    return share / RUN / "journals"


@pytest.fixture
def run(store, open_writer):
    """A run with a few records."""
    chain = open_writer(store, RUN)
    chain.note(n=1)
    return chain


def lines(store, run: RunId = RUN) -> bytes:
    return b"".join(store.lines(run))


def put_back(store: MemoryStore) -> MemoryStore:
    """The home as it was when it was backed up."""
    disk = deepcopy(store.disk)
    disk.locks.clear()
    return MemoryStore(disk)


def go_on(store, open_writer, *notes: int, kind: R = R.INTENT, copy: JournalCopy, run: RunId = RUN):
    """Append as another process would, and let the copy follow."""
    store.disk.locks.clear()
    chain = open_writer(store, run)
    for n in notes:
        chain.note(n=n)
        copy.follow(run, kind)
    return chain


@pytest.mark.parametrize("kind", sorted(WHEN))
def test_the_copy_is_current_after_what_only_the_journal_knows(store, run, share, journals, kind):
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.NOTE)
    before = lines(store)
    assert (journals / FILE).read_bytes() == before, "whatever a process does first"
    run.note(n=2)
    copy.follow(RUN, R.NOTE)
    assert (journals / FILE).read_bytes() == before, "not at every record"
    copy.follow(RUN, kind)
    assert (journals / FILE).read_bytes() == lines(store)


@pytest.mark.usefixtures("run")
def test_a_new_place_gets_the_children_that_are_over_too(store, open_writer, share, journals):
    """They grow no more, so no record of theirs would bring them there; their parent names them."""
    open_writer(store, CHILD).note(n=1)
    JournalCopy(store, share).follow(RUN, R.RUN_OPENED)
    assert (journals / CHILD_FILE).read_bytes() == lines(store, CHILD)


@pytest.mark.parametrize(
    "kind",
    [
        R.ANSWER_OPERATION,
        R.ANSWER_LOST,
        R.RUN_PAUSED,
        R.RUN_CONTINUED,
        R.RUN_ROLLBACK,
        R.RUN_CANCELLED,
        R.RUN_HANDED_OVER,
        R.GATE_REJECTED,
        R.GATE_VOIDED,
        R.OUTCOME_FOUND,
        R.OUTCOME_ABSENT,
        R.OUTCOME_UNKNOWN,
    ],
)
def test_no_answer_decision_or_end_is_missing_in_the_copy(kind):
    assert kind in WHEN


# what the copy has and this home has not


@pytest.fixture
def older(store, run, open_writer, share):
    """A home that was put back from its backup after its run had gone on."""
    backup = put_back(run.store)
    go_on(store, open_writer, 2, 3, copy=JournalCopy(store, share))
    return backup


def test_a_home_that_is_older_than_the_copy_may_not_go_on(older, store, share, journals):
    first_life = lines(store)
    with pytest.raises(JournalError) as refused:
        JournalCopy(older, share).check(RUN)
    there, here = store.head(RUN), older.head(RUN)
    assert f"ends with record {there.seq} ({there.sha256[:12]}…)" in refused.value.message
    assert (
        f"this state directory with record {here.seq} ({here.sha256[:12]}…)"
        in refused.value.message
    )
    assert "This host sent nothing, and the copy was not changed" in refused.value.message
    take = f"drengine journal import {share / RUN} --take-over REASON   # adds"
    assert refused.value.hint.startswith(take)
    assert refused.value.exit_code == 14
    assert (journals / FILE).read_bytes() == first_life


def test_the_command_that_the_refusal_names_brings_the_older_home_up(older, share, open_writer):
    import_export(older, share / RUN)
    copy = JournalCopy(older, share)
    copy.check(RUN)
    go_on(older, open_writer, 4, copy=copy)
    assert (share / RUN / "journals" / FILE).read_bytes() == lines(older)


def test_a_fork_never_replaces_the_chain_in_the_copy(older, store, open_writer, share, journals):
    first_life = lines(store)
    for notes in ([99], [100, 101]):
        with pytest.raises(JournalError, match="is another chain from record 2 on") as refused:
            go_on(older, open_writer, *notes, copy=JournalCopy(older, share))
        assert "DRENGINE_HOME=FOLDER drengine journal import" in refused.value.hint
        assert (journals / FILE).read_bytes() == first_life


def test_the_first_record_of_a_process_is_refused_whatever_its_type(older, open_writer, share):
    with pytest.raises(JournalError, match="put back from a backup"):
        go_on(older, open_writer, 99, kind=R.RUN_OPENED, copy=JournalCopy(older, share))


@pytest.mark.usefixtures("older")
def test_a_home_without_the_run_does_not_begin_it_anew(share):
    with pytest.raises(
        JournalError, match="the journal of this state directory with no record"
    ) as refused:
        JournalCopy(MemoryStore(), share).check(RUN)
    assert refused.value.hint.startswith("drengine journal import")


@pytest.mark.usefixtures("run")
def test_what_the_copy_holds_of_a_child_counts_too(store, open_writer, share, journals):
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.INTENT)
    backup = put_back(store)
    go_on(store, open_writer, 1, copy=copy, run=CHILD)
    with pytest.raises(JournalError, match=f"run {CHILD}: its copy .* continues"):
        JournalCopy(backup, share).check(RUN)
    assert (journals / CHILD_FILE).read_bytes() == lines(store, CHILD)


def test_a_chain_that_another_host_put_there_meanwhile_is_not_replaced(
    store, run, open_writer, share, journals
):
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.INTENT)
    other = MemoryStore()
    import_export(other, share / RUN)
    go_on(other, open_writer, 7, copy=JournalCopy(other, share))
    run.note(n=2)
    with pytest.raises(HandedOver, match="another host took the run over") as refused:
        copy.follow(RUN, R.INTENT)
    assert "Continue on the other host" in refused.value.hint
    assert (journals / FILE).read_bytes() == lines(other)


@pytest.mark.usefixtures("run")
def test_the_journal_of_another_run_in_that_folder_is_passed_over(store, share, journals):
    JournalCopy(store, share).follow(RUN, R.INTENT)
    (journals / "r-ba9876543210.jsonl").write_bytes(b"{}\n")
    (journals / ".writing-x").write_bytes(b"half")
    JournalCopy(store, share).check(RUN)


# what a crash leaves there


@pytest.mark.parametrize("left", [0, 1, -1, -40, None])
@pytest.mark.usefixtures("run")
def test_a_copy_that_is_shorter_or_torn_is_made_whole(store, share, journals, left):
    JournalCopy(store, share).follow(RUN, R.INTENT)
    whole = lines(store)
    (journals / FILE).write_bytes(whole[:left])
    again = JournalCopy(store, share)
    again.check(RUN)
    again.follow(RUN, R.INTENT)
    assert (journals / FILE).read_bytes() == whole


@pytest.mark.parametrize("left", [0, -40])
@pytest.mark.usefixtures("run")
def test_one_that_became_shorter_under_this_process_is_made_whole_too(store, share, journals, left):
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.INTENT)
    (journals / FILE).write_bytes(lines(store)[:left])
    copy.follow(RUN, R.INTENT)
    assert (journals / FILE).read_bytes() == lines(store)


def test_a_torn_line_that_this_home_never_wrote_is_more_than_it_has(older, store, share, journals):
    (journals / FILE).write_bytes(lines(older) + lines(store)[len(lines(older)) :][:10])
    with pytest.raises(JournalError, match="continues"):
        JournalCopy(older, share).check(RUN)


@pytest.mark.usefixtures("run")
def test_a_file_that_its_host_died_writing_does_not_stand_in_the_way_of_an_import(
    store, share, journals
):
    JournalCopy(store, share).follow(RUN, R.INTENT)
    (journals / f"{UNFINISHED}abc").write_bytes(b'{"half')
    there = MemoryStore()
    assert import_export(there, share / RUN) == RUN
    assert list(there.lines(RUN))[:-1] == list(store.lines(RUN))


def test_a_run_goes_on_elsewhere_from_a_copy_whose_host_died_writing(
    store, run, open_writer, share, journals
):
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.INTENT)
    whole = lines(store)
    run.note(n=2)
    (journals / FILE).write_bytes(lines(store)[:-7])
    there = MemoryStore()
    assert import_export(there, share / RUN) == RUN
    assert lines(there).startswith(whole)
    go_on(there, open_writer, 3, copy=JournalCopy(there, share))
    assert (journals / FILE).read_bytes() == lines(there)
    with pytest.raises(HandedOver, match="another host took the run over"):
        JournalCopy(store, share).check(RUN)


def test_what_a_mac_leaves_in_a_copy_does_not_stand_in_the_way_of_an_import(run, share, journals):
    JournalCopy(run.store, share).follow(RUN, R.INTENT)
    for folder in (share / RUN, journals):
        (folder / ".DS_Store").write_bytes(b"\0\0\0\1Bud1")
        (folder / f"._{FILE}").write_bytes(b"\0\5\x16\7Mac OS X")
    JournalCopy(run.store, share).check(RUN)
    assert import_export(MemoryStore(), share / RUN) == RUN


def test_the_folder_of_all_copies_is_refused_with_the_name_of_the_right_one(run, share):
    JournalCopy(run.store, share).follow(RUN, R.INTENT)
    with pytest.raises(InputFileError) as refused:
        import_export(MemoryStore(), share)
    assert refused.value.hint.endswith(str(share / RUN))


def test_a_copy_that_is_gone_stops_the_process_that_kept_it(store, run, share, journals):
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.INTENT)
    (journals / FILE).unlink()
    run.note(n=2)
    with pytest.raises(StoreFailed, match="nothing was sent after it") as failed:
        copy.follow(RUN, R.INTENT)
    assert "--copy-to FOLDER, without a copy: --no-copy" in failed.value.hint
    assert failed.value.code == "DR-J007", "the journal's own store is well"
    assert not (journals / FILE).exists(), "an unmounted share looks like this"


@pytest.mark.usefixtures("run")
def test_a_new_child_is_not_copied_onto_the_empty_mount_point(store, open_writer, share):
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.INTENT)
    share.rename(share.with_name("unmounted"))
    share.mkdir()
    open_writer(store, CHILD).note(n=1)
    with pytest.raises(StoreFailed, match="No such file"):
        copy.follow(CHILD, R.INTENT)
    assert list(share.iterdir()) == []


# cost


def test_only_what_is_new_is_read_for_objects_and_written(store, run, share, monkeypatch):
    first = store.put_object(b"first")
    run.note(answer=first)
    store.put_document(RUN, "plan", {"a": 1})
    wrote: list[str] = []
    real = copies.write_whole

    def write(path, content, **more):
        wrote.append(path.name)
        real(path, content, **more)

    monkeypatch.setattr(copies, "write_whole", write)
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.INTENT)
    assert wrote == ["plan.json", first, FILE]
    copy.follow(RUN, R.INTENT)
    second = store.put_object(b"second")
    run.note(answer=second)
    copy.follow(RUN, R.INTENT)
    assert wrote[3:] == [second], "the journal grows where it is"
    JournalCopy(store, share).follow(RUN, R.INTENT)
    assert wrote[4:] == [], "what is there already is left"


def test_a_copy_costs_what_is_new_however_long_the_run_is(store, run, share, monkeypatch):
    copy = JournalCopy(store, share)
    copy.follow(RUN, R.INTENT)
    for n in range(200):
        run.note(n=n)
    copy.follow(RUN, R.INTENT)
    read: list[int] = []
    real = store.lines

    def counted(run: RunId, after: int = -1):
        found = list(real(run, after))
        read.append(len(found))
        return iter(found)

    monkeypatch.setattr(store, "lines", counted)
    monkeypatch.setattr(copies, "write_whole", None)  # nothing is written anew
    run.note(n=200)
    copy.follow(RUN, R.INTENT)
    assert read == [1]
    monkeypatch.undo()
    assert (share / RUN / "journals" / FILE).read_bytes() == lines(store)


def test_a_run_is_brought_up_with_its_children(store_with_run, share):
    JournalCopy(store_with_run, share).update_all(CHILD)
    there = MemoryStore()
    import_export(there, share / RUN)
    for run in (RUN, CHILD):
        assert list(there.lines(run))[: store_with_run.head(run).seq + 1] == list(
            store_with_run.lines(run)
        )


def test_the_file_of_a_journal_names_its_run():
    assert (run_of_file(FILE), run_of_file(CHILD_FILE)) == (RUN, CHILD)


def test_a_share_that_vanishes_during_the_first_copy_is_not_made_again(
    store, run, share, monkeypatch
):
    store.put_document(run.run, "plan", {"steps": 1})
    write = copies.write_whole

    def write_and_vanish(path: Path, content: bytes) -> None:
        write(path, content)
        share.rename(share.with_name("gone"))

    monkeypatch.setattr(copies, "write_whole", write_and_vanish)
    with pytest.raises(StoreFailed):
        JournalCopy(store, share).update_all(RUN)
    assert not share.exists()


def test_a_copy_without_a_complete_record_is_refused(run, share, journals):
    JournalCopy(run.store, share).follow(RUN, R.INTENT)
    (journals / FILE).write_bytes((journals / FILE).read_bytes()[:20])
    with pytest.raises(InputFileError):
        import_export(MemoryStore(), share / RUN)
