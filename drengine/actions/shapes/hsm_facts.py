"""Declare the facts that gates show about an HSM, its security domain and its roles."""

from typing import NotRequired, TypedDict

from drengine.actions.shapes.placement import EarlierRestore


class PlannedCopy(TypedDict):
    """`planned`: the main inputs of the plan. Each is None if the runbook lacks it.

    Attributes:
        backup: the folder to restore; None if the run takes a new backup.
        storage: the reference to a SAS, or the resource id of the backup identity.
        has_keys: present if the target is an adopted HSM that keeps its keys: nothing is restored.
    """

    source: str | None
    target: str | None
    resource_group: str | None
    location: str | None
    backup: str | None
    container: str | None
    storage: str
    has_keys: NotRequired[bool]


class SoftDeletion(TypedDict):
    """A soft-deleted HSM, as `DeletedHsm` describes it."""

    name: str
    location: str
    deletion_date: str
    scheduled_purge_date: str
    purge_protection: bool
    hsm_id: str


class HsmState(TypedDict):
    """An HSM as Resource Manager shows it. One that doesn't exist has only `name` and `exists`.

    Attributes:
        run_tag: the id of the run that created it; else empty.
        bypass, default_action: the settings of its firewall.
    """

    name: str
    exists: bool
    id: NotRequired[str]
    uri: NotRequired[str]
    location: NotRequired[str]
    provisioning: NotRequired[str]
    activation: NotRequired[str]
    purge_protection: NotRequired[bool]
    soft_delete_days: NotRequired[int]
    run_tag: NotRequired[str]
    tenant: NotRequired[str]
    bypass: NotRequired[str]
    default_action: NotRequired[str]
    public_access: NotRequired[str]


class ReplacedSource(TypedDict):
    """`source-replaced`: the HSM that has taken the source's name, by positive evidence.

    Attributes:
        replaced_at: when it was created; empty if unknown.
        evidence: a clause about that HSM, such as "it is not activated".
    """

    name: str
    replaced_at: str
    evidence: str


class SuspectedReplacement(TypedDict):
    """`source-suspect`: the HSM that has, or may have, taken the source's name.

    Attributes:
        description: a sentence on what happened, and how that is known.
        confirmation: how to get positive evidence; empty if there is some.
    """

    is_certain: bool
    description: str
    confirmation: str


class EmptyRebuild(TypedDict):
    """`source-empty-rebuild`: an HSM under the source's name that a run has left inactive."""

    created_at: str


class SourceHsm(HsmState):
    """`source-hsm`: the HSM whose keys are recovered or copied.

    Attributes:
        candidate_has_name: present if the plan adopts a candidate that has the source's name.
    """

    soft_deleted: SoftDeletion | None
    candidate_has_name: NotRequired[bool]


class TargetHsm(HsmState):
    """`target-hsm`: the HSM that receives the keys. Only old journals have `provisioning`."""

    provisioned: NotRequired[bool]


class HsmToUndelete(TypedDict):
    """`deleted-hsm`: an HSM that was soft-deleted when the plan was made.

    Attributes:
        deleted_by: the caller in the activity log; empty if that is unknown.
        lost_group: its resource group, if that was deleted too.
        state, activation: empty unless the HSM exists again.
        unknown: why its state can't be read.
    """

    name: str
    soft_deleted: SoftDeletion | None
    deleted_by: str
    lost_group: str
    state: str
    activation: str
    unknown: NotRequired[str]


class HsmToAdopt(TypedDict, total=False):
    """`abandoned-hsm`: the HSM that an earlier run left. It is empty if the plan adopts none.

    Attributes:
        run, ended: that run's id, and how and when it ended.
        domain: the SHA-256 of the uploaded security domain; empty if it has none.
        reason, restore, keeps_keys, has_switched: as in `AbandonedHsm`.
        problems: why it can't be adopted.
    """

    name: str
    id: str
    created_at: str
    run: str
    ended: str
    reason: str
    administrators: list[str]
    domain: str
    restore: EarlierRestore
    keeps_keys: bool
    has_switched: bool
    activation: str
    purge_protection: bool
    problems: list[str]


class ReplacedRestore(TypedDict, total=False):
    """`replaced-restore`: empty unless the target has keys from a cancelled run's restore.

    Attributes:
        why_not: why this run's restore may not replace them; empty if it may.
    """

    why_not: str


