"""Text as people, Notepad and PowerShell save it."""

import pytest

from drengine.common.errors import InputFileError
from drengine.common.files import read_text
from drengine.common.text import (
    UnknownEncoding,
    decode_output,
    decode_text,
    format_names,
    plain_blanks,
    strip_quotes,
)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32"])
def test_the_same_text_is_read_in_every_encoding_that_marks_itself(encoding):
    assert decode_text("title: Übung\r\n".encode(encoding)) == "title: Übung\r\n"


def test_a_text_in_an_old_code_page_is_refused_at_its_line(tmp_path):
    (tmp_path / "a.yaml").write_bytes("a: 1\ntitle: Übung\n".encode("cp1252"))
    with pytest.raises(UnknownEncoding) as refused:
        decode_text((tmp_path / "a.yaml").read_bytes())
    assert (refused.value.line, refused.value.column) == (2, 8)
    with pytest.raises(InputFileError, match=r"byte 0xdc in line 2") as told:
        read_text(tmp_path / "a.yaml", "the inputs")
    assert told.value.hint == "Save the file as UTF-8."


def test_wide_blanks_are_spaces_in_the_syntax_and_stay_in_the_words():
    listed = '\u00a0\u00a0-\u00a0id:\u00a0a\n  "b":\u00a0[1,\u00a02\u00a0]'
    assert plain_blanks(listed) == '  - id: a\n  "b": [1, 2 ]'
    copied = "a:\u00a0b\n\u00a0\u00a0c: {d:\u202f1\u3000}\u00a0\r\ntitle: 10\u00a0000 Schlüssel\n"
    plain = "a: b\n  c: {d: 1 } \r\ntitle: 10\u00a0000 Schlüssel\n"
    assert plain_blanks(copied) == plain


@pytest.mark.parametrize(
    "line",
    [
        "title: Ticket\u00a0#3",
        "title: Achtung:\u00a0alle raus",
        "title: Paris,\u00a0Berlin -\u00a0und Rom",
        'gate: {ask: "Wirklich,\u00a0jetzt:\u00a0ja?", approvals: 1}',
        "objectif: Dur\u00e9e\u00a0: 4h",
    ],
)
def test_a_blank_that_belongs_to_a_text_never_becomes_a_sign_of_the_syntax(line):
    assert plain_blanks(line) == line


@pytest.mark.parametrize(
    "pasted",
    ["a b", ' "a b"\n', "'a b'", "\u00a0“a b”", "\ufeffa b\u200b", "\u200b \u200b'a b' \u200b"],
)
def test_quotes_and_blanks_around_a_value_are_not_a_part_of_it(pasted):
    assert strip_quotes(pasted) == "a b"


@pytest.mark.parametrize(
    ("names", "options", "text"),
    [
        ("", {}, ""),
        ("a", {"before_last": " and "}, "a"),
        ("abc", {}, "a, b, c"),
        ("abc", {"before_last": " and "}, "a, b and c"),
        ("abc", {"most": 2, "before_last": " and "}, "a, b and 1 more"),
        ("abcdefghijkl", {}, "a, b, c, d, e, f, g, h, i, j and 2 more"),
    ],
)
def test_a_list_of_names_counts_those_that_it_leaves_out(names, options, text):
    assert format_names(list(names), **options) == text


@pytest.mark.parametrize(
    ("encoding", "text"),
    [("utf-8", "für"), ("utf-8-sig", "für"), ("utf-16", "für"), ("cp1252", "f\ufffdr")],
)
def test_a_byte_of_a_programs_output_that_is_not_unicode_is_marked(encoding, text):
    assert decode_output("für".encode(encoding)) == text
