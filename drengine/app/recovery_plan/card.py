"""Write what the emergency card needs beyond the plan: its `join` command, and who can combine."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from typing import Final

from drengine.app.kit.people import Member
from drengine.kit.version import OPERATOR

_MAX_ARGUMENT: Final = 72
"""With what precedes it, a longer argument wouldn't fit on one line of the printed card."""

_WORDS_ON_FIRST_LINE: Final = 6


def join_command(address: str, words: str) -> str:
    """Return the shell lines that join a kit, each short enough to be printed without wrapping.

    They are for a POSIX shell whichever system writes the plan, because a recovery runs on Linux.
    """
    assignments = []
    argument = shlex.quote(address)
    if len(argument) > _MAX_ARGUMENT:
        # A backslash inside the address would turn the next line's indentation into a part of it.
        first, *others = map(shlex.quote, _split_address(address))
        assignments = [f"KIT={first}", *(f"KIT=${{KIT}}{part}" for part in others)]
        argument = '"$KIT"'
    spoken = words.split()
    return "\n".join(
        [
            *assignments,
            "drengine join --key person.key \\",
            f"  {argument} \\",
            f"  --words '{' '.join(spoken[:_WORDS_ON_FIRST_LINE])}",
            f"  {' '.join(spoken[_WORDS_ON_FIRST_LINE:])}'",
        ]
    )


def _split_address(address: str) -> Iterator[str]:
    """Yield parts that each fit on a line when quoted. They end after a slash where possible."""
    rest = address
    while len(shlex.quote(rest)) > _MAX_ARGUMENT:
        end = _MAX_ARGUMENT
        while len(shlex.quote(rest[:end])) > _MAX_ARGUMENT:
            end -= 1
        end = rest.rfind("/", 1, end) + 1 or end
        yield rest[:end]
        rest = rest[end:]
    if rest:
        yield rest


def possible_combiners(people: Iterable[Member]) -> list[str]:
    """Return who may combine the custodians' shares, the most suitable first.

    The combiner checks the operator's words, and an approver checks the combiner's. So someone
    without a role comes first, and an operator last.
    """
    candidates = [person for person in people if not person.custodian]
    candidates.sort(key=lambda person: (OPERATOR in person.roles, bool(person.roles)))
    return [person.name for person in candidates]