class CandidateHsm(TypedDict, total=False):
    """`candidate-hsm`: an HSM that somebody else created. It is empty if the plan adopts none.

    Attributes:
        creator: empty if Azure doesn't report it.
        predates_loss: it was created before the input `incident_at`.
        tags: without those of drengine.
        stage: a `Stage`.
        network: its firewall settings and private endpoints.
        compared_with: what the next three members come from; empty if nothing is recorded.
        strangers: the administrators that the lost HSM didn't have, except the operator.
        new_principals: those with another role that the lost HSM didn't know.
        new_network: the parts of `network` that the lost HSM didn't have.
        problems: why it can't be adopted.
    """

    name: str
    id: str
    tenant: str
    creator: str
    created_at: str
    predates_loss: bool
    tags: dict[str, str]
    stage: str
    administrators: list[str]
    network: list[str]
    compared_with: str
    strangers: list[str]
    new_principals: list[str]
    new_network: list[str]
    problems: list[str]


class FailbackTarget(TypedDict):
    """`original-hsm`: the HSM that a failback returns to.

    Attributes:
        source: the production HSM.
        planned, alive: whether it existed when the plan was made, and whether it exists now.
        problems: why it can't be the target.
        is_newer: whether it was created after the production HSM.
        without_identity: those of the two HSMs that lack the backup identity.
        identities: the name of each HSM -> the resource ids of its identities.
        unknown: why its state can't be read.
    """

    name: str
    source: str
    planned: bool
    alive: bool
    location: str
    id: str
    soft_deleted: SoftDeletion | None
    problems: list[str]
    is_newer: bool
    without_identity: list[str]
    identities: dict[str, list[str]]
    unknown: NotRequired[str]


class ExchangeKey(TypedDict):
    """`exchange-key`: the thumbprint is empty unless the target waits for a security domain."""

    x5t_256: str


class BlobOrigin(TypedDict, total=False):
    """The ceremony that created a restore blob. Without a transcript, only `form` is known.

    Attributes:
        transcript: its SHA-256; empty if none was attached.
        custodians, signed: who contributed a share, and who of them signed.
        deviations: the first of the `deviation_count` deviations.
    """

    form: str
    transcript: str
    required: int
    custodians: list[str]
    signed: list[str]
    deviations: list[str]
    deviation_count: int


class DeliveredBlob(TypedDict, total=False):
    """`restore-blob`: the encrypted security domain to upload. It is empty if none was delivered.

    Attributes:
        step: the step to which it was delivered.
        exchange: the thumbprint of the key to which it is encrypted.
    """

    step: str
    sha256: str
    size: int
    exchange: str
    made: BlobOrigin


class RoleRow(TypedDict):
    """A local role assignment. `planned-grants` is a list of them.

    Attributes:
        role: the GUID of the role's definition.
        of: the planned consumers that have the principal as their identity.
    """

    principal: str
    role: str
    scope: str
    of: list[str]


class TurnedBack(TypedDict, total=False):
    """`turned-back`: how the target differs from the inventory; empty without an inventory.

    Attributes:
        returned_roles, missing_roles: the HSM-wide roles that only the target has, and those that
            only the inventory has. Absent if they were not compared.
        returned_keys, missing_keys: the same for usable key versions, as `NAME/VERSION`.
        unread: why the comparison is incomplete.
    """

    hsm: str
    inventory_at: str
    returned_roles: list[RoleRow]
    missing_roles: list[RoleRow]
    returned_keys: list[str]
    missing_keys: list[str]
    unread: str


class BackupIdentity(TypedDict):
    """`backup-identity`: the managed identity that accesses the backups; empty strings for none.

    Attributes:
        principal: its object id; also empty if it can't be read.
        unread_status: the HTTP status with which that read failed; 0 if it had no response.
    """

    name: str
    principal: str
    unread_status: NotRequired[int]


class RestoredRoles(TypedDict, total=False):
    """`restored-roles` and `standby-roles`: the role assignments that an inventory records.

    `standby-roles` is empty unless the plan attaches a standby.

    Attributes:
        key_roles_known: whether the inventory has the assignments on single keys.
    """

    inventory_at: str
    key_roles_known: bool
    roles: list[RoleRow]
