"""Complete printed commands, so that they work in the shell where they are read.

They get the `drengine lab exec` prefix when the user works through it: the user's shell is outside
the lab, so a pasted command would use another home, or reach Azure. A printed `plan` command gets
`--kit` where it wouldn't find this command's kit. Commands in journals, reports and files get
neither, because they are read elsewhere.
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

from drengine.shell import NextCommand, command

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
_OF_AN_OWNER: Final = re.compile(r"drengine (?:people|init)")
_OF_A_NEWCOMER: Final = re.compile(r"drengine join(?! --new-key)")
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
_PLAN: Final = re.compile(r"drengine plan [\w-]+(?= --class )")

_kit_for_plans: Final[list[str]] = []
"""The address that printed `plan` commands need, if any. All threads of a command share this."""


def name_kit_in_plans(address: str) -> None:
    """Add a kit to the `plan` commands that are printed from now on; an empty address adds none."""
    _kit_for_plans[:] = [address] if address else []


def prefixed(text: str) -> str:
    """Return `text` with each command in it as it must be typed in the person's shell."""
    if _kit_for_plans:
        option = command(" --kit {}", _kit_for_plans)
        text = _PLAN.sub(lambda plan: plan[0] + option, text)
    return _with_prefix(text, os.environ.get(VARIABLE, ""))


def for_someone_else(text: str) -> str:
    """Like `prefixed`, for commands that another person types: they must not use this home."""
    prefix = os.environ.get(VARIABLE, "")
    return _with_prefix(text, _of_someone_else(prefix)) if prefix else text


def as_typed(advised: NextCommand) -> str:
    """Return a command, without its reason, as its person must type it."""
    return for_someone_else(advised.text) if advised.typed_by else prefixed(advised.text)


def _with_prefix(text: str, prefix: str) -> str:
    if not prefix:
        return text
    ours = shlex.join(program())

    def with_prefix(match: re.Match[str]) -> str:
        used = prefix
        if _OF_AN_OWNER.match(text, match.start()):  # the lab's owner works without --person
            used = _PERSON.sub("", prefix)
        elif _OF_A_NEWCOMER.match(text, match.start()) and not _PERSON.search(prefix):
            used = _of_someone_else(prefix)
        return f"{used} {ours if match['ours'] else 'az'}"

    return _PRINTED.sub(with_prefix, text)


def _of_someone_else(prefix: str) -> str:
    return f"{_PERSON.sub('', prefix).removesuffix(' --')} --person NAME --"


def prefixed_json(document: Any) -> Any:
    """Return a JSON document with the prefix added to the members that contain commands."""
    if not (os.environ.get(VARIABLE) or _kit_for_plans):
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
