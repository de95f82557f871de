"""Compare a new key with the keys that it replaces: type, size, operations and exportability."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NotRequired, TypedDict

from drengine.estate.azure_resources import KeyVersion

WRAP_OPERATIONS: Final = frozenset({"unwrapKey", "wrapKey"})
"""What SQL and every other service that encrypts with a customer's key needs of it."""

_TRANSFER_OPERATIONS: Final = frozenset({"export", "import"})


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
    """The key that a rotation switches to, and the keys in use that it replaces.

    Attributes:
        existing_version: the id of the new version, if it was there before the run.
    """

    new: KeyProperties
    old: Sequence[KeyProperties]
    existing_version: NotRequired[str]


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


def _algorithm(key: KeyProperties) -> str:
    return key["kind"].removesuffix("-HSM")


def is_unfit_for(new: KeyProperties, old: KeyProperties) -> bool:
    """Whether the consumers of `old` are known to be unable to use `new`."""
    if not old["kind"] or not new["kind"]:
        return False
    if _algorithm(old) != _algorithm(new):
        return True
    return not WRAP_OPERATIONS.intersection(old["operations"]).issubset(new["operations"])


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
        text = f"the new key is {new['kind']}, and {name} is {old['kind']}"
        yield KeyChange(text, is_weaker=_algorithm(old) != _algorithm(new))
    if _algorithm(old) == _algorithm(new) and old["bits"] != new["bits"]:
        text = f"the new key has {new['bits']} bits, and {name} has {old['bits']}"
        yield KeyChange(text, is_weaker=new["bits"] < old["bits"])
    if added := sorted({*new["operations"]} - {*old["operations"]}):
        text = f"the new key permits {', '.join(added)}, and {name} does not"
        yield KeyChange(text, is_weaker=True)
    if removed := sorted({*old["operations"]} - {*new["operations"]}):
        text = f"the new key does not permit {', '.join(removed)}, and {name} does"
        yield KeyChange(text, is_weaker=not _TRANSFER_OPERATIONS.issuperset(removed))
    if new["exportable"] and not old["exportable"]:
        yield KeyChange(f"the new key may be exportable, and {name} is not", is_weaker=True)
    if old["exportable"] and not new["exportable"]:
        yield KeyChange(f"the new key is not exportable, and {name} is", is_weaker=False)
