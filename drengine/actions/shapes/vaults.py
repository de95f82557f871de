"""Declare the two Key Vault vaults of a failover group: `keyvault.pair`."""

from typing import NotRequired, TypedDict

from drengine.actions.shapes.groups import FailoverGroupName, PlannedDatabase
from drengine.estate.hsm.key_properties import KeyReplacement


class PlannedVault(TypedDict):
    """A vault. `uses_roles` says whether it uses Azure RBAC, and not access policies."""

    id: str
    name: str
    uri: str
    uses_roles: bool


class VaultProtector(TypedDict):
    """The TDE protector of an instance at the time of planning."""

    uri: str
    auto_rotation: bool


class VaultGroupMember(TypedDict):
    """A managed instance that takes its protector from a vault.

    Attributes:
        role: `Primary` or `Secondary`.
        linked: the URIs of its linked keys.
        vault: the URI of the vault in its region; empty if neither vault is there.
    """

    id: str
    name: str
    resource_group: str
    location: str
    principals: list[str]
    role: str
    databases: list[PlannedDatabase]
    linked: list[str]
    protector: VaultProtector
    vault: str


class VaultGroup(TypedDict):
    """The failover group whose instances use the two vaults. Its `id` is `fog:NAME`."""

    name: str
    id: str
    failover_group: FailoverGroupName
    members: list[VaultGroupMember]


class PlannedVaultPair(TypedDict):
    """Two vaults, a failover group, and the keys that the group uses from the first vault.

    Attributes:
        key: the name of the primary's protector.
        keys: that name, and those of the other keys that are linked from the first vault.
        new_key: the name of the new protector; empty unless the run rotates to one.
        validity_seconds, operations: how long the new key is valid, and what it permits.
        replacement: the new key and the protectors, if its type and size are known.
    """

    first: PlannedVault
    second: PlannedVault
    group: VaultGroup
    key: str
    keys: list[str]
    new_key: str
    validity_seconds: NotRequired[int | None]
    operations: NotRequired[list[str]]
    replacement: NotRequired[KeyReplacement]
