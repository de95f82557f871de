"""Recognize a problem in the fact `abandoned-hsm`, where releases have stored only its sentence.

Approvals are bound to that fact, so it can get neither other words nor a new member.
"""

from __future__ import annotations

from typing import Final

UNKNOWN_ADMINISTRATORS: Final = "may administer it, and that run did not ask for that"


def is_about_administrators(problem: str) -> bool:
    """Whether a problem names principals that the abandoned run didn't make administrators."""
    return problem.endswith(UNKNOWN_ADMINISTRATORS)
