"""A reporter that collects notices."""

from collections.abc import Callable

from drengine.cli import output
from drengine.host.reporter import Reporter


class NoticesTo(Reporter):
    """Passes each notice to a function, such as the `append` of a list.

    As at a terminal, a warning is passed only once.
    """

    def __init__(self, take: Callable[[str], object]) -> None:
        self._take = take

    def notice(self, text: str) -> None:
        self._take(text)

    def forget(self) -> None:
        output.forget_reported()

    def is_news(self, subject: str) -> bool:
        return output.mark_if_new(subject)
