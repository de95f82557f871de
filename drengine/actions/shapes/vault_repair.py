"""Declare the plan and the gate's fact of a vault's repair."""

from typing import Any, NotRequired, TypedDict

from drengine.actions.shapes.consumer_facts import AccessRepair


class VaultConsumers(TypedDict):
    """A Key Vault vault, and the running consumers of its keys.

    Attributes:
        resource_id: empty if the vault wasn't found.
        identities: principals with access that are known not to be Entra groups.
        stopped: the ids of the stopped instances that use it.
        gaps: the scopes that may hide further consumers; `subscriptions`: how many were searched.
        gap_causes: the cause of each gap.
        has_deadline: whether a consumer that auto-heals may lack its key.
    """

    resource_id: str
    consumers: list[dict[str, Any]]
    identities: list[str]
    stopped: list[str]
    gaps: list[str]
    gap_causes: NotRequired[dict[str, dict[str, str]]]
    subscriptions: int
    has_deadline: NotRequired[bool]


class VaultOutlook(TypedDict):
    """The fact `vault-state`: whether a repair can help.

    Attributes:
        for_people: [id, text, advice] of each cause that no run removes.
        needed_teams: who must act before this account can send a repair.
        regaining: the consumers that are left out, but gain from a shared repair.
        unproved: the consumers that get a grant, although a group may give them access.
        unproved_grants: [name, subscription] of all whose grant isn't proved to be needed.
        without_grant: the resources that name a key, and to which no run gives a grant.
    """

    why_unknown: str
    is_silent: bool
    has_work: bool
    for_people: list[list[str]]
    needed_teams: NotRequired[list[str]]
    regaining: NotRequired[list[str]]
    unproved: NotRequired[list[str]]
    unproved_grants: NotRequired[list[list[str]]]
    without_grant: NotRequired[list[str]]


class VaultPresence(TypedDict):
    """The fact `vault-presence`."""

    is_deleted: bool


class VaultChange(AccessRepair, total=False):
    """A request to a vault. `recover` and `change` are as for an HSM.

    Attributes:
        undelete: when the vault was deleted.
        vault_grant: [principal, the resource id of a key] of a missing Azure role.
        vault_policy: the principal whose access policy lacks a permission.
        permissions: those that the policy gets, if they are more than get, wrapKey and unwrapKey.
    """

    undelete: str
    vault_grant: list[str]
    vault_policy: str
    permissions: list[str]


class VaultRepairs(TypedDict):
    """The fact `vault-repairs`.

    Attributes:
        vault: its host.
        causes: what was found, as clauses.
        consumers: the names of those that regain access.
    """

    vault: str
    causes: list[str]
    changes: list[VaultChange]
    consumers: list[str]
