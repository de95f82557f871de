"""A declared output is whole, missing, or has a problem that says what it may lack."""

import pytest

from drengine.runbook.declared_outputs import MAX_VALUE_BYTES, OutputProblem, OutputReader

LONGEST = "x" * MAX_VALUE_BYTES
CASES = {
    "no line break": ("a = 1 ", "1", None),
    "before a long log": ("a=1\n\n" + "log\n" * 30_000, "1", None),
    "after a long line": ("x" * 300_000 + "a=2\na=1\n", "1", None),
    "before another value": ("a=1\nother=2\n", "1", None),
    "printed twice": ("a=1\na=1\n", "1", None),
    "several lines": ("a<<END\n one\n\na=2\nEND\nlog\n", " one\n\na=2", None),
    "lines from Windows": ("a<<EOF\r\none\r\ntwo\r\nEOF\r\n", "one\ntwo", None),
    "no lines": ("a<<END\nEND", "", None),
    "the longest value": (f"a={LONGEST}\n", LONGEST, None),
    "lines without a block": ("a=web1\nweb2\n", "web1", OutputProblem.MORE_LINES),
    "two values": ("a=1\na=2\n", "2", OutputProblem.REPEATED),
    "too long": (f"a={LONGEST * 3}\n", None, OutputProblem.TOO_LONG),
    "too many lines": ("a<<END\n" + "web\n" * 30_000 + "END\n", None, OutputProblem.TOO_LONG),
    "no end": ("a<<END\none\n", None, OutputProblem.NOT_ENDED),
    "a signed URL": (f"a=https://a/b?sig={'x' * 44}\n", None, None),
    "another name": ("aa=1\n", None, None),
}


@pytest.mark.parametrize("chunk_size", [3, 65_536])
@pytest.mark.parametrize(("printed", "value", "problem"), CASES.values(), ids=CASES)
def test_an_output_is_read_however_the_stream_is_split(printed, value, problem, chunk_size):
    reader = OutputReader(["a"])
    size = max(chunk_size, len(printed) // 1000)
    for start in range(0, len(printed), size):
        reader.feed(printed[start : start + size].encode())
    outputs = reader.finish(bytes.decode)
    assert (outputs["values"].get("a"), outputs["problems"].get("a")) == (value, problem)
