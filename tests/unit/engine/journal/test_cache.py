"""A process decodes each line once, and still finds what has changed since."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from drengine.common.errors import JournalDamaged
from drengine.common.ids import RunId
from drengine.engine.journal import cache, codec
from drengine.engine.journal.cache import BoundedCache, cached_records

RUN = RunId("r-0123456789ab")
OTHER = RunId("r-ba9876543210")


@pytest.fixture(autouse=True)
def decoded(monkeypatch):
    """The numbers of the records that were decoded, starting with an empty cache."""
    numbers = []
    parse = codec.parse_fast

    def parse_and_note(batch):
        contents = parse(batch)
        numbers.extend(content.seq for content in contents)
        return contents

    monkeypatch.setattr(cache, "_RECORDS", BoundedCache(cache.MAX_CACHED_BYTES))
    monkeypatch.setattr(codec, "parse_fast", parse_and_note)
    return numbers


@pytest.fixture
def chain(store, open_writer):
    """A journal with the records 0 to 3."""
    chain = open_writer(store, RUN)
    for number in (1, 2, 3):
        chain.note(text=f"note {number}")
    return chain


@pytest.mark.usefixtures("chain")
def test_record_0_is_decoded_without_the_later_ones(store, decoded):
    assert store.first_record(RUN) == {"of": RUN, "actions": {}}
    assert decoded == [0]


@pytest.mark.usefixtures("chain")
def test_each_line_is_decoded_once_however_it_is_read(host, store, decoded):
    store.first_record(RUN)
    records = list(store.read(RUN))

    assert list(host.open().read(RUN)) == records
    assert list(store.read(RUN, 1)) == records[2:]
    assert list(cached_records(store.lines(RUN), RUN)) == records
    assert store.record(RUN, 2) == records[2]
    assert decoded == [0, 1, 2, 3]


def test_of_a_journal_that_has_grown_only_the_new_lines_are_decoded(store, chain, decoded):
    list(store.read(RUN))
    new_record = chain.note(text="note 4")

    assert list(store.read(RUN))[-1] == new_record
    assert decoded == [0, 1, 2, 3, 4]


@pytest.mark.parametrize(("seq", "named_seq"), [(0, 1), (1, 2), (2, 3), (3, 3)])
@pytest.mark.usefixtures("chain")
def test_a_byte_that_changes_after_the_first_read_is_found(host, store, seq, named_seq):
    list(store.read(RUN))
    line = list(store.lines(RUN))[seq]
    host.damage(RUN, seq, line.replace(b'"engine"', b'"Engine"'))

    with pytest.raises(JournalDamaged, match=f"record {named_seq}:"):
        list(store.read(RUN))


@pytest.mark.parametrize(("order", "named_seq"), [([1], 0), ([0, 2, 3], 1), ([0, 1, 1], 2)])
@pytest.mark.usefixtures("chain")
def test_known_lines_in_another_order_are_refused(store, order, named_seq):
    list(store.read(RUN))
    lines = list(store.lines(RUN))

    with pytest.raises(JournalDamaged, match=f"record {named_seq}: its number"):
        list(cached_records([lines[seq] for seq in order], RUN))


@pytest.mark.usefixtures("chain")
def test_known_lines_are_refused_as_those_of_another_run(store):
    list(store.read(RUN))

    with pytest.raises(JournalDamaged, match="record 0: it belongs to run"):
        list(cached_records(store.lines(RUN), OTHER))


@pytest.mark.usefixtures("chain")
def test_a_journal_that_is_longer_than_the_cache_is_decoded_again(store, decoded, monkeypatch):
    size = sum(map(len, store.lines(RUN)))
    monkeypatch.setattr(cache, "_RECORDS", BoundedCache(size - 1))

    assert list(store.read(RUN)) == list(store.read(RUN))
    assert decoded == [0, 1, 2, 3, 0, 1, 2, 3]


def test_the_oldest_values_make_room_for_a_new_one():
    values = BoundedCache(10)
    for key, size in (("a", 4), ("b", 4), ("a", 2), ("c", 4), ("d", 1)):
        values.put(key, size, size)

    assert [values.get(key) for key in "abcd"] == [2, None, 4, 1]


def test_a_value_that_is_larger_than_the_cache_is_not_kept():
    values = BoundedCache(10)
    values.put("a", "large", 11)

    assert values.get("a") is None


def test_threads_get_the_right_values_and_keep_the_bound():
    values = BoundedCache(10)

    def put_and_get(number):
        values.put(number, -number)
        return values.get(number) in (None, -number)

    with ThreadPoolExecutor(8) as threads:
        assert all(threads.map(put_and_get, range(2000)))
    assert sum(values.get(number) is not None for number in range(2000)) == 10
