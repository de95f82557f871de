"""Define the record from which the terminal and the browser render an approval."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final, Literal, get_args

from drengine.common.cautions import Cause, Caution

type Sign = Literal["+", "-", "~"]
type Label = Literal["New", "Why", "Deadline", "Backup", "Target", "Domain", "Blob", "Checked"]
LABELS: Final[tuple[Label, ...]] = get_args(Label.__value__)


@dataclass(frozen=True, slots=True)
class LabelledText:
    """Text for a labelled row.

    A fallback is used only if the overview doesn't have that row. A full screen leaves a minor text
    to the details, unless its row has no other.
    """

    label: Label
    text: str
    is_fallback: bool = False
    is_minor: bool = False


@dataclass(frozen=True, slots=True)
class ListedChange:
    """A change that adds (+), removes (-) or alters (~). Equal changes share a list of `names`.

    Only a change with a `count_note`, which counts all of its kind, may be left to the details,
    or a role with a `known_holder`: the name of a principal whose identity is certain.
    A full screen shows `short` instead of `text`, if the change has it. It has only the first
    `names`.
    """

    sign: Sign
    text: str
    names: tuple[str, ...] = ()
    is_irreversible: bool = False
    count_note: str = ""
    known_holder: str = ""
    short: str = ""


type ScreenPart = LabelledText | ListedChange | Caution | Cause | str
"""A `str` is a line among the facts. A `Cause` says that the other parts state its warnings."""


class Abridged(str):  # noqa: SLOT000 - it has an attribute
    """A sentence of the details, for which the first screen has `parts` instead.

    A plain `str` is shown in both places, so nothing is hidden unless its wording says so.
    """

    parts: tuple[ScreenPart, ...]


def abridge(sentence: str, *parts: ScreenPart) -> Abridged:
    """Return a sentence that `parts` replace on the first screen. Without any, it is a detail."""
    abridged = Abridged(sentence)
    abridged.parts = parts
    return abridged


def as_caution(sentence: str, cause: Cause | None) -> Abridged:
    """Return a sentence that the first screen has among its warnings."""
    return abridge(sentence, Caution(cause, sentence))


def as_change(sentence: str, sign: Sign, short: str = "") -> Abridged:
    """Return a sentence or list item that the first screen has among its changes."""
    return abridge(sentence, ListedChange(sign, sentence.removeprefix("- "), short=short))


def as_countable(line: str, count_note: str) -> Abridged:
    """Return a change or warning that a full screen may replace with `count_note`."""
    parts = line.parts if isinstance(line, Abridged) else (line,)
    marked = (
        replace(part, count_note=count_note) if isinstance(part, ListedChange | Caution) else part
        for part in parts
    )
    return abridge(line, *marked)


def as_row(sentence: str, label: Label) -> Abridged:
    """Return a sentence that the first screen has in a labelled row."""
    return abridge(sentence, LabelledText(label, sentence))


@dataclass(frozen=True, slots=True)
class ApprovalScreen:
    """A request as an approver reads it. Everything in it follows from what they sign.

    Each text is one line without control characters. Items of a nested list are indented.

    Attributes:
        main_rows: the rows without their minor texts.
        facts: the sentences that no row, change or warning replaces.
        cautions: the warnings for every audience; `select_cautions` chooses among them.
        needs: who must approve, and how many checks have passed.
        lines, warnings, failed_checks: the details, as whole sentences. `-o json` has them, too.
    """

    heading: str
    rows: tuple[tuple[str, str], ...]
    main_rows: tuple[tuple[str, str], ...]
    facts: tuple[str, ...]
    changes: tuple[ListedChange, ...]
    cautions: tuple[Caution, ...]
    needs: str
    question: str
    deadline_ms: int | None
    lines: tuple[str, ...]
    warnings: tuple[str, ...]
    failed_checks: tuple[str, ...]
    is_planned_change: bool = False

    def lines_with_symbols(self) -> Iterator[str]:
        """Yield the details; warnings and failed checks get their symbols."""
        yield from (f"  {line}" for line in self.lines)
        yield from (f"⚠ {line}" for line in self.warnings)
        yield from (f"✗ {line}" for line in self.failed_checks)
