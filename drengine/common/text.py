"""Read text as people and their programs save it, and format short texts. Pure.

Windows marks UTF-8 with an invisible first character, PowerShell 5 writes UTF-16, and lines
copied from a wiki or a chat contain Unicode blanks that only look like spaces. Digests of files
are computed from their bytes, never from the text that is returned here.
"""

import json
import re
from collections.abc import Sequence
from typing import Final

BYTE_ORDER_MARK: Final = "\ufeff"
BACKSLASH_HINT: Final = (
    "In double quotes, a backslash starts an escape sequence. Use single quotes, or write each"
    " backslash twice. Write an emoji as the character itself."
)
_BLANK: Final = "\u00a0\u1680\u2000-\u200a\u202f\u205f\u3000"
_WIDE_BLANK: Final = re.compile(f"[{_BLANK}]")
# Indentation, the dashes of a list, and a key with its colon.
_LINE_HEAD: Final = re.compile(
    rf"""[ {_BLANK}]*(?:-[ {_BLANK}]+)*(?:(?:[\w.-]+|"[^"]*"):[ {_BLANK}]+)?"""
)
# In {…} and […]: quoted text (group 1, which is kept), or the blanks next to brackets and commas.
# The lookbehinds keep a search from restarting inside a long run, which takes quadratic time.
_IN_BRACKETS: Final = re.compile(
    rf"""((?<!\\)"(?:[^"\\]|\\.)*"|'[^']*')|[{{\[,][ {_BLANK}]*(?:[\w.-]+:[ {_BLANK}]+)?"""
    rf"""|(?<![ {_BLANK}])[ {_BLANK}]+(?=[}}\],])"""
)
_TRAILING_BLANKS: Final = re.compile(rf"(?<![ {_BLANK}])[ {_BLANK}]+\r?$")
_INVISIBLE: Final = r"[\s\u200b-\u200f\u2060\ufeff]"
_SURROUNDING_BLANKS: Final = re.compile(rf"^{_INVISIBLE}+|(?<!{_INVISIBLE}){_INVISIBLE}+$")
_SURROGATES: Final = re.compile(r"\\\\|((?i:\\ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2}))")
_QUOTES: Final = ('""', "''", "“”", "\u2018\u2019", "„“", "«»")

_ARABIC: Final = 0x600
"""No script before this character needs a joiner."""

INVISIBLE: Final = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff"
    "\ufff9-\ufffb\ud800-\udfff]"
)


MOST_NAMES: Final = 10


class UnknownEncoding(ValueError):
    """The data is not UTF-8, UTF-16 or UTF-32.

    Parameters:
        byte: the first invalid byte.
        line, column: the position of that byte, 1-based.
    """

    def __init__(self, byte: int, line: int, column: int) -> None:
        super().__init__(f"it is not UTF-8 text: byte {byte:#04x} in line {line}")
        self.line = line
        self.column = column


def decode_text(data: bytes) -> str:
    """Return the text in `data`: UTF-8, or UTF-16 or UTF-32, without its byte-order mark.

    Raises:
        UnknownEncoding: the data is in another encoding.
    """
    # JSON's detection of the encoding works for any text that begins with ASCII.
    encoding = json.detect_encoding(data)
    try:
        return data.decode(encoding).removeprefix(BYTE_ORDER_MARK)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        column = error.start - data.rfind(b"\n", 0, error.start)
        raise UnknownEncoding(data[error.start], line, column) from None


def decode_output(data: bytes) -> str:
    """Return a program's saved output as text, with U+FFFD for each byte that isn't Unicode."""
    return data.decode(json.detect_encoding(data), "replace")


def utf8_bytes(data: bytes) -> bytes:
    """Convert text to UTF-8 without a byte-order mark; data in an unknown encoding is unchanged."""
    try:
        return decode_text(data).encode()
    except UnknownEncoding:
        return data


def plain_blanks(text: str) -> str:
    """Return YAML or JSON with a space for every no-break or other wide blank in its syntax.

    Blanks between the words of a value are kept, and so is the length of each line. In YAML,
    `Ticket #3` would lose its number to a comment if the blank before `#` became a space.
    """
    if not _WIDE_BLANK.search(text):
        return text
    return "\n".join(map(_replace_blanks_in_line, text.split("\n")))


def json_as_yaml(text: str) -> str:
    """Return JSON without the escaped surrogate pairs that YAML refuses; other text as it is."""
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return text
    return _SURROGATES.sub(
        lambda escape: json.loads(f'"{escape[1]}"') if escape[1] else escape[0], text
    )


