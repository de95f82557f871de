"""Compare two listings of key versions, and decide whether a version can be used."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Literal

from drengine.common.canonical_json import encode, sha256_hex
from drengine.estate.azure_resources import KeyVersion, key_entry
from drengine.estate.consumers.key_problems import DISABLED, EXPIRED, NOT_VALID_YET
from drengine.estate.inventory import KeyEntry

VersionId = tuple[str, str]
"""The name of a key, and the id of one of its versions."""

Attribute = Literal["enabled", "nbf", "exp", "tags", "key_ops"]

VALIDITY: Final[tuple[Attribute, ...]] = ("enabled", "nbf", "exp")
"""The attributes that decide whether a version can be used. A list of versions has only these."""

_ATTRIBUTES: Final[tuple[Attribute, ...]] = (*VALIDITY, "tags", "key_ops")
_PUBLIC_PARTS: Final = ("n", "e", "crv", "x", "y")


@dataclass(frozen=True, slots=True)
class KeyComparison:
    """How the present key versions differ from the recorded ones. All ids are sorted.

    Attributes:
        recorded, present: the two listings.
        missing: the versions that are only recorded.
        extra: the versions that are only present.
        common: the versions that are in both listings. The other members are about these.
        changed: the attributes that differ, for each version that has any. An attribute that one
            side doesn't show is not compared.
        same_material: version -> whether its public keys are equal, if both sides show one.
        unread_material: the versions whose public key is recorded, but isn't shown now.
    """

    recorded: Mapping[VersionId, KeyEntry]
    present: Mapping[VersionId, KeyEntry]
    missing: tuple[VersionId, ...]
    extra: tuple[VersionId, ...]
    common: tuple[VersionId, ...]
    changed: Mapping[VersionId, tuple[Attribute, ...]]
    same_material: Mapping[VersionId, bool]
    unread_material: frozenset[VersionId]

    @property
    def other_material(self) -> list[VersionId]:
        """The versions that are known to have another public key."""
        return [version for version, is_same in self.same_material.items() if not is_same]

    def became_unusable(self, recorded_ms: int, now_ms: int) -> list[VersionId]:
        """Return the versions that were usable as recorded at `recorded_ms`, and aren't now."""
        return [
            version
            for version in self.common
            if why_unusable(self.present[version], now_ms)
            and not why_unusable(self.recorded[version], recorded_ms)
        ]

    def became_usable(self, recorded_ms: int, now_ms: int) -> list[VersionId]:
        """Return the versions that were unusable as recorded at `recorded_ms`, and work now."""
        return [
            version
            for version in self.common
            if why_unusable(self.recorded[version], recorded_ms)
            and not why_unusable(self.present[version], now_ms)
        ]


def compare_keys(
    recorded: Iterable[KeyEntry | KeyVersion], present: Iterable[KeyEntry | KeyVersion]
) -> KeyComparison:
    """Compare two complete listings, each from an inventory or from an HSM.

    A listing that could not be read is not an empty one, and must not be passed.
    """
    before, now = _index(recorded), _index(present)
    common = sorted(before.keys() & now.keys())
    changed = {}
    same_material = {}
    unread_material = set()
    for version in common:
        old, new = before[version], now[version]
        attributes = _changed_attributes(old, new)
        if attributes:
            changed[version] = attributes
        if _shows_material(old) and _shows_material(new):
            same_material[version] = _is_same_material(old, new)
        elif _shows_material(old):
            unread_material.add(version)
    return KeyComparison(
        recorded=before,
        present=now,
        missing=tuple(sorted(before.keys() - now.keys())),
        extra=tuple(sorted(now.keys() - before.keys())),
        common=tuple(common),
        changed=changed,
        same_material=same_material,
        unread_material=frozenset(unread_material),
    )


def why_unusable(key: KeyVersion | KeyEntry, now_ms: int) -> str:
    """Return why SQL refuses a key version; empty if it accepts it."""
    if isinstance(key, KeyVersion):
        is_enabled, begins, expires = key.enabled, key.nbf, key.exp
    else:
        is_enabled, begins, expires = key.get("enabled", True), key.get("nbf"), key.get("exp")
    now = now_ms // 1000
    if not is_enabled:
        return DISABLED
    if expires is not None and expires <= now:
        return EXPIRED
    if begins is not None and begins > now:
        return NOT_VALID_YET
    return ""


def public_digest(key: KeyVersion | KeyEntry) -> str:
    """Return the SHA-256 of a key's public part as canonical JSON; empty if it has none."""
    if isinstance(key, KeyVersion):
        parts = {part: getattr(key, part) for part in _PUBLIC_PARTS if getattr(key, part)}
    elif key.get("public_sha256"):
        return key["public_sha256"]
    else:
        parts = _public_parts(key)
    return sha256_hex(encode(parts)) if parts else ""


def _index(keys: Iterable[KeyEntry | KeyVersion]) -> dict[VersionId, KeyEntry]:
    entries = (_as_entry(key) if isinstance(key, KeyVersion) else key for key in keys)
    return {(str(entry["name"]), str(entry["version"])): entry for entry in entries}


def _as_entry(key: KeyVersion) -> KeyEntry:
    entry = key_entry(key)
    if not key.kty:  # it comes from a list of versions, which shows neither of these
        del entry["tags"], entry["key_ops"]
    return entry


def _changed_attributes(old: KeyEntry, new: KeyEntry) -> tuple[Attribute, ...]:
    return tuple(
        name
        for name in _ATTRIBUTES
        if name in old and name in new and _comparable(old, name) != _comparable(new, name)
    )


def _comparable(key: KeyEntry, name: Attribute) -> object:
    if name == "key_ops":
        return sorted(key["key_ops"])
    if name == "tags":
        return key["tags"] or {}
    return key[name]


def _public_parts(key: KeyEntry) -> dict[str, object]:
    return {part: key.get(part) for part in _PUBLIC_PARTS if key.get(part)}


def _shows_material(key: KeyEntry) -> bool:
    return bool(key.get("public_sha256")) or any(map(key.get, _PUBLIC_PARTS))


def _is_same_material(old: KeyEntry, new: KeyEntry) -> bool:
    if old.get("public_sha256") or new.get("public_sha256"):
        return public_digest(old) == public_digest(new)
    return _public_parts(old) == _public_parts(new)
