"""Ask again after a mistake, so that a typo neither ends a command nor loses earlier answers."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

import click

from drengine.cli import output
from drengine.errors import DrError

T = TypeVar("T")


def repeat_until_valid(attempt: Callable[[], T], mistake: type[DrError] = DrError) -> T:
    """Return the first result of `attempt`, which must ask the person each time. Ctrl+C ends it."""
    while True:
        try:
            return attempt()
        except mistake as error:
            show_mistake(error)


def show_mistake(error: DrError) -> None:
    """Show why a question is asked again."""
    hints = (f"  {line}" for line in error.hint.splitlines())
    output.say_wrapped([f"✗ {error.message}", *hints], err=True)


def ask(
    question: str,
    read: Callable[[str], T],
    default: str | None = None,
    mistake: type[DrError] = DrError,
) -> T:
    """Ask until `read` accepts the answer. Without a default, an empty answer is asked again."""
    shown = None if default is None else output.shown(default)

    def attempt() -> T:
        while True:
            answer = click.prompt(question, shown, show_default=bool(shown), err=True).strip()
            if answer or default is not None:
                return read(answer)

    return repeat_until_valid(attempt, mistake)


def read_or_ask(
    given: str,
    question: str,
    read: Callable[[str], T],
    *,
    can_ask: bool,
    mistake: type[DrError] = DrError,
) -> T:
    """Read the value of an option. If it is wrong and a person is there, ask for it."""
    try:
        return read(given)
    except mistake as error:
        if not can_ask:
            raise
        show_mistake(error)
    return ask(question, read, mistake=mistake)
