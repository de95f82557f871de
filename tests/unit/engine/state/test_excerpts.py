"""A record keeps the first rows of a long list, and a document beside the journal has them all."""

import pytest

from drengine.common.canonical_json import canonical, sha256_hex
from drengine.engine.state.records import documents_of, expand_excerpts, with_excerpts

ROWS = [{"name": f"key-{number:05}", "status": "present"} for number in range(50_000)]


def kept(documents: dict[str, bytes], data: bytes) -> str:
    documents[sha256_hex(data)] = data
    return sha256_hex(data)


def test_a_long_list_stands_in_a_document_and_comes_back_whole():
    documents: dict[str, bytes] = {}
    seen = {"keys": ROWS, "inventory": {"taken_at": "now"}, "few": ROWS[:3]}
    short = with_excerpts(seen, lambda data: kept(documents, data))
    assert len(canonical(short)) < 8 * 1024
    assert (short["keys"]["rows"], short["few"]) == (50_000, ROWS[:3])
    assert short["keys"]["first"][0] == ROWS[0]
    assert list(documents_of(short)) == list(documents)
    assert expand_excerpts(short, documents.__getitem__) == seen


def test_another_document_than_the_excerpt_names_is_refused():
    short = with_excerpts({"keys": ROWS}, sha256_hex)
    with pytest.raises(ValueError, match="other rows than its excerpt"):
        expand_excerpts(short, lambda _: canonical({"rows": ROWS[:7]}))