def _replace_blanks_in_line(line: str) -> str:
    """Return a line of YAML or JSON with plain spaces for the Unicode blanks in its syntax.

    That is in its indentation, after list dashes and its key, at its end, and next to the brackets
    and commas of a value in `{…}` or `[…]`. Blanks inside a value stay.
    """
    if not _WIDE_BLANK.search(line):
        return line
    head_match = _LINE_HEAD.match(line)
    head = head_match[0] if head_match else ""
    value = _TRAILING_BLANKS.sub(_to_spaces, line[len(head) :])
    if value.startswith(("{", "[")):
        value = _IN_BRACKETS.sub(lambda part: part[1] or _to_spaces(part), value)
    return _WIDE_BLANK.sub(" ", head) + value


def _to_spaces(match: re.Match[str]) -> str:
    return _WIDE_BLANK.sub(" ", match[0])


def parse_boolean(value: object) -> object:
    """Return the boolean that a text such as `True`, `TRUE` or `yes` means, else `value` itself."""
    if not isinstance(value, str):
        return value
    booleans = {"true": True, "yes": True, "false": False, "no": False}
    return booleans.get(strip_quotes(value).lower(), value)


def strip_quotes(text: str) -> str:
    """Remove the surrounding blanks and quotes that were copied along with a value."""
    text = _SURROUNDING_BLANKS.sub("", text)
    is_quoted = len(text) > 1 and text[0] + text[-1] in _QUOTES
    return text[1:-1].strip() if is_quoted else text


def format_duration(ms: int | None) -> str:
    """Return a duration as `12s`, `4m30s`, `29 min`, `1h12m` or `2d02h`; a dash for None.

    What is smaller than the second unit is cut off. `templates/web/run.js` repeats this format.
    """
    if ms is None:
        return "—"
    if ms < 0:
        return f"-{format_duration(-ms)}"
    minutes, seconds = divmod(ms // 1000, 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}d{hours:02}h" if hours else f"{days}d"
    if hours:
        return f"{hours}h{minutes:02}m" if minutes else f"{hours}h"
    if minutes:
        return f"{minutes}m{seconds:02}s" if seconds else f"{minutes} min"
    return "<1s" if ms and not seconds else f"{seconds}s"


def clock_ms(ms: int) -> str:
    """Return a duration as a clock: 00:47:12."""
    seconds = max(ms, 0) // 1000
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"


def one_line(text: str) -> str:
    """Join `text` into one line, so that external text can't pass for a line of drengine's."""
    return " ".join(text.split())


def shorten(text: str, width: int) -> str:
    """Return `text` on one line of at most `width` characters."""
    line = one_line(text)
    return line if len(line) <= width else f"{line[: max(width - 1, 0)]}…"


def visible(text: str) -> str:
    """Replace every character that hides or reorders text with its code point."""
    return INVISIBLE.sub(_escape_invisible, text)


def _escape_invisible(match: re.Match[str]) -> str:
    """Return the code point of an invisible character, such as `⟦U+202E⟧`.

    A single joiner inside a word of another script stays: Persian and emoji are spelled with it.
    """
    neighbours = match.string[max(match.start() - 1, 0) : match.end() + 1 : 2]
    is_inside_word = len(neighbours) > 1 and all(ord(char) >= _ARABIC for char in neighbours)
    if match[0] in "\u200c\u200d" and is_inside_word and not INVISIBLE.search(neighbours):
        return match[0]
    return f"⟦U+{ord(match[0]):04X}⟧"


def format_names(names: Sequence[str], *, most: int = MOST_NAMES, before_last: str = ", ") -> str:
    """Return names for use in a sentence: the first `most`, and how many more there are."""
    if len(names) > most:
        return f"{', '.join(names[:most])} and {len(names) - most} more"
    if len(names) > 1:
        return f"{', '.join(names[:-1])}{before_last}{names[-1]}"
    return "".join(names)


def format_first(reasons: Sequence[str]) -> str:
    """Return the first of several long reasons, and how many more there are."""
    first, *others = reasons
    return f"{first}, and {format_count(len(others), 'more reason')}" if others else first


def format_count(count: int, singular: str, plural: str = "") -> str:
    """Return a number with its noun, such as "2 keys". Give `plural` only if it is irregular."""
    if count == 1:
        return f"{count} {singular}"
    return f"{count} {plural or f'{singular}s'}"
