"""Add the `drengine lab exec` prefix to printed commands when the user works through it.

The user's shell is outside the lab, so a pasted command without the prefix would use another
home, or reach Azure. Commands in journals, reports and files get no prefix, because they are read
elsewhere.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

VARIABLE: Final = "DRENGINE_PREFIX"
"""`lab exec` sets it to what was typed before the command."""

OF_A_HOME: Final = (
    "actions|approval|approve|cancel|card|ceremony|continue|coverage|deliver|diff|evidence|fleet|incident-time"
    "|inventory|journal|key|mark-done|note|pause|plan|ready|recover|reject|report|request|resolve|resume|rollback"
    "|run|serve|skip|status|take-over|trends|verify|watch|init|join|people|check|notifications"
    "|recovery-plan"
)
"""Commands that use a home or a cloud; the others work in any shell, or name their lab."""

_AZURE: Final = (
    "account|ad|aks|backup|cognitiveservices|cosmosdb|datafactory|disk-encryption-set|eventhubs|graph"
    "|group|identity|keyvault|lock|monitor|mysql|network|policy|postgres|provider|resource|rest|role"
    "|servicebus|sql|storage|tag"
)
_PRINTED: Final = re.compile(
    r"(?<![\w./-])(?<!-- )(?<!-m )"
    rf"(?:(?P<ours>drengine)(?= (?:{OF_A_HOME})(?![\w-]))|az(?= (?:{_AZURE}) ))"
)
_PERSON: Final = re.compile(r" --person \S+")
_SENTENCE_END: Final = re.compile(r"[.!?]\s|\n")
_SOMEONE_ELSE: Final = re.compile(
    r"\b(?:They(?: and the combiner)?|[Aa]pprovers|(?:[Aa]n|second) owner(?: \([^)]*\))?,?"
    r"|(?:A|Another) person|(?:A|Each|The) custodian|[Tt]he combiner)"
    r"(?: then| must| who| to)? (?:run|admit|sign|give|replace|set)s?\b"
    r"|\bThen (?P<name>\S+) runs\b"
)
"""How a message says that the command in the same sentence is for another person."""

_OF_AN_OWNER: Final = ("drengine people", "drengine init")
_HOLD_COMMANDS: Final = (
    "next",
    "hint",
    "advice",
    "open",
    "command",
    "deliver",
    "work_left",
    "task",
)


def prefixed(text: str) -> str:
    """Return `text` with each command in it as it must be typed in the person's shell."""
    if not (prefix := os.environ.get(VARIABLE, "")):
        return text
    ours = shlex.join(program())

    def with_prefix(match: re.Match[str]) -> str:
        before, rest = text[: match.start()], text[match.start() :]
        return f"{_for_its_person(prefix, before, rest)} {ours if match['ours'] else 'az'}"

    return _PRINTED.sub(with_prefix, text)


def _for_its_person(prefix: str, before: str, rest: str) -> str:
    """Return the prefix of a command. One that is for someone else must not use this home."""
    subject = _SOMEONE_ELSE.search(_SENTENCE_END.split(before)[-1])
    if subject is None:
        return prefix
    without_person = _PERSON.sub("", prefix)
    if rest.startswith(_OF_AN_OWNER):  # the lab's owner works without --person
        return without_person
    person = shlex.quote(subject["name"] or "NAME")
    return f"{without_person.removesuffix(' --')} --person {person} --"


def prefixed_json(document: Any) -> Any:
    """Return a JSON document with the prefix added to the members that contain commands."""
    if not os.environ.get(VARIABLE):
        return document
    if isinstance(document, Mapping):
        return {name: _member(document, name, value) for name, value in document.items()}
    if isinstance(document, list | tuple):
        return [prefixed_json(value) for value in document]
    return document


def _member(document: Mapping[str, Any], name: str, value: Any) -> Any:
    # Only a wait has `request_argv`. The `argv` of a runbook's command stays as it is.
    if name in ("argv", "request_argv") and "request_argv" in document:
        return shlex.split(prefixed(shlex.join(value)))
    return _commands(value) if name in _HOLD_COMMANDS else prefixed_json(value)


def _commands(value: Any) -> Any:
    if isinstance(value, str):
        return prefixed(value)
    if isinstance(value, list | tuple):
        return [_commands(each) for each in value]
    return prefixed_json(value)


def program() -> list[str]:
    """Return the words that start this program here, for commands that the user copies."""
    if shutil.which("drengine"):
        return ["drengine"]
    called = Path(sys.argv[0])
    if called.name != "drengine":
        return [sys.executable, "-m", "drengine"]
    here = Path.cwd()
    return [str(called.relative_to(here) if called.is_relative_to(here) else called)]
