"""Ask and wait: what the custodian's and the combiner's parts have in common."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final, TypeVar

import click

from drengine.app.ceremony.mailbox import Mailbox
from drengine.app.ceremony.own_files import checked_domain, own_files, remember
from drengine.app.kit.people import members
from drengine.ceremony.documents.spoken import compare_words
from drengine.cli import output
from drengine.cli.asking import show_mistake
from drengine.errors import DrError
from drengine.system import has_input
from drengine.text import one_line, unquoted

T = TypeVar("T")

_POLL_SECONDS: Final = 1.0


def ask_path(question: str) -> Path:
    """Ask for a file."""
    return _path(click.prompt(question, err=True))


def find_domain(box: Mailbox) -> bytes:
    """Return the kit's security domain file or this person's; if there is none, ask for it."""
    kit, known = box.kit, own_files(box.kit.home).sd_file
    is_stored = kit.content.has_domain_file and kit.content.domain["sha256"] == box.domain
    data = kit.get_object(box.domain) if is_stored else None
    while data is None:
        path = Path(known) if known else _ask_for_domain(box)
        try:
            data = checked_domain(path, box.domain)
            remember(kit.home, sd_file=path)
        except DrError as error:
            show_mistake(error)
            known = ""
    output.talk("✓ The security domain file is the expected one.")
    return data


def _ask_for_domain(box: Mailbox) -> Path:
    """Ask for the file, and say each time who has a copy."""
    while True:
        output.say_wrapped(_where_to_get_domain(box), err=True)
        question = "Path of the security domain file"
        if typed := click.prompt(question, "", show_default=False, err=True).strip():
            return _path(typed)


def _where_to_get_domain(box: Mailbox) -> Iterator[str]:
    yield (
        "You need the security domain file (JSON). If you have no copy, ask a custodian to send"
        " you that file, but never their key. Save it on this machine."
    )
    # What custodians have shown is the kit's file, and a run can ask for another one.
    is_of_kit = box.kit.content.domain["sha256"] == box.domain
    for person in members(box.kit):
        if person.custodian:
            contact = f" ({person.contact})" if person.contact else ""
            state = "is a custodian"
            if is_of_kit and person.domain_shown:
                state = f"had the file on {person.domain_shown[:10]}"
            yield "  " + one_line(f"{person.name}{contact} {state}.")


def say_how_to_carry(box: Mailbox, what: str) -> None:
    """Say where a carried file goes."""
    output.talk(f"  If you get {what} as a file, paste its path here, or save it in\n  {box.inbox}")


def pause(box: Mailbox) -> None:
    """Wait until the next poll, and take a path that is pasted meanwhile."""
    if has_input(_POLL_SECONDS):
        if not (line := sys.stdin.readline()):
            raise KeyboardInterrupt
        if line.strip() and not _carried(box, line):
            output.talk("✗ That is not the path of a file. Still waiting.")


def wait_for(box: Mailbox, find: Callable[[], T | None], line: str, file: str) -> T:
    """Poll until `find` returns something; `file` names what could be carried instead."""
    if not (found := find()):
        output.talk(f"⏸ {line} Keep this terminal open.")
        say_how_to_carry(box, file)
    while not found:
        pause(box)
        found = find()
    return found


def ask_words(
    box: Mailbox,
    question: str,
    read_candidates: Callable[[], Mapping[str, T]],
    mismatch: str,
    *,
    accept_digits: bool = False,
) -> T:
    """Ask for spoken words until they match a digest. The path of a newer file is accepted, too."""
    attempt = 0
    while True:
        typed = click.prompt(f"{question} (four letters of each are enough)", err=True)
        if _carried(box, typed):
            continue
        attempt += 1
        by_digest = read_candidates()
        comparison = compare_words(typed, by_digest, accept_digits=accept_digits)
        if comparison.matches:
            return by_digest[comparison.digest]
        output.talk(f"✗ {mismatch}\n  {comparison.describe_mistake(attempt)}".rstrip())


def _carried(box: Mailbox, typed: str) -> bool:
    if is_file := os.path.isfile(path := _path(typed)):  # noqa: PTH113 - never raises
        box.carry(path)
    return is_file


def _path(typed: str) -> Path:
    text = unquoted(typed.strip())
    if not os.path.lexists(text):
        text = text.replace("\\ ", " ")  # as a terminal pastes a dragged file
    return Path(os.path.expanduser(text)).absolute()  # noqa: PTH111 - never raises
