"""Keep a few changing lines below an open question, without touching what is being typed."""

import shutil
import sys
from typing import Final

import click

from drengine.cli import output

_DOWN: Final = "\x1bD"  # scrolls at the bottom, and keeps the column
_UP: Final = "\x1b[A"
_SAVE_CURSOR: Final = "\x1b7"
_RESTORE_CURSOR: Final = "\x1b8"
_ERASE_BELOW: Final = "\x1b[J"


class BelowPrompt:
    """Draws only after the cursor, so it can't overwrite a request or a warning."""

    def __init__(self) -> None:
        self._lines: list[str] = []

    def show(self, lines: list[str]) -> None:
        """Replace the lines, unless the terminal can't redraw."""
        if lines == self._lines or output.is_plain(sys.stderr):
            return
        self._lines = lines
        columns, height = shutil.get_terminal_size()
        texts = (output.fit_to_encoding(output.make_printable(line), sys.stderr) for line in lines)
        wrapped = (part for text in texts for part in output.wrap_line(text, columns - 1))
        rows = ["", *wrapped][: height // 2]
        # Scroll first, because a saved position doesn't move with the text.
        make_room = _DOWN * len(rows) + _UP * len(rows)
        text = "".join(f"\r\n{row[: columns - 1]}" for row in rows)
        frame = f"{_ERASE_BELOW}{make_room}{_SAVE_CURSOR}{text}{_RESTORE_CURSOR}"
        click.echo(frame, nl=False, err=True)

    def close(self) -> None:
        """Remove the lines."""
        if self._lines:
            click.echo(_ERASE_BELOW, nl=False, err=True)
