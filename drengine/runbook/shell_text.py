"""Put values into a shell command that an author wrote, so that they never become shell code."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import Final

from drengine.shell import command

_SINGLE: Final = "'"
_DOUBLE: Final = '"'
_BACKTICK: Final = "`"
_BRACKET: Final = ")"
_COMMENT: Final = "\n"
"""A quoted part, bracket or comment is identified by the character that ends it."""


class ShellText:
    """A command that is built from left to right, and knows which quotes are open at its end."""

    def __init__(self) -> None:
        self.text = ""
        self._open: list[str] = []
        self._escapes = False

    def add_code(self, code: str) -> None:
        """Append text that the shell is meant to interpret."""
        for character in code:
            if self._escapes:
                self._escapes = False
            else:
                self._track_quotes(character)
            self.text += character

    def add_words(self, words: Sequence[str]) -> None:
        """Append values: one argument each, or separated by spaces inside quotes."""
        inside = self._inside
        joined = " ".join(words)
        if inside == _COMMENT:
            quoted = " ".join(joined.splitlines())
        elif inside in (_SINGLE, _DOUBLE):
            # Leave the author's quotes: between double quotes nothing escapes `!` in every shell.
            is_plain = not joined or shlex.quote(joined) == joined
            quoted = joined if is_plain else f"{inside}{shlex.quote(joined)}{inside}"
        elif self.text.endswith(" -g ") and len(words) == 1 and _is_group_id(joined):
            quoted = command("-g {}", joined).removeprefix("-g ")
        else:
            quoted = shlex.join(words)
        if self._escapes:  # the author's backslash must not cancel the first quote
            self.add_code("\\")
        for _ in range(self._open.count(_BACKTICK)):
            quoted = quoted.replace("\\", "\\\\").replace("`", "\\`")
        self.text += quoted

    @property
    def _inside(self) -> str:
        """The character that closes the innermost open part; empty if none is open."""
        return self._open[-1] if self._open else ""

    def _track_quotes(self, character: str) -> None:
        inside, before = self._inside, self.text[-1:]
        if character == inside:
            self._open.pop()
        elif inside in (_SINGLE, _COMMENT):
            return
        elif character == "\\":
            self._escapes = True
        elif character == "(" and (inside != _DOUBLE or before == "$"):
            self._open.append(_BRACKET)
        elif character == _BACKTICK or (inside != _DOUBLE and character in (_SINGLE, _DOUBLE)):
            self._open.append(character)
        elif character == "#" and inside != _DOUBLE and not before.strip():
            self._open.append(_COMMENT)


def _is_group_id(text: str) -> bool:
    """Return whether a text has the form of a resource group's id."""
    match text.split("/"):
        case ["", "subscriptions", _, _, _]:
            return True
        case _:
            return False
