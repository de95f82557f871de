"""Compare a new key with the keys that it replaces: type, size, operations and exportability."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TypedDict

from drengine.model.cloud import KeyVersion


class KeyProperties(TypedDict):
    """What decides how well a key version is protected.

    Attributes:
        name: the key's name, or `NAME/VERSION`.
        kind: such as `RSA-HSM`. Empty if the version couldn't be read; the rest is then unknown.
        bits: the size of an RSA key; otherwise 0.
        curve: the curve of an EC key; otherwise empty.
        operations: the permitted key operations, sorted.
    """

    name: str
    kind: str
    bits: int
    curve: str
    operations: Sequence[str]
    exportable: bool


class KeyReplacement(TypedDict):
    """The key that a rotation switches to, and the protectors that it replaces."""

    new: KeyProperties
    old: Sequence[KeyProperties]


@dataclass(frozen=True, slots=True)
class KeyChange:
    """One difference between a new key and an old one. What is unknown counts as weaker."""

    text: str
    is_weaker: bool


def properties_of(key: KeyVersion) -> KeyProperties:
    """Return the properties of a key version. They are unknown for an entry of a version list."""
    return {
        "name": f"{key.name}/{key.version}",
        "kind": key.kty,
        "bits": key.bits,
        "curve": key.crv,
        "operations": sorted(key.key_ops),
        "exportable": key.exportable,
    }


def unknown_properties(name: str) -> KeyProperties:
    """Return the properties of a key that couldn't be read."""
    return {"name": name, "kind": "", "bits": 0, "curve": "", "operations": [], "exportable": False}


def is_hsm_protected(kind: str) -> bool:
    """Whether keys of a type stay inside an HSM, as opposed to software keys."""
    return kind.endswith("-HSM")


def find_changes(replacement: KeyReplacement) -> list[KeyChange]:
    """Return how the new key differs from each key that it replaces."""
    return [change for old in replacement["old"] for change in _compare(old, replacement["new"])]


def _compare(old: KeyProperties, new: KeyProperties) -> Iterator[KeyChange]:
    name = old["name"]
    if not old["kind"] or not new["kind"]:
        text = f"the new key may be weaker than {name}: one of the two could not be read"
        yield KeyChange(text, is_weaker=True)
        return
    if is_hsm_protected(old["kind"]) and not is_hsm_protected(new["kind"]):
        text = f"the new key is a software key ({new['kind']}), and {name} is {old['kind']}"
        yield KeyChange(text, is_weaker=True)
    elif old["kind"] != new["kind"]:
        yield KeyChange(f"the new key is {new['kind']}, and {name} is {old['kind']}", False)
    if old["bits"] != new["bits"]:
        text = f"the new key has {new['bits']} bits, and {name} has {old['bits']}"
        yield KeyChange(text, is_weaker=new["bits"] < old["bits"])
    if added := sorted({*new["operations"]} - {*old["operations"]}):
        text = f"the new key permits {', '.join(added)}, and {name} does not"
        yield KeyChange(text, is_weaker=True)
    if removed := sorted({*old["operations"]} - {*new["operations"]}):
        text = f"the new key does not permit {', '.join(removed)}, and {name} does"
        yield KeyChange(text, is_weaker=False)
    if new["exportable"] and not old["exportable"]:
        yield KeyChange(f"the new key may be exportable, and {name} is not", is_weaker=True)
    if old["exportable"] and not new["exportable"]:
        yield KeyChange(f"the new key is not exportable, and {name} is", is_weaker=False)
