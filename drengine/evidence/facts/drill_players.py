"""Say which person decided on a drill's page in place of a simulated approver.

The drill signs such a decision with the simulated approver's key, so only the signed reason can
carry the person's name.
"""

import re
from typing import Final

_PLAYER: Final = re.compile(r"(?P<name>.+?) on the page(: |\Z)")


def format_player_reason(name: str, reason: str) -> str:
    """Return the reason to store for a person's decision."""
    return f"{name} on the page: {reason}".rstrip(": ")


def find_player(stored_reason: str) -> str:
    """Return the name in a reason of `format_player_reason`; empty for any other reason."""
    match = _PLAYER.match(stored_reason)
    return match["name"] if match else ""
