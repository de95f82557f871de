"""Rows and tables fit the terminal, and lose nothing."""

import io
import sys
from dataclasses import replace

import pytest
from support.snapshots import NARROW, PIPE, WIDE, WITHOUT_UNICODE, screen_text

from drengine.cli import output
from drengine.cli.layout import Layout, current_layout

COMMAND = "drengine recover --sd-file 'my  files/a.json' " + "--input a=b " * 9 + "--new"


def test_texts_are_wrapped_beside_their_label_and_empty_rows_are_left_out() -> None:
    layout = Layout(20, has_columns=True)
    lines = layout.labels([("Risk", ["one two three four", "five"]), ("Nothing here", "")])
    assert lines == ["Risk  one two three", "      four", "      five"]


def test_the_widest_column_is_wrapped_and_colours_take_no_room() -> None:
    rows = [[output.apply_style("a b", fg="red"), "one two three four", "x"]]
    lines = Layout(22, has_columns=True).table(rows, ["Name", "State", "N"])
    assert screen_text(lines).splitlines() == [
        "Name  State          N",
        "a b   one two three  x",
        "      four",
    ]


def test_a_plain_row_names_its_cells() -> None:
    assert PIPE.table([["a", "online", ""]], ["Name", "State", "Next"]) == ["a: State: online"]


@pytest.mark.parametrize("layout", [WIDE, NARROW, WITHOUT_UNICODE, PIPE])
def test_a_command_is_never_wrapped_or_cut(layout: Layout) -> None:
    row = ("Fix", f"Run: {COMMAND}")
    for lines in (layout.text(COMMAND), layout.labels([row]), layout.table([row])):
        assert any(line.endswith(COMMAND) for line in lines)


@pytest.mark.parametrize("layout", [WIDE, PIPE])
def test_a_name_cannot_begin_a_line_or_move_the_cursor(layout: Layout) -> None:
    row = ("Name", "a\nRECOVERED\x1b[2J")
    (labelled,), (tabled,) = layout.labels([row]), layout.table([row])
    assert "\x1b" not in labelled + tabled
    assert "\n" not in labelled + tabled


@pytest.mark.parametrize(
    ("terminal", "encoding", "expected"),
    [
        (("xterm", 100), "utf-8", WIDE),
        (("xterm", 60), "utf-8", Layout(60)),
        (("dumb", 100), "utf-8", Layout(100)),
        (("xterm", 80), "ascii", WITHOUT_UNICODE),
        (None, "utf-8", PIPE),
    ],
)
def test_only_a_capable_terminal_gets_columns(
    monkeypatch: pytest.MonkeyPatch,
    terminal: tuple[str, int] | None,
    encoding: str,
    expected: Layout,
) -> None:
    stream = io.TextIOWrapper(io.BytesIO(), encoding=encoding)
    monkeypatch.setattr(stream, "isatty", lambda: terminal is not None)
    monkeypatch.setattr(sys, "stdout", stream)
    name, columns = terminal or ("xterm", 100)
    monkeypatch.setenv("TERM", name)
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.setenv("LINES", "35")
    assert current_layout() == (replace(expected, height=35) if terminal else expected)
