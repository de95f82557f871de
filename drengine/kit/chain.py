"""Decide which versions of a kit count, as in the root rotation of The Update Framework.

A version counts only if owners of the one before it have signed it. Files count by their content,
never by their names, so the conflicting copy that a sync tool leaves is noticed as a fork.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TypeAlias

from drengine.ceremony.documents.spoken import compare_words
from drengine.errors import KitRefused, KitUnavailable
from drengine.kit.version import OWNER, Content, Version, read_version
from drengine.model.findings import counted

Chain: TypeAlias = tuple[Version, ...]
"""Verified versions, from the first to the newest."""

Skip: TypeAlias = Callable[[str, str], None]
"""Gets the name of a file that is not used, and the reason."""


def signatures_needed(before: Content, after: Content) -> int:
    """Return how many owners must sign a change."""
    return min(2, len(before.people.with_role(OWNER))) if after.people != before.people else 1


def why_not_after(previous: Version | None, version: Version) -> str:
    """Return why a version doesn't follow `previous`; empty if it does."""
    expected = (previous.number + 1, previous.digest) if previous else (1, "")
    if (version.number, version.previous) != expected:
        return "it doesn't follow a version of this kit"
    before = (previous or version).content
    needed, signed = signatures_needed(before, version.content), version.signed_by(before.people)
    if len(signed) < needed:
        return f"it needs the signature of {counted(needed, 'owner')}, and has {len(signed)}"
    return version.content.people.problem()


def read_versions(files: Iterable[tuple[str, bytes]], skip: Skip) -> dict[str, Version]:
    """Return the versions in files by file name, unverified."""
    found = {}
    for name, data in files:
        try:
            found[name] = read_version(data)
        except ValueError as error:
            skip(name, f"it is not a version ({error})")
    return found


def with_words(versions: Iterable[Version], words: str) -> Version | None:
    """Return the version whose fingerprint someone typed."""
    by_digest = {version.digest: version for version in reversed(list(versions))}
    return by_digest.get(compare_words(words, by_digest, accept_digits=True).digest)


def first_digest(versions: Mapping[str, Version], version: Version) -> str:
    """Return the digest of the first version before this one, which is the kit's id."""
    by_digest = {one.digest: one for one in versions.values()}
    while version.previous in by_digest:
        version = by_digest[version.previous]
    return version.digest


def follow(versions: Mapping[str, Version], kit_id: str, skip: Skip) -> Chain:
    """Return the chain that starts with the version whose digest is `kit_id`; it may be empty.

    Raises:
        KitRefused: two different versions with one number are both validly signed.
    """
    chain: list[Version] = []
    left = dict(versions)
    names = [name for name, one in left.items() if one.digest == kit_id]
    while names:
        valid: dict[str, str] = {}
        for name in names:
            if why := why_not_after(chain[-1] if chain else None, left.pop(name)):
                skip(name, why)
            else:
                valid[versions[name].digest] = name
        if len(valid) > 1:
            raise KitRefused(
                f"the kit is forked: {' and '.join(valid.values())} are both signed as version"
                f" {len(chain) + 1}",
                hint="Ask the owners which one they signed, remove the other, and find out who"
                " wrote it.",
            )
        chain += [versions[name] for name in valid.values()]
        names = [name for name, one in left.items() if one.previous in valid]
    for name in left if chain else ():
        skip(name, "it doesn't follow a version of this kit")
    return tuple(chain)


def continued(seen: Chain, versions: Mapping[str, Version], skip: Skip) -> Chain:
    """Return the kit's chain, which must contain every version that this machine has seen.

    Raises:
        KitUnavailable: there is no version, as in the mount point of an unmounted share.
        KitRefused: the kit is foreign, forked or older.
    """
    repair = "'drengine explain kit' says how to repair a kit from this machine's copy."
    if not versions:
        hint = f"Check the address, and that a share is mounted. {repair}"
        raise KitUnavailable("there is no kit at this address any more", hint=hint)
    chain, hint = follow(versions, seen[0].digest, skip), f"Tell the owners. {repair}"
    if not chain:
        raise KitRefused(
            "the kit is foreign: its first version isn't the one that this machine knows",
            hint=f"If the owners have started a new kit, give its words with --words. {repair}",
        )
    for ours, theirs in zip(seen, chain, strict=False):
        if ours.digest != theirs.digest:
            text = f"its version {ours.number} isn't the one that this machine has seen"
            raise KitRefused(f"the kit is forked: {text}", hint=hint)
    if len(chain) < len(seen):
        text = f"it ends with version {len(chain)}, and this machine has seen version {len(seen)}"
        raise KitRefused(f"the kit is older than it was: {text}", hint=hint)
    return chain
