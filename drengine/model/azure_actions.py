"""Decide whether Azure role assignments allow an action."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from drengine.model.cloud import Permission


def lacking(permissions: Sequence[Permission], actions: Iterable[str]) -> list[str]:
    """Return the actions that none of the caller's role assignments allows."""
    return [
        action
        for action in actions
        if not any(_allows(permission, action) for permission in permissions)
    ]


def _allows(permission: Permission, action: str) -> bool:
    return _matches_any(action, permission.actions) and not _matches_any(
        action, permission.not_actions
    )


def _matches_any(action: str, patterns: Iterable[str]) -> bool:
    return any(
        re.fullmatch(_pattern_to_regex(pattern), action, re.IGNORECASE) for pattern in patterns
    )


def _pattern_to_regex(pattern: str) -> str:
    # `/*/` also matches no segment: Managed Identity Operator has only `…/*/assign/action`.
    return re.escape(pattern).replace(r"/\*/", "/(?:.*/)?").replace(r"\*", ".*")
