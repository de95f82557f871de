"""Read a kit for a command that shows something. People run these while the kit may hang.

The kit is read for a limited time, or else its replica, and then this machine's own copy. Each file
that was verified is kept, so the next command continues where this one has stopped.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from drengine.app.home import Home
from drengine.app.kit.find import find_kit
from drengine.app.kit.kit import Kit
from drengine.app.kit.open import Use, open_kit
from drengine.app.kit.options import KitOptions
from drengine.app.kit.remote import is_reading_replica
from drengine.app.reporter import SILENT, Reporter
from drengine.app.sign_in import SignIn
from drengine.azure.blocking_calls import restoring_stdout
from drengine.errors import DrError


@dataclass(frozen=True, slots=True)
class KitReading:
    """The result of `read_kit`.

    Attributes:
        kit: None if there is no kit, or if neither the kit nor a copy can be opened.
        error: why neither can be opened.
    """

    kit: Kit | None = None
    error: DrError | None = None

    @property
    def why_unknown(self) -> str:
        """Why the data read so far may be incomplete or outdated; empty if it is current."""
        problem = self.kit.problem if self.kit else self.error
        if problem:
            return f"{problem.message.rstrip('.')}. {problem.hint}".strip()
        if self.kit and is_reading_replica(self.kit.storage):
            return "the kit is down, and its replica may lack the latest changes."
        return ""

    def cannot_tell(self, question: str) -> list[str]:
        """Return a sentence that says why `question` can't be answered; empty if it can.

        Call this after the last read, because the kit may fail during any read.
        """
        return [f"Can't tell whether {question}: {self.why_unknown}"] if self.why_unknown else []


@contextmanager
def read_kit(
    home: Home,
    options: KitOptions,
    reporter: Reporter = SILENT,
    use: Use = Use.READ,
    sign_in: SignIn | None = None,
) -> Iterator[KitReading]:
    """Open the kit for a command that only shows something, and must work while the kit hangs.

    The kit is read for a limited time, or else its replica, and then this machine's own copy. Each
    verified file is kept, so the next command continues where this one has stopped. An error is
    part of the result, and isn't raised.
    """
    with ExitStack() as stack:
        reading = KitReading()
        try:
            with restoring_stdout():
                if kit_options := find_kit(home, options, reporter):
                    opening = open_kit(
                        home, kit_options, sign_in or SignIn(), use, reporter, is_for_display=True
                    )
                    reading = KitReading(stack.enter_context(opening))
        except DrError as error:
            reading = KitReading(error=error)
        yield reading
