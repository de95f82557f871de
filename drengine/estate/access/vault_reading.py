"""Hold what Resource Manager shows of a Key Vault vault: its state, and who may use its keys."""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from drengine.common.azure_ids import is_same_id
from drengine.estate.azure_resources import KEY_USE


def name_permissions(permissions: Collection[str] = KEY_USE) -> str:
    """Return the permissions of a consumer's access policy, for a sentence."""
    further = sorted(set(permissions) - set(KEY_USE))
    return f"{', '.join(['get', *further])}, wrapKey and unwrapKey"


@dataclass(frozen=True, slots=True)
class VaultResource:
    """A vault that exists.

    Attributes:
        uses_roles: whether Azure roles decide about access. Its policies are then ignored.
        policies: object id in lower case -> the permissions of its access policy, by `keys`,
            `secrets` and so on. Entries with an application id are left out.
        network, public_access, private_endpoints: as for an HSM.
        unapproved_endpoints: the id of each other endpoint -> the status of its connection.
        connections: the id of each of those -> that of its connection.
    """

    id: str
    name: str
    location: str
    tenant: str
    uses_roles: bool = False
    purge_protection: bool = False
    soft_delete_days: int = 90
    policies: dict[str, dict[str, list[str]]] = field(default_factory=dict)
    network: dict[str, Any] = field(default_factory=dict)
    public_access: str = ""
    private_endpoints: tuple[str, ...] = ()
    unapproved_endpoints: dict[str, str] = field(default_factory=dict)
    tags: dict[str, str] = field(default_factory=dict)
    connections: dict[str, str] = field(default_factory=dict)

    @property
    def is_in_perimeter(self) -> bool:
        """Whether a network security perimeter decides in place of its firewall."""
        return self.public_access.lower() == "securedbyperimeter"

    def key_scope(self, key: str) -> str:
        """Return the scope of a role assignment on one key."""
        return f"{self.id}/keys/{key}"

    def policy_allows(self, principal: str, permissions: tuple[str, ...] = KEY_USE) -> bool:
        """Whether a principal's own access policy has these key permissions."""
        entry = self.policies.get(principal.lower(), {})
        granted = {permission.lower() for permission in entry.get("keys", ())}
        return "all" in granted or granted.issuperset(map(str.lower, permissions))


@dataclass(frozen=True, slots=True)
class DeletedVault:
    """A soft-deleted vault. Azure doesn't show its permission model, policies or firewall.

    Attributes:
        tenant: that of the session, because Azure doesn't show it either.
        lacks_group: its resource group was deleted, too.
    """

    id: str
    name: str
    location: str
    deletion_date: str
    scheduled_purge_date: str
    tags: dict[str, str] = field(default_factory=dict)
    tenant: str = ""
    lacks_group: bool = False


@dataclass(frozen=True, slots=True)
class VaultRole:
    """An Azure role assignment that lets a principal use a vault's keys, or may do so.

    Attributes:
        is_certain: it is a built-in role for keys, without a condition.
        may_be_group: Azure shows its principal as a group, or doesn't show its type.
        role: the GUID of its definition.
    """

    principal: str
    scope: str
    is_certain: bool = True
    may_be_group: bool = False
    role: str = ""

    def covers(self, scope: str) -> bool:
        """Whether it applies at a scope in the vault. A management group's id is no prefix."""
        is_above_subscriptions = not self.scope.lower().startswith("/subscriptions/")
        return is_above_subscriptions or f"{scope}/".lower().startswith(f"{self.scope}/".lower())


@dataclass(frozen=True, slots=True)
class KeyCopy:
    """A key version with the same name and version id in another vault, which SQL has linked.

    Attributes:
        uri: that of the version that is missing.
        is_proved: SQL shows the same thumbprint for both.
    """

    uri: str
    vault: str
    is_proved: bool


@dataclass(frozen=True, slots=True)
class VaultRead:
    """What was read of a vault. If it is neither live nor deleted, `why_unknown` says why.

    Attributes:
        was_turned_away: Resource Manager refused the search, so it may show the vault.
        roles: only read if the vault uses roles.
        roles_unread: why they couldn't be listed.
        copies: only searched for keys that were purged.
        was_deleted: a run has found it deleted, which loses its role assignments.
        has_lost_grants: a consumer's grant is proved missing, or was when a run began.
        is_in_other_tenant: it wasn't found, and its host refuses this tenant's token.
    """

    live: VaultResource | None = None
    deleted: DeletedVault | None = None
    why_unknown: str = ""
    roles: tuple[VaultRole, ...] = ()
    roles_unread: str = ""
    copies: tuple[KeyCopy, ...] = ()
    was_deleted: bool = False
    has_lost_grants: bool = False
    is_in_other_tenant: bool = False
    was_turned_away: bool = False

    @property
    def id(self) -> str:
        """The vault's resource id; empty if it wasn't found."""
        vault = self.live or self.deleted
        return vault.id if vault else ""

    def roles_on(self, key: str) -> list[VaultRole]:
        """Return the assignments that apply to a key; to all keys if its name is empty."""
        scope = self.live.key_scope(key) if self.live and key else self.id
        return [role for role in self.roles if role.covers(scope)]

    def grants(self, principal: str, key: str, permissions: tuple[str, ...] = KEY_USE) -> bool:
        """Whether a principal's own policy or built-in role lets it use a key."""
        if self.live is None:
            return False
        if not self.live.uses_roles:
            return self.live.policy_allows(principal, permissions)
        own = (role for role in self.roles_on(key) if is_same_id(role.principal, principal))
        return any(role.is_certain for role in own)
