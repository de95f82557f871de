"""Declare the facts that gates show about managed instances and other consumers."""

from typing import Final, NotRequired, TypedDict

from drengine.actions.shapes.groups import MissingPartner

ROTATION_ENDS: Final = "rotates by itself; will not any more"
SERVICE_KEY_STAYS: Final = "of the service: left as it is"
"""Values of `InstanceToSwitch.protector`. Approvals are bound to them, so they never change."""


class InstanceToSwitch(TypedDict):
    """A managed instance that is switched to the target HSM.

    Attributes:
        protector: a remark, if the run leaves the TDE protector as it is or ends its rotation.
    """

    name: str
    role: str
    location: str
    databases: list[str]
    keys: list[str]
    protector: NotRequired[str]


class GroupToSwitch(TypedDict):
    """A failover group, or one instance alone. `PlannedGroup` describes the optional members."""

    name: str
    instances: list[InstanceToSwitch]
    written_off: NotRequired[MissingPartner]
    elsewhere: NotRequired[MissingPartner]
    unread: NotRequired[str]


class WriteOff(TypedDict):
    """The instances that the operator has declared permanently lost."""

    instances: list[str]
    reason: str | None


class GroupsToSwitch(TypedDict):
    """`planned-groups`: the managed instances of the plan."""

    target: str | None
    groups: list[GroupToSwitch]
    written_off: NotRequired[WriteOff]


class ConsumerToSwitch(TypedDict):
    """A consumer that the run switches.

    Attributes:
        kind: the title of its kind, for display.
        first: whether it is switched before the others.
        after_loss: whether its kind accepts another key once its HSM is lost; a `Switch`.
    """

    name: str
    kind: str
    location: str
    first: bool
    key: str
    after_loss: str


class ConsumerLeft(TypedDict):
    """A consumer that must be switched manually, and why."""

    name: str
    kind: str
    why: str


class ConsumersToSwitch(TypedDict):
    """`planned-consumers`. `unread` are the scopes that could not be searched."""

    target: str
    switched: list[ConsumerToSwitch]
    people: list[ConsumerLeft]
    unread: list[str]


class ConsumerKeys(TypedDict):
    """`consumer-keys`: whether the target HSM has the keys of the consumers.

    Attributes:
        activation: empty if the target doesn't exist.
        consumers: how many are to be switched.
        missing: a key version and its problem -> the names of its consumers.
        unlisted: true if the operator may not list the target's keys.
    """

    target: str
    is_source: bool
    activation: str
    purge_protection: bool
    consumers: int
    missing: dict[str, list[str]]
    unlisted: NotRequired[bool]


class EkmServers(TypedDict):
    """`sqlservers`: the SQL Servers that are to use the HSM through an EKM provider.

    Attributes:
        activation: empty if the HSM isn't found.
        instances: a description of each server, with its credentials.
        missing_keys: also empty if the HSM isn't active, or its keys can't be listed.
        unread: why its keys can't be listed.
        other_secondaries: the listed secondary replicas that a run for a primary replica leaves
            out; absent if there are none.
    """

    hsm: str
    activation: str
    instances: list[str]
    missing_keys: list[str]
    unread: str
    other_secondaries: NotRequired[list[str]]


class EkmKeyVersions(TypedDict):
    """`sqlserver-versions`: whether the HSM has the key versions that the SQL Servers list.

    Attributes:
        unusable: a sentence for each listed key that is missing or disabled.
        doubtful: a sentence for each whose versions are outside their dates, or partly disabled.
        unread: why the versions can't be listed.
    """

    hsm: str
    unusable: list[str]
    doubtful: list[str]
    unread: str


class EkmRoles(TypedDict):
    """`sqlserver-roles`: whether the SQL Servers have a role on their keys in the HSM.

    Attributes:
        checked: the servers that have a principal. Only `drengine.yaml` has principals.
        unchecked: the other servers.
        missing: a sentence for each server that lacks a role.
        unread: why the role assignments can't be listed.
    """

    hsm: str
    checked: list[str]
    unchecked: list[str]
    missing: list[str]
    unread: str


class KeyAttributeChange(TypedDict, total=False):
    """The attribute of a key version that a repair sets. The step chooses a date that is None."""

    enabled: bool
    exp: int | None
    nbf: int | None


class AccessRepair(TypedDict, total=False):
    """A request that restores access to a key: `grant`, `recover`, `change` or `endpoint`.

    Attributes:
        grant: [principal, scope] of a missing role assignment.
        recover: the name of a soft-deleted key.
        change: the URI of the key version that gets the `attributes`, or further `operations`.
        endpoint: the id of a private endpoint to create; with a `zone`, only its DNS record there.
    """

    grant: list[str]
    recover: str
    change: str
    attributes: KeyAttributeChange
    operations: list[str]
    endpoint: str
    zone: str


class TemporaryRole(TypedDict):
    """A local role that the operator has only during a run."""

    principal: str
    role: str
    scope: str


class PlannedRepairs(TypedDict, total=False):
    """`planned-repairs`: what a triage does because of its input `repair`; empty without it.

    Attributes:
        changes: the requests beyond those of `lost-access`, and the dates of these.
        consumers: the names of all that are known to regain access, or may.
        unsigned: the roles, subnets and zones of the repairs that no owner of the kit has signed.
        unknown: the principals that get a role, and that the inventory doesn't have.
    """

    changes: list[AccessRepair]
    operator_roles: list[TemporaryRole]
    consumers: list[str]
    unsigned: list[str]
    unknown: list[str]


class PlannedRevalidations(TypedDict):
    """`planned-revalidations`: the SQL Database servers whose key the run revalidates."""

    servers: list[str]


class LostAccess(TypedDict):
    """`lost-access`: why databases are inaccessible, and the requests that would fix that.

    Attributes:
        hsm: the HSM's name, followed by its state.
        inaccessible: the name of an instance -> SQL's reason code -> the number of databases.
    """

    hsm: str
    inaccessible: dict[str, dict[str, int]]
    to_send: list[AccessRepair]
