"""Prompt for values and confirmations.

A value is asked for again after a mistake, so that a typo neither ends a command nor loses earlier
answers.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

import click

from drengine.cli import output
from drengine.cli.terminal import command_arguments
from drengine.common.errors import DrError, InputError
from drengine.common.shell import command
from drengine.common.system import discard_input
from drengine.common.text import shorten

T = TypeVar("T")


def repeat_until_valid(attempt: Callable[[], T], mistake: type[DrError] = DrError) -> T:
    """Call `attempt` until it doesn't raise `mistake`, and return its result.

    `attempt` must prompt the user each time. Only Ctrl+C ends the loop early.
    """
    while True:
        try:
            return attempt()
        except mistake as error:
            show_mistake(error)


def show_mistake(error: DrError) -> None:
    """Print an error and its hint to stderr, before a question is asked again."""
    hints = (f"  {line}" for line in error.hint.splitlines())
    output.say_wrapped([f"✗ {error.message}", *hints], err=True)


def ask(
    question: str,
    read: Callable[[str], T],
    default: str | None = None,
    mistake: type[DrError] = DrError,
) -> T:
    """Prompt until `read` accepts the answer, and return what `read` returns.

    `read` rejects an answer by raising `mistake`. An empty answer selects `default`; without a
    default, it repeats the prompt.
    """
    printable_default = None if default is None else output.make_printable(default)

    def attempt() -> T:
        while True:
            answer = click.prompt(
                question, printable_default, show_default=bool(printable_default), err=True
            ).strip()
            if answer or default is not None:
                return read(answer)

    return repeat_until_valid(attempt, mistake)


def read_or_ask(
    option_text: str,
    question: str,
    read: Callable[[str], T],
    *,
    can_ask: bool,
    mistake: type[DrError] = DrError,
) -> T:
    """Parse the text of an option with `read`. If it is invalid, prompt for another.

    Without `can_ask`, the error of `read` is raised instead.
    """
    try:
        return read(option_text)
    except mistake as error:
        if not can_ask:
            raise
        show_mistake(error)
    return ask(question, read, mistake=mistake)


def confirm(kind: str, *, can_ask: bool) -> None:
    """Ask the person to type `kind`, the name of the command, before a decision is sent.

    Raises:
        InputError: something else was typed, or no one can be asked.
    """
    if not can_ask:
        raise InputError(
            f"{kind} needs a confirmation, but there is no terminal; nothing was sent",
            hint="To decide without a confirmation: "
            + command("drengine {}", [*(command_arguments() or [kind]), "--yes"]),
        )
    discard_input()
    answer = click.prompt(f"To {kind}, type {kind}", default="", show_default=False, err=True)
    if answer.strip() != kind:
        raise InputError(
            f"you typed '{shorten(answer, 20)}', not '{kind}'; nothing was sent",
            hint=f"Run the command again and type {kind}, or use --yes.",
        )
