"""Define the interface through which an action runs a command on this host."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from drengine.errors import InternalError, StepFailed
from drengine.model.canonical import JsonObject

GRACE_SECONDS: Final = 5.0


class CommandFailed(StepFailed):
    """A command ran and failed.

    Attributes:
        outputs: the command's exit code and the last lines that it printed.
        is_unknown: the command may have changed something before it failed.
    """

    def __init__(
        self, message: str, outputs: JsonObject, *, hint: str = "", is_unknown: bool = False
    ) -> None:
        super().__init__(message, hint=hint)
        self.outputs = outputs
        self.is_unknown = is_unknown

    def to_json(self) -> dict[str, str | int]:
        """Return the error as JSON, with the kind `StepFailed` that scripts already know."""
        return {**super().to_json(), "kind": StepFailed.__name__}


@dataclass(frozen=True, slots=True)
class Call:
    """A command to run.

    Attributes:
        name: the name by which `Commands.is_running` finds it; empty if that is not needed.
        arguments: the program, followed by its arguments.
        environment: variables that it gets besides the usual ones.
        seconds: how long it may run.
        secrets: the names of the variables whose value is a reference to a secret.
        grace_seconds: how long it has to exit after each signal, once `seconds` have passed.
    """

    name: str
    arguments: tuple[str, ...]
    environment: Mapping[str, str]
    seconds: float
    secrets: tuple[str, ...] = ()
    grace_seconds: float = GRACE_SECONDS


@dataclass(frozen=True, slots=True)
class Ended:
    """The exit code and output of a command. The exit code is None if it timed out."""

    exit_code: int | None
    output: str
    errors: str


class Commands(Protocol):
    """Runs commands on this host."""

    async def run(self, call: Call) -> Ended:
        """Run a command and wait until it exits.

        Raises:
            StepFailed: it could not be started; nothing was done.
        """

    def is_running(self, name: str) -> bool:
        """Return whether a command with that name is running, whichever process started it."""


class NoCommands:
    """A `Commands` for where no command may run, such as during planning."""

    async def run(self, call: Call) -> Ended:
        """Raise `InternalError`."""
        raise InternalError(
            f"no command can be run here: {call.arguments[0]}", hint="Report it as a bug."
        )

    def is_running(self, name: str) -> bool:
        """Return False."""
        del name
        return False
