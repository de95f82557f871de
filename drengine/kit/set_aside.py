"""Describe versions that only an earlier release accepts, because one owner changed runbooks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from drengine.kit.outdated import losses
from drengine.kit.version import People, Version


@dataclass(frozen=True, slots=True)
class SetAside:
    """Versions that don't count, although they follow `base` under the earlier rule."""

    base: Version
    versions: tuple[Version, ...]

    def has(self, version: Version) -> bool:
        """Return whether a version is one of them."""
        return any(member.digest == version.digest for member in self.versions)

    def open_removals(self, chain: Sequence[Version] = ()) -> list[str]:
        """Return the removals in these versions that a chain hasn't repeated."""
        later = [version for version in chain if version.number > self.base.number]
        repeated = self._removals(later)
        return [removal for removal in self._removals(self.versions) if removal not in repeated]

    def describe(self, chain: Sequence[Version] = ()) -> str:
        """Return what happened, and which removals are not in effect for that reason."""
        text = (
            f"version {self.base.number + 1} was signed with an earlier release, and changes"
            " runbooks with one signature, so it and the versions that follow it don't count"
        )
        if removals := self.open_removals(chain):
            text += f". These removals are NOT in effect: {'; '.join(removals)}"
        return text

    def remedy(self, *, is_in_kit: bool = True) -> str:
        """Return what the owners must do. The files' names may since have gone to new versions."""
        repeat = "repeat these changes with 'drengine people' and 'drengine init', removals first"
        if not is_in_kit:
            return f"Two owners {repeat}."
        return (
            "Upgrade every machine to this release. Then remove"
            f" versions/{self.base.number + 1:06}.json and all later versions from the kit, have"
            f" two owners {repeat}, and commit drengine.yaml and its lock."
        )

    def _removals(self, versions: Sequence[Version]) -> list[str]:
        before = self.base.content.people
        each = (_removals_between(before, version.content.people) for version in versions)
        return list(dict.fromkeys(removal for removals in each for removal in removals))


def _removals_between(before: People, after: People) -> Iterator[str]:
    yield from losses(before, after)
    for person in before.register.people:
        for key in person.keys:
            later = after.register.owner_of(key.keyid)
            if later and key.revoked_ms is None and later[1].revoked_ms is not None:
                yield f"a key of {person.name} was revoked as compromised"
