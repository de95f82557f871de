"""Prompt and poll, in the steps that the custodian and the combiner have in common."""

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from drengine.ceremony.documents.spoken_code import compare_words
from drengine.cli import output
from drengine.cli.asking import (
    ask,
    ask_text,
    show_mistake,
)
from drengine.common.errors import DrError
from drengine.common.files import readable_path, typed_path
from drengine.common.system import has_input
from drengine.common.text import one_line
from drengine.kit.manage_people import list_members
from drengine.runs.custodians.mailbox import Mailbox
from drengine.runs.custodians.own_files import own_files, read_expected_domain, remember_own_files

_POLL_SECONDS: Final = 1.0


@dataclass(slots=True)
class GuidedMailbox(Mailbox):
    """The mailbox of a person at a terminal, whose command may also answer approval requests.

    Attributes:
        answer_requests: is called during a wait, and returns whether it has shown a request.
        ask_code: prompts for spoken words.
        created_blob: the SHA-256 of a restore blob that this command has computed.
    """

    answer_requests: Callable[[], bool] = lambda: False
    ask_code: Callable[[str], str] = ask_text
    created_blob: str = ""


def ask_path(question: str) -> Path:
    """Prompt for a path, and return it as an absolute path."""
    return ask(question, readable_path).absolute()


def find_domain(mailbox: Mailbox) -> bytes:
    """Return the content of the security domain file that the ceremony needs.

    It comes from the kit if that has it, and otherwise from this person's remembered path. Failing
    that, the person is asked for a path until the file has the expected SHA-256, and that path is
    remembered.
    """
    kit = mailbox.kit
    remembered_path = own_files(kit.home).sd_file
    is_stored = (
        kit.content.has_domain_file and kit.content.domain["sha256"] == mailbox.domain_sha256
    )
    domain = kit.get_object(mailbox.domain_sha256) if is_stored else None
    while domain is None:
        path = Path(remembered_path) if remembered_path else _ask_for_domain(mailbox)
        try:
            domain = read_expected_domain(path, mailbox.domain_sha256)
            remember_own_files(kit.home, sd_file=path)
        except DrError as error:
            show_mistake(error)
            remembered_path = ""
    if not is_stored:
        output.say_to_stderr("✓ The security domain file is the expected one.")
    return domain


def _ask_for_domain(mailbox: Mailbox) -> Path:
    """Prompt for the path of the security domain file, and list each time who has a copy."""
    while True:
        output.say_wrapped(_where_to_get_domain(mailbox), err=True)
        question = "Path of the security domain file"
        if typed := ask_text(question, ""):
            return typed_path(typed).absolute()


def _where_to_get_domain(mailbox: Mailbox) -> Iterator[str]:
    """Yield advice on how to get the security domain file, with a line for each custodian."""
    yield (
        "You need the security domain file (JSON). If you have no copy, ask a custodian to send"
        " you that file, but never their key. Save it on this machine."
    )
    # `domain_shown` is when a custodian last showed that they have the kit's domain file. A run
    # can ask for another domain.
    is_kit_domain = mailbox.kit.content.domain["sha256"] == mailbox.domain_sha256
    for person in list_members(mailbox.kit):
        if person.custodian:
            contact = f" ({person.contact})" if person.contact else ""
            state = "is a custodian"
            if is_kit_domain and person.domain_shown:
                state = f"had the file on {person.domain_shown[:10]}"
            yield "  " + one_line(f"{person.name}{contact} {state}.")


def explain_offline_transfer(mailbox: Mailbox, what: str) -> None:
    """Explain how to hand over a file that arrives by offline transfer."""
    output.say_to_stderr(
        f"  If you get {what} as a file, paste its path here, or save it in\n  {mailbox.inbox}"
    )


def pause(mailbox: Mailbox) -> None:
    """Wait up to a second for input; if a file's path is pasted, give that file to the mailbox.

    The end of the input counts as Ctrl-C.
    """
    if has_input(_POLL_SECONDS):
        line = sys.stdin.readline()
        if not line:
            raise KeyboardInterrupt
        if line.strip() and not _take_pasted_file(mailbox, line):
            output.say_to_stderr("✗ That is not the path of a file. Still waiting.")


def wait_for[T](
    mailbox: GuidedMailbox, find: Callable[[], T | None], message: str, file_name: str
) -> T:
    """Poll until `find` returns something, and return that.

    If there is a wait, print `message`, and explain that `file_name` can also arrive as a file.
    """
    awaited = find()
    if not awaited:
        output.say_to_stderr(f"⏸ {message} Keep this terminal open.")
        explain_offline_transfer(mailbox, file_name)
    while not awaited:
        pause(mailbox)
        if mailbox.answer_requests():
            output.say_to_stderr(f"⏸ {message}")
        awaited = find()
    return awaited


def ask_words[T](
    mailbox: GuidedMailbox,
    question: str,
    read_candidates: Callable[[], Mapping[str, T]],
    mismatch: str,
    *,
    accept_digits: bool = False,
) -> T:
    """Prompt for twelve code words until they match a candidate's digest; return that candidate.

    `read_candidates` returns the candidates by digest, and is called for each attempt. The path of
    a newer file can be pasted instead of words. `mismatch` is printed after each wrong attempt.
    With `accept_digits`, the code may also be typed in hex digits.
    """
    attempt = 0
    while True:
        typed = mailbox.ask_code(f"{question} (four letters of each are enough)")
        if _take_pasted_file(mailbox, typed):
            continue
        attempt += 1
        by_digest = read_candidates()
        comparison = compare_words(typed, by_digest, accept_digits=accept_digits)
        if comparison.matches:
            return by_digest[comparison.digest]
        output.say_to_stderr(f"✗ {mismatch}\n  {comparison.describe_mistake(attempt)}".rstrip())


def _take_pasted_file(mailbox: Mailbox, typed: str) -> bool:
    """If the input is the path of a file, give that file to the mailbox and return True."""
    path = typed_path(typed).absolute()
    if not os.path.isfile(path):  # noqa: PTH113 - never raises
        return False
    mailbox.read_transferred_file(path)
    return True
