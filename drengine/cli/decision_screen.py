"""Fit the first screen of a decision or an approval into 30 rows of 100 columns.

A screen that is too long counts its routine items. If it still doesn't fit, or the terminal is
smaller, nothing more is left out. Its last rows then repeat what the reader must not miss.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from enum import IntEnum, auto
from itertools import groupby
from math import ceil
from typing import Final

from drengine.cli import output
from drengine.cli.layout import LabelRow, Layout
from drengine.common.cautions import Caution

MOST_ROWS: Final = 30
_COLUMNS: Final = 100


class Detail(IntEnum):
    """How much a screen says. No level rewrites a text; each chooses among its producer's."""

    FULL = auto()  # in a log, where nobody can ask for details
    SHORT = auto()  # warnings have their short wording, unless a remedy is due
    COUNTED = auto()  # routine items are counted, and short sentences share rows


def fit_decision(
    render: Callable[[Layout, Detail], list[str]],
    layout: Layout,
    reminders: Sequence[LabelRow],
    other_rows: int,
) -> list[str]:
    """Return a screen in the most detail that fits.

    Parameters:
        reminders: the warning against a restart, the deadline, and what can't be undone.
        other_rows: how many rows the caller prints around it, such as the question.
    """
    if not layout.is_terminal:
        return render(layout, Detail.FULL)
    # A small terminal gets no less information than a usual one.
    usual = replace(layout, width=_COLUMNS)
    fits = count_rows(render(usual, Detail.SHORT), _COLUMNS) + other_rows <= MOST_ROWS
    lines = render(layout, Detail.SHORT if fits else Detail.COUNTED)
    is_small = layout.width < _COLUMNS or layout.height < MOST_ROWS
    if not is_small and count_rows(lines, layout.width) + other_rows <= MOST_ROWS:
        return lines
    repeated = layout.labels(reminders)
    return [*lines, "Repeated from above:", *repeated] if repeated else lines


def count_rows(lines: Iterable[str], width: int) -> int:
    """Return how many rows lines take. The terminal itself wraps a long command."""
    return sum(max(ceil(len(output.remove_style(line)) / width), 1) for line in lines)


def choose_wording(caution: Caution, detail: Detail) -> str:
    """Return the text that a screen has for a warning."""
    if detail is Detail.FULL or (detail is Detail.SHORT and caution.is_remedy_due):
        return caution.text
    return caution.summary


def pack_sentences(texts: Iterable[str]) -> Iterator[str]:
    """Join neighbouring sentences into paragraphs. Commands and list items keep their own rows."""
    for is_prose, group in groupby(texts, _is_prose):
        neighbours = [f"{text.removesuffix('.')}." if is_prose else text for text in group]
        yield from [" ".join(neighbours)] if is_prose else neighbours


def _is_prose(text: str) -> bool:
    has_command = any(" " in part for part in output.unbreakable_parts(text))
    return not (has_command or text.endswith(":") or text.startswith(("-", " ")))
