"""Repeat `init`, `check` or `recover --what-if` in a new lab, and record the lab's responses."""

import secrets
import shutil
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing, contextmanager
from enum import Enum
from pathlib import Path
from typing import Any, Final

from drengine.drills.processes import Engine
from drengine.host.home import DATABASE
from drengine.host.record_answers import RecordedCommand
from drengine.lab import commands

DEFAULT_ESTATE: Final = "landing-zone"
"""The estate with networks, policies, locks and several subscriptions, as in a real tenant."""

_SPEED: Final = 20.0
"""Slow enough that a backup is still running at its first poll, as it is in Azure."""
_COMMAND_SECONDS: Final = 600.0
_HAS_FINDINGS: Final = 10
_DOMAIN_FOLDER: Final = "../domain"
"""Outside of the working folder, where every `recover` would find the file."""
_DOMAIN_FILE: Final = f"{_DOMAIN_FOLDER}/security-domain.json"
_PASSPHRASE: Final = "LAB_PASSPHRASE"  # noqa: S105 - the name of a variable


class Repeatable(Enum):
    """A command that needs no disaster and no people. They are repeated in this order."""

    WHAT_IF = "recover --what-if --no-kit"
    WHAT_IF_WITH_DOMAIN = f"recover --what-if --no-kit --files {_DOMAIN_FOLDER}"
    INIT = "init"
    CHECK = "check"
    WHAT_IF_WITH_KIT = "recover --what-if"


def as_repeatable(command: RecordedCommand) -> set[Repeatable]:
    """Return the commands to run in a lab so that it gets the requests of a recorded command.

    The result is empty for any command but `init`, `check` and `recover --what-if`.
    """
    if command.name == "recover" and "--what-if" in command.flags:
        if command.has_kit:
            return {Repeatable.WHAT_IF_WITH_KIT}
        # The flags don't show whether it had a domain file: one in the current folder needs none.
        return {Repeatable.WHAT_IF, Repeatable.WHAT_IF_WITH_DOMAIN}
    return {kind for kind in (Repeatable.INIT, Repeatable.CHECK) if kind.value == command.name}


def repeat_in_lab(
    wanted: Collection[Repeatable],
    folder: Path,
    answers: Path,
    estate_file: Path,
    settings: Mapping[str, Any] | None,
) -> None:
    """Run the commands in a new lab in `folder`, and record their responses in `answers`.

    Raises:
        StepFailed: the lab or a command failed; the message has its last lines.
    """
    work = folder / "work"
    work.mkdir(parents=True)
    with _running_lab(folder / "lab", estate_file, settings) as lab:
        environment = commands.env(folder / "lab") | {_PASSPHRASE: secrets.token_urlsafe()}
        environment.pop(DATABASE, None)  # don't store these throwaway runs in a shared database
        (work / _DOMAIN_FOLDER).mkdir()
        shutil.copy(lab["security_domain"]["file"], work / _DOMAIN_FILE)
        with closing(Engine(environment, folder / "engine.log", work)) as engine:
            for command in _with_prerequisites(wanted):
                arguments = _command_arguments(command, lab, folder)
                if command in wanted:
                    arguments += ["--record-answers", str(answers)]
                engine.do(*arguments, seconds=_COMMAND_SECONDS, allowed_codes=(0, _HAS_FINDINGS))


def _with_prerequisites(wanted: Collection[Repeatable]) -> list[Repeatable]:
    """Return the wanted commands and those that must run before them, in the order to run them."""
    needed = set(wanted)
    if Repeatable.WHAT_IF_WITH_KIT in needed:
        needed.add(Repeatable.CHECK)
    if Repeatable.CHECK in needed:
        needed.add(Repeatable.INIT)
    return [command for command in Repeatable if command in needed]


def _command_arguments(command: Repeatable, lab: Mapping[str, Any], folder: Path) -> list[str]:
    """Return the arguments with which `drengine` runs a command in this lab."""
    arguments = command.value.split()
    if command is not Repeatable.CHECK:
        arguments += ["--hsm", lab["source_hsm"]["name"]]
    if command is Repeatable.INIT:
        arguments += ["--kit", _kit_address(lab["storage"], folder)]
        arguments += ["--sd-file", _DOMAIN_FILE]
        arguments += ["--name", "olga", "--passphrase", f"env:{_PASSPHRASE}", "--yes"]
    return arguments


def _kit_address(storage: Mapping[str, Any], folder: Path) -> str:
    """Return the lab's kit container, or else a folder.

    A container is preferred because it causes every request that a kit in a folder causes.
    """
    if not storage["kit_container"]:
        return str(folder / "kit")
    return f"https://{storage['second_account']}.blob.core.windows.net/{storage['kit_container']}"


@contextmanager
def _running_lab(
    home: Path, estate_file: Path, settings: Mapping[str, Any] | None
) -> Iterator[Mapping[str, Any]]:
    """Start a lab from an estate file, yield its status document, and stop it afterwards."""
    try:
        yield commands.up_from_file(
            home, estate_file, speed=_SPEED, settings=settings, ends_with_caller=True
        )
    finally:
        if (home / "identity.json").exists():
            commands.down(home)
