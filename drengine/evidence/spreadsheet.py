"""Write CSV files that a spreadsheet opens without running or converting their text."""

import csv
import io
import re
from collections.abc import Iterable, Sequence
from typing import Final

_FORMULA: Final = re.compile(r"\s*[=+@-]")
_BEFORE_INNER_FORMULA: Final = re.compile(r'(?<=[;\t\r\n])(?=[\s"]*[=+@-])')
"""In many locales, spreadsheets split at semicolons or tabs, and then ignore a cell's quotes."""

_CONVERTED: Final = re.compile(
    r"[^a-z]|(true|false)$|(jan|feb|m[aä]r|apr|ma[iy]|ju[nl]|aug|sep|o[ck]t|nov|de[cz])[a-z]*[-\d]+$",
    re.IGNORECASE,
)
"""Names that a spreadsheet may read as a number, a date or a truth value."""


def write_csv(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> bytes:
    """Return escaped cells as CSV, with the byte order mark by which Excel recognizes UTF-8."""
    text = io.StringIO()
    csv.writer(text, quoting=csv.QUOTE_ALL).writerows([columns, *rows])
    return text.getvalue().encode("utf-8-sig")


def escape_formula(text: str) -> str:
    """Prefix an apostrophe to text that a spreadsheet would run as a formula."""
    return _escape(text, _FORMULA)


def escape_name(text: str) -> str:
    """Prefix an apostrophe to text that a spreadsheet would convert, or run as a formula."""
    return _escape(text, _CONVERTED)


def _escape(text: str, misread: re.Pattern[str]) -> str:
    escaped = _BEFORE_INNER_FORMULA.sub("'", text)
    return f"'{escaped}" if misread.match(text) else escaped
