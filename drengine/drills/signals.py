"""Turn termination signals into an exception, so that a drill stops what it has started."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

_CTRL_C: Final = 130
_TERMINATED: Final = 143
_TERMINATION_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Terminated(BaseException):
    """This process got SIGINT or SIGTERM, or its terminal was closed.

    Parameters:
        number: the number of the signal.
    """

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.exit_code = _CTRL_C if number == signal.SIGINT else _TERMINATED


@contextmanager
def ends_once() -> Iterator[None]:
    """Raise at the first termination signal, and ignore later signals during the clean-up.

    A signal that is ignored already, as under `nohup`, stays ignored.

    Raises:
        Terminated: a termination signal arrived.
    """
    old_handlers = {number: signal.getsignal(number) for number in _TERMINATION_SIGNALS}
    handled = [
        number for number in _TERMINATION_SIGNALS if old_handlers[number] is not signal.SIG_IGN
    ]

    def end(number: int, _frame: FrameType | None) -> None:
        for later_signal in handled:
            signal.signal(later_signal, signal.SIG_IGN)
        raise Terminated(number)

    for number in handled:
        signal.signal(number, end)
    try:
        yield
    finally:
        for number in handled:
            signal.signal(number, old_handlers[number])
