"""Compare a screen with its file in `tests/snapshots`. `UPDATE_SNAPSHOTS=1` rewrites the file."""

import os
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from drengine.cli import output
from drengine.cli.layout import Layout

WIDE = Layout(100, has_columns=True)
NARROW = Layout(80, has_columns=True)
WITHOUT_UNICODE = Layout(80, has_unicode=False)
PIPE = Layout()

_FOLDER = Path(__file__).parents[1] / "snapshots"
_VARIABLE_PARTS = {
    r"\b(MT|r)-[0-9a-f]+|[0-9a-f-]{36}": "ID",
    r"\S+/report\.html": "PATH",
    r"(?<=UTC) on \d{4}-\d\d-\d\d": "",  # a deadline after midnight has its date
    r"(\d{4}-\d\d-\d\d(T| at | ))?\d\d:\d\d(:\d\dZ)?": "TIME",
    r"<?\b(\d+[ms])+\b|\d+ min\b": "DURATION",
}
_LAYOUTS = {"100 columns": WIDE, "80 columns": NARROW, "without Unicode": WITHOUT_UNICODE}


def screen_text(lines: Iterable[str]) -> str:
    """Return lines as a terminal without colours shows them."""
    return output.remove_style("\n".join(lines))


def assert_snapshot(name: str, render: Callable[[Layout], Iterable[str]]) -> None:
    """Check a screen in each layout. Only a command or a single word may exceed the width."""
    sections = []
    for title, layout in _LAYOUTS.items():
        screen = screen_text(render(layout))
        assert layout.has_unicode or screen.isascii(), screen
        for line in screen.splitlines():
            last_part = output.unbreakable_parts(line)[-1]
            is_unbreakable = " " in last_part or len(last_part) > layout.width // 2
            assert len(line) <= layout.width or is_unbreakable, line
        sections.append(f"===== {title}\n{screen}\n")
    _assert_file(name, "\n".join(sections))


def assert_drill_snapshot(name: str, result: Any) -> None:
    """Check what a drill's result and open tasks say, without its times and subscription."""
    judgement = result.judgement
    lines = [
        judgement.headline,
        judgement.counts,
        *map(str, judgement.rows),
        *judgement.remark_lines,
    ]
    for job in result.overview.jobs:
        lines += ["", job.title, *(f"  {task.record.summary}" for task in job.tasks)]
    text = re.sub(r"(/subscriptions/|--subscription )[^/ ]+", r"\1ID", "\n".join(lines))
    _assert_file(name, f"{text}\n")


def assert_terminal_snapshot(name: str, screens: Iterable[str]) -> None:
    """Check what a command has printed, without its ids, times, paths and line wrapping."""
    text = re.sub(r"\n {2,}(?=[\w(])", " ", output.remove_style("\n\n".join(screens)))
    for pattern, placeholder in _VARIABLE_PARTS.items():
        text = re.sub(pattern, placeholder, text)
    _assert_file(name, f"{text}\n")


def _assert_file(name: str, actual: str) -> None:
    path = _FOLDER / f"{name}.txt"
    if os.environ.get("UPDATE_SNAPSHOTS"):
        _FOLDER.mkdir(exist_ok=True)
        path.write_text(actual, encoding="utf-8")
    expected = path.read_text(encoding="utf-8")
    assert actual == expected, f"{path.name} differs; UPDATE_SNAPSHOTS=1 rewrites it:\n{actual}"
