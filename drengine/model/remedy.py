"""Define what would give a consumer its key."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Remedy:
    """What would give a consumer its key.

    Attributes:
        advice: what would help, as a clause.
        command: the command that does it, or that shows more.
    """

    advice: str
    command: str
