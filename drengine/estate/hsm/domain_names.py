"""Read from the name of a security domain file which HSM it is meant for."""

import re
from collections.abc import Collection
from typing import Final

_LABEL: Final = r"(?:sd|(?:security[-_. ]?)?domain)"
_HSM: Final = r"(?P<hsm>[a-z][a-z0-9-]{2,23}?)"
_EXTENSION: Final = r"(?:\.json|\.txt)?"
_ANY_ENDING: Final = r"(?:[-_. ].*)?"


def is_named_for(path: str, hsm: str) -> bool:
    """Return whether a file has exactly an HSM's name, as `NAME.json` or `NAME-SD.json` has."""
    # Any other addition, such as `-dev` or `-2`, may be part of another HSM's name.
    pattern = rf"({_LABEL}[-_. ])?{re.escape(hsm)}([-_. ]{_LABEL})?{_EXTENSION}"
    return re.fullmatch(pattern, _file_name(path), re.IGNORECASE) is not None


def is_named_for_another(path: str, own: Collection[str], listed: Collection[str] = ()) -> bool:
    """Return whether a file's name says that it has the security domain of another HSM.

    With a label, as in `NAME-SD.json`, that HSM need not be known: it may be purged, or in a
    subscription that can't be read. Without one, only the name of a listed HSM counts.

    Parameters:
        own: the lower-case names of the HSM and of its predecessors.
        listed: the names of the HSMs that Azure lists.
    """
    if any(is_named_for(path, hsm) for hsm in own):
        return False
    if any(is_named_for(path, hsm) for hsm in listed):
        return True
    labelled_hsm = _find_labelled_hsm(_file_name(path).lower())
    return labelled_hsm is not None and labelled_hsm not in own


def _file_name(path: str) -> str:
    return re.split(r"[/\\]", path)[-1]


def _find_labelled_hsm(file_name: str) -> str | None:
    """Return the name that stands beside a label such as `sd`; None if there is none."""
    if re.fullmatch(rf"{_LABEL}[^a-z]*{_EXTENSION}", file_name):
        return None  # "security" in `security-domain.json` is no HSM
    before_label = re.fullmatch(rf"{_HSM}[-_. ]{_LABEL}{_ANY_ENDING}", file_name)
    match = before_label or re.fullmatch(rf"{_LABEL}[-_. ]{_HSM}{_EXTENSION}", file_name)
    return match["hsm"] if match else None
