"""Decide whether an HSM can provide a key that is listed for a SQL Server instance."""

from collections.abc import Sequence
from dataclasses import dataclass

from drengine.common.text import format_names
from drengine.estate.azure_resources import KeyVersion
from drengine.estate.differences.keys import why_unusable


@dataclass(frozen=True, slots=True)
class KeyProblem:
    """What is wrong with a listed key, and whether that certainly keeps the instance from it."""

    text: str
    is_certain: bool


def find_key_problem(listed: str, versions: Sequence[KeyVersion], now_ms: int) -> KeyProblem | None:
    """Return why an instance can't or may not be able to use a listed key; None if it can.

    A name without a version stands for the version that was the newest when the instance opened
    the key. Only the instance knows which that was.

    Parameters:
        listed: `NAME` or `NAME/VERSION`.
        versions: all versions of that key in the HSM.
    """
    _, _, version = listed.partition("/")
    candidates = [key for key in versions if version in ("", key.version.lower())]
    if not candidates:
        return KeyProblem(f"{listed} is missing", is_certain=True)
    if not any(key.enabled for key in candidates):
        return KeyProblem(f"{listed} is disabled", is_certain=True)
    # Outside its dates, a version may still unwrap the keys of existing databases.
    reasons = {f"{key.name}/{key.version}": why_unusable(key, now_ms) for key in candidates}
    texts = [f"{name} {reason}" for name, reason in reasons.items() if reason]
    return KeyProblem(format_names(texts), is_certain=False) if texts else None
