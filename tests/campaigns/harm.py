"""Give each fault that a campaign finds its harm, so that a report shows the worst first."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from functools import wraps


class Harm(IntEnum):
    """What a fault does to a team, the worst first."""

    LOSS = 1
    NO_ALARM = 2
    FALSE_STATEMENT = 3
    DEAD_END = 4
    COSMETIC = 5

    def of(self, text: str) -> HarmfulText:
        """Return a fault with this harm, unless its own judge has given it one."""
        if isinstance(text, HarmfulText):
            return text
        fault = HarmfulText(text)
        fault.harm = self
        return fault

    def of_all(self, texts: Iterable[str]) -> Iterator[str]:
        return map(self.of, texts)

    def judge[**P](self, judge: Callable[P, Iterable[str]]) -> Callable[P, Iterator[str]]:
        """Decorate a function that yields faults."""

        @wraps(judge)
        def with_harm(*args: P.args, **options: P.kwargs) -> Iterator[str]:
            return self.of_all(judge(*args, **options))

        return with_harm


class HarmfulText(str):  # noqa: SLOT000 - the harm is pickled with it
    """The text of a fault, which knows its harm."""

    harm: Harm


_TITLES = {
    Harm.LOSS: "data or key lost, irreversible request doubled, or gate passed",
    Harm.NO_ALARM: "no alarm, or false all-clear",
    Harm.FALSE_STATEMENT: "false statement",
    Harm.DEAD_END: "dead end",
    Harm.COSMETIC: "cosmetic",
    None: "not classified, such as a failure of the campaign itself",
}


def harm_of(fault: str) -> Harm | None:
    return fault.harm if isinstance(fault, HarmfulText) else None


def list_by_harm(faults: Iterable[str], width: int | None = None) -> list[str]:
    """Return a report's line for each fault, the worst first. An unknown harm may be the worst."""
    ordered = sorted(faults, key=lambda fault: harm_of(fault) or 0)
    return [f"  FAULT (harm {harm_of(fault) or '?'}): {fault[:width]}" for fault in ordered]


def count_by_harm(faults: Iterable[str]) -> list[str]:
    """Return a report's line for each harm that has occurred."""
    counts = Counter(map(harm_of, faults))
    return [
        f"Harm {harm or '?'}, {title}: {counts[harm]}"
        for harm, title in _TITLES.items()
        if counts[harm]
    ]
