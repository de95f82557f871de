"""Choose the tags of a new HSM: those that people give, then those of its source.

An inventory is written by an unattended job, and anyone who could tag the source has decided which
tags it records. So a tag isn't copied if it controls a run, or would make Azure refuse the HSM.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

MOST_TAGS: Final = 43
"""An HSM can have 50 tags, and a standby has 7 that start with `drengine-`.

Source: "Use tags to organize your Azure resources". The limit of 15 is that of a key.
"""

_OWN_PREFIX: Final = "drengine-"
_LONGEST_NAME: Final = 512
_LONGEST_VALUE: Final = 256
_FORBIDDEN: Final = "<>%&\\?/"
_FILE_FOR_AZ: Final = re.compile(r"@.*[/\\.]")


@dataclass(frozen=True, slots=True)
class ChosenTags:
    """The tags to send.

    Attributes:
        refused: for each given tag that is not sent, a sentence that says why.
        left_out: the same for the source's tags.
    """

    tags: dict[str, str]
    refused: list[str]
    left_out: list[str]


def choose_tags(given: object, of_source: object) -> ChosenTags:
    """Return the tags for a new HSM: first the given tags, then the tags of its source.

    A given tag replaces the source's tag of the same name, and removes it if its value is null. An
    argument that is not a mapping counts as no tags. A tag that is invalid or doesn't fit raises
    nothing, but is listed in the result. The source's `drengine-` tags are dropped silently.
    """
    chosen = ChosenTags({}, [], [])
    seen_names: set[str] = set()  # Azure compares names without case
    for tags, problems in ((given, chosen.refused), (of_source, chosen.left_out)):
        if not isinstance(tags, Mapping):
            continue
        is_of_source = problems is chosen.left_out
        for name, value in sorted(tags.items()):
            if name.lower() in seen_names or (is_of_source and _is_reserved(name)):
                continue
            seen_names.add(name.lower())
            if value is None:
                continue
            text = str(value) if type(value) is int else value
            problem = _find_problem(name, text)
            if not problem and len(chosen.tags) == MOST_TAGS:
                problem = f"an HSM has room for {MOST_TAGS} tags beside drengine's own"
            if problem:
                problems.append(f"{name[:40]!r}: {problem}")
            else:
                chosen.tags[name] = text
    return chosen


def _is_reserved(name: str) -> bool:
    return name.strip().lower().startswith(_OWN_PREFIX)


def _find_problem(name: str, value: object) -> str:
    """Return why a tag can't be sent; empty if it can."""
    if _is_reserved(name):
        return f"names that start with {_OWN_PREFIX} are reserved"
    if not name.strip() or len(name) > _LONGEST_NAME or set(name) & set(_FORBIDDEN):
        return f"a name has 1 to {_LONGEST_NAME} characters, and none of {_FORBIDDEN}"
    if not isinstance(value, str) or len(value) > _LONGEST_VALUE:
        return f"a value is a string of at most {_LONGEST_VALUE} characters"
    if not (name + value).isprintable():
        return "it has an invisible character"
    # The tags also appear in the az command that people can run instead of the step.
    if name.startswith(("-", "@")) or _FILE_FOR_AZ.match(value):
        return "az would read it as an option or a file name"
    return ""
