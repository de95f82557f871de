"""Declare the facts that gates show about the retirement and the rotation of keys."""

from typing import NotRequired, TypedDict


class VersionsToRetire(TypedDict):
    """`retiring`: the key versions that the plan retires.

    Attributes:
        whole: whether they are all versions of the key.
        linked: the managed instances that had one of them linked when the plan was made.
        standbys: the standbys that have one of them; absent if there are none.
    """

    key: str
    whole: bool
    versions: list[str]
    linked: list[str]
    standbys: NotRequired[list[str]]


class KeyGaps(TypedDict):
    """`key-gaps`: the unchecked scopes, which may hide a consumer of the key."""

    gaps: list[str]


class PairedVault(TypedDict):
    """One of the two vaults. `lets_in` says whether its firewall admits managed instances."""

    name: str
    location: str
    geography: str
    tenant: str
    purge_protection: bool
    lets_in: bool
    premium: bool


class VaultInstance(TypedDict):
    """An instance of the failover group.

    Attributes:
        protector: the URI of its TDE protector; empty if the service manages it.
        rotates: whether the protector has automatic rotation.
        vault: the vault in its region; empty if there is none.
    """

    name: str
    role: str
    location: str
    protector: str
    rotates: bool
    vault: str


class VaultKey(TypedDict):
    """A linked key: its newest version in the first vault, and its state in the second one."""

    name: str
    versions: int
    kind: str
    bits: int
    enabled: bool
    expires: int | None
    in_second: str


class NewKeyName(TypedDict):
    """The name of a new key.

    Attributes:
        taken_in, deleted_in: the vaults that have a key, or a deleted key, of that name.
        made_by: the runs that created these keys.
    """

    name: str
    made_by: list[str]
    taken_in: list[str]
    deleted_in: list[str]


class VaultPairState(TypedDict):
    """`vault-pair`. If a vault is in another tenant, `keys` is empty and `new_key` is None."""

    vaults: list[PairedVault]
    instances: list[VaultInstance]
    keys: list[VaultKey]
    new_key: NewKeyName | None
