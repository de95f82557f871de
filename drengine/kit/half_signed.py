"""Describe a version that lacks its second signature, because an earlier release asked for none."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from drengine.kit.outdated import losses
from drengine.kit.version import People, Version

SIGN_IT: Final = (
    "Another owner runs 'drengine people' with this release, reads the change and signs it. If the"
    " owners don't want that change, they sign it and then undo it in the next version."
)


@dataclass(frozen=True, slots=True)
class HalfSigned:
    """A change of runbooks that only one owner signed, because an earlier release allowed that.

    Attributes:
        before: the versions before the half-signed version.
        versions: the half-signed version, followed by the versions that it blocks.
    """

    before: tuple[Version, ...]
    versions: tuple[Version, ...]

    @property
    def version(self) -> Version:
        """The version that a second owner must sign."""
        return self.versions[0]

    def describe(self) -> str:
        """Return a message that names the version, and the removals that it blocks."""
        text = (
            f"version {self.version.number} changes runbooks, and one owner signed it with an"
            " earlier release. Until a second owner signs it, machines at version"
            f" {self.before[-1].number} accept no later version"
        )
        removals = [
            removal
            for earlier, later in pairwise(self.versions)
            for removal in _removals(earlier.content.people, later.content.people)
        ]
        if removals:
            text += f". There, these removals are NOT in effect: {'; '.join(removals)}"
        return text


def _removals(before: People, after: People) -> Iterator[str]:
    """Yield a description of each key or role that was lost or revoked."""
    yield from losses(before, after)
    for person in before.register.people:
        for key in person.keys:
            owner_and_key = after.register.owner_of(key.keyid)
            if owner_and_key is None:
                continue
            _, later_key = owner_and_key
            if key.revoked_ms is None and later_key.revoked_ms is not None:
                yield f"a key of {person.name} was revoked as compromised"
