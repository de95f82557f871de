"""The ways in which a rough lab is untidy, and which of them a seed chooses. Pure."""

import hashlib
from enum import StrEnum
from typing import Final

ALL: Final = "all"


class Rough(StrEnum):
    """One way in which Azure may differ from the ordinary lab."""

    LETTER_CASE = "letter-case"
    REGION_NAMES = "region-names"
    PORT = "port"
    REASON_NUMBERS = "reason-numbers"
    LATE_LOG = "late-log"
    SILENT_LOG = "silent-log"
    EMPTY_PAGES = "empty-pages"
    DELAYS = "delays"
    UNKNOWN_CODE = "unknown-code"
    ZERO_IDS = "zero-ids"
    OMITTED_KEY = "omitted-key"
    EMPTY_IDENTITIES = "empty-identities"
    REFUSED_INACCESSIBLE_LIST = "refused-inaccessible-list"
    REFUSED_VALIDATION = "refused-validation"
    REFUSED_LOG = "refused-log"
    REFUSED_GRAPH = "refused-graph"


_ALTERNATIVES: Final = (
    (Rough.LETTER_CASE,),
    (Rough.REGION_NAMES,),
    (Rough.PORT,),
    (Rough.REASON_NUMBERS,),
    (Rough.LATE_LOG, Rough.SILENT_LOG),
    (Rough.EMPTY_PAGES,),
    (Rough.DELAYS,),
    (Rough.UNKNOWN_CODE,),
    (Rough.ZERO_IDS,),
    (Rough.OMITTED_KEY, Rough.EMPTY_IDENTITIES),
    (
        Rough.REFUSED_INACCESSIBLE_LIST,
        Rough.REFUSED_VALIDATION,
        Rough.REFUSED_LOG,
        Rough.REFUSED_GRAPH,
    ),
)
"""A seed chooses at most one kind from each row."""


def draw(seed: int, topic: str) -> int:
    """Return a number that depends only on the seed and the topic, so it never changes."""
    return int.from_bytes(hashlib.sha256(f"{seed} {topic}".encode()).digest()[:4])


def choose_kinds(seed: int | None, named: str) -> tuple[Rough, ...]:
    """Return a lab's kinds: the named ones, or else about two thirds of the rows, by the seed.

    Parameters:
        named: kinds separated by commas, or `all` for one kind from every row.

    Raises:
        ValueError: a name isn't a kind.
    """
    names = named.lower().replace(",", " ").split()
    if names and names != [ALL]:
        return tuple(map(Rough, names))
    if names:
        rows = list(_ALTERNATIVES)
    else:
        rows = [row for row in _ALTERNATIVES if seed is not None and draw(seed, f"{row[0]}?") % 3]
    return tuple(row[draw(seed or 0, row[0]) % len(row)] for row in rows)
