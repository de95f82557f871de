"""Arrange the text of a screen as labelled rows and tables that fit the terminal.

Nothing is ever cut, and a command is never wrapped. A narrow or dumb terminal, a pipe and a stream
without Unicode get plain lines instead of columns. A line break in a value becomes a space, so that
a name from Azure can't imitate a line of drengine.
"""

import os
import shutil
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final

from drengine.cli import output
from drengine.common.text import visible
from drengine.runs.status.command_prefix import add_prefix

LabelRow = tuple[str, str | Sequence[str]]
"""A label with its text, or with several texts that each begin a line."""

_MIN_WIDTH_FOR_COLUMNS: Final = 72
_UNKNOWN_SIZE: Final = (80, 30)
_GAP: Final = "  "


@dataclass(frozen=True)
class Layout:
    """What a terminal can show. The methods return lines for `output.say_lines`."""

    width: int = sys.maxsize
    has_columns: bool = False
    has_unicode: bool = True
    height: int = sys.maxsize

    @property
    def is_terminal(self) -> bool:
        """Whether a person reads the text on a screen, and not in a pipe or a log."""
        return self.width < sys.maxsize

    def text(self, *paragraphs: str) -> list[str]:
        """Wrap each paragraph at words. An empty one is a blank line."""
        prepared = map(self._prepare, paragraphs)
        return [line for text in prepared for line in output.wrap_line(text, self.width)]

    def labels(self, rows: Iterable[LabelRow], *, label_width: int = 0) -> list[str]:
        """Align texts to the right of their labels, and leave out the rows that have no text.

        Plain lines read `Label: text`. The same `label_width` aligns several blocks of a screen.
        """
        entries = [(label, _list_texts(content)) for label, content in rows]
        label_width = max([label_width, *(_width(label) for label, texts in entries if texts)])
        widths = [label_width, self.width - label_width - len(_GAP)]
        lines = []
        for label, texts in entries:
            for position, text in enumerate(texts):
                if self.has_columns:
                    cells = ["" if position else label, self._prepare(text)]
                    lines += _align(cells, widths)
                else:
                    lines += self.text(_join_label(label, text))
        return lines

    def table(self, rows: Sequence[Sequence[str]], headings: Sequence[str] = ()) -> list[str]:
        """Align rows of equal length in columns, and wrap the cells of the widest columns.

        Plain lines read `first cell: Heading: cell; Heading: cell`. They are also used if the
        table can't fit, for example because a cell has a long command.
        """
        if not rows:
            return []
        columns = self.columns([headings, *rows] if headings else rows)
        return columns or self.text(*(_format_plain_row(row, headings) for row in rows))

    def columns(self, rows: Sequence[Sequence[str]]) -> list[str]:
        """Align rows in columns, or return no lines if the caller must print plain ones."""
        if not self.has_columns:
            return []
        prepared = [[self._prepare(cell) for cell in row] for row in rows]
        columns = list(zip(*prepared, strict=True))
        widths = [max(map(_width, column)) for column in columns]
        minimums = [max(map(_minimum_width, column)) for column in columns]
        available = self.width - len(_GAP) * (len(columns) - 1)
        if sum(minimums) > available:
            return []
        while sum(widths) > available:
            shrinkable = [index for index, width in enumerate(widths) if width > minimums[index]]
            widths[max(shrinkable, key=lambda index: widths[index])] -= 1
        return [line for row in prepared for line in _align(row, widths)]

    def _prepare(self, text: str) -> str:
        """Return a text on one line, and as it will be printed, so that its width is known."""
        printed = visible(add_prefix(" ".join(text.expandtabs(1).splitlines())))
        return printed if self.has_unicode else output.to_ascii(printed)


def current_layout(*, err: bool = False) -> Layout:
    """Return the layout for stdout, or for stderr with `err`."""
    stream = sys.stderr if err else sys.stdout
    stream = getattr(stream, "rich_proxied_file", stream)  # a live screen replaces the stream
    has_unicode = output.has_unicode(stream)
    if not stream.isatty():
        return Layout(has_unicode=has_unicode)
    width, height = shutil.get_terminal_size(_UNKNOWN_SIZE)
    is_capable = has_unicode and os.environ.get("TERM") != "dumb"
    return Layout(width, is_capable and width >= _MIN_WIDTH_FOR_COLUMNS, has_unicode, height)


def _list_texts(content: str | Sequence[str]) -> list[str]:
    return list(filter(None, [content] if isinstance(content, str) else content))


def _join_label(label: str, text: str) -> str:
    return ": ".join(filter(None, (label, text)))


def _format_plain_row(row: Sequence[str], headings: Sequence[str]) -> str:
    cells = zip_longest(headings[1:], row[1:], fillvalue="")
    details = "; ".join(_join_label(heading, cell) for heading, cell in cells if cell)
    return _join_label(row[0], details)


def _width(text: str) -> int:
    return len(output.remove_style(text))


def _minimum_width(cell: str) -> int:
    if cell != output.remove_style(cell):
        return _width(cell)  # if it were wrapped, its colour would spill into the next column
    return max(map(len, output.unbreakable_parts(cell)))


def _wrap_cell(cell: str, width: int) -> list[str]:
    first, *parts = output.unbreakable_parts(cell)
    lines = [first]
    for part in parts:
        if _width(f"{lines[-1]} {part}") > width:
            lines.append(part)
        else:
            lines[-1] += f" {part}"
    return lines


def _align(cells: Sequence[str], widths: Sequence[int]) -> list[str]:
    """Return the lines of one row, with each cell wrapped and padded to its column's width."""
    lines = []
    for parts in zip_longest(*map(_wrap_cell, cells, widths, strict=True), fillvalue=""):
        sized_parts = zip(parts, widths, strict=True)
        padded = (part + " " * (width - _width(part)) for part, width in sized_parts)
        lines.append(_GAP.join(padded).rstrip())
    return lines
