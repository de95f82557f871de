"""Read the kind of a follow-up run's item from the sentence that releases have stored for it.

The fact `planned-changes` has the kind nowhere else, and a new member would void approvals.
"""

from __future__ import annotations

import re
from typing import Final

_ITEM_ID: Final = re.compile(r".*\(id ([a-z-]+)-[0-9a-f]{8}\)", re.DOTALL)


def find_item_kind(text: str) -> str:
    """Return the kind in an item's id; empty if it has none."""
    match = _ITEM_ID.match(text)
    return match[1] if match else ""
