"""Store which simulated approvers people replace on a drill's page, and what they decide."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from drengine.common.ids import RunId


class PlayedPart(NamedTuple):
    """A person takes over a role from the simulated approvers, or decides in that role.

    Attributes:
        decision: `approve` or `reject`; empty if they only take over the role.
        seq: the record of the request that is decided.
    """

    by: str
    role: str
    decision: str = ""
    reason: str = ""
    run: str = ""
    step: str = ""
    seq: int = -1


class PlayedParts:
    """The roles that people took over in a drill. The page writes them; the drill reads them."""

    def __init__(self, home: Path) -> None:
        self._file: Final = home / "web" / "parts.jsonl"

    def open(self) -> None:
        """Allow people to take over roles."""
        self._file.touch()

    @property
    def are_open(self) -> bool:
        """Whether people may take over roles, which only a drill with a page allows."""
        return self._file.exists()

    def add(self, part: PlayedPart) -> None:
        """Record that someone took over a role, or decided."""
        with self._file.open("a", encoding="utf-8") as stream:
            stream.write(json.dumps(part) + "\n")

    def players_by_role(self) -> dict[str, str]:
        """Return role -> the person who took it over."""
        return {part.role: part.by for part in self._read()}

    def decision(self, run: RunId, step: str, seq: int) -> PlayedPart | None:
        """Return the first decision on the gate request in record `seq`; None if there is none."""
        for part in self._read():
            if (part.run, part.step, part.seq) == (run, step, seq):
                return part
        return None

    def _read(self) -> Iterator[PlayedPart]:
        lines = self._file.read_text(encoding="utf-8").splitlines() if self.are_open else ()
        return (PlayedPart(*json.loads(line)) for line in lines)


def role_of(roles: tuple[str, ...]) -> str:
    """Return the role that people can take over for a gate."""
    return roles[0] if roles else "approver"
