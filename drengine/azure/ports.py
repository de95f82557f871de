"""Define the interfaces through which the rest of the program uses Azure.

Methods that start with `start_`, `put_`, `create_`, `change_`, `recover_` or `delete_` send one
request that changes something; all others only read. `AzureError` means that the request had no
effect, `UnknownOutcome` that it may have had one. An implementation keeps no state that would be
needed after a restart.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal, Protocol, TypeAlias

from drengine.model.azure_actions import Restriction
from drengine.model.canonical import JsonObject
from drengine.model.cloud import (
    BlobItem,
    Consumer,
    Database,
    DeletedHsm,
    FailoverGroup,
    HsmDeletion,
    HsmOffer,
    HsmResource,
    HsmSurvey,
    HsmTrace,
    Instance,
    InstanceKey,
    KeptBackup,
    KeyLoss,
    KeyVersion,
    NameCheck,
    NewHsm,
    Operation,
    OperationStatus,
    Permission,
    Protector,
    RoleAssignment,
    StorageAccount,
    StorageTarget,
    TransferKey,
    Vault,
)
from drengine.model.findings import Findings
from drengine.model.gather import Listing
from drengine.model.inventory import RetentionEntry
from drengine.model.key_users import KeyUsers, ResourceListing
from drengine.model.plan import CloudIdentity
from drengine.model.secret import Secret
from drengine.model.storage_survival import LifecycleRule

AuthKind: TypeAlias = Literal["azure-cli", "environment", "managed-identity"]
"""The sign-in methods. There is no fallback from one to another."""


class SignInIdentity(Protocol):
    """The principal that is signed in, and its cloud, tenant and subscription."""

    async def groups(self) -> Sequence[str] | None:
        """Return the object ids of the principal's groups; None if they don't fit into a token."""

    async def warnings(self) -> Findings:
        """Return warnings if Azure would refuse changes from this sign-in, such as without MFA."""

    async def whoami(self) -> CloudIdentity:
        """Return cloud, tenant, subscription and principal of the session.

        The principal is the `oid` claim of a token for the resource manager.

        Raises:
            NotAuthorized: no one is signed in.
        """


class ManagedHsms(Protocol):
    """The management plane of Managed HSM (Microsoft.KeyVault/managedHSMs).

    A resource group in another subscription is named by its id, in arguments and in results.
    """

    async def get(self, resource_group: str, name: str) -> HsmResource | None:
        """Return the resource, None if it does not exist."""

    async def all(self) -> Sequence[HsmResource]:
        """Return every HSM of the session's subscription, and of those that `locate` found."""

    async def deleted(self) -> Sequence[DeletedHsm]:
        """Return every soft-deleted HSM of the subscriptions that `all` covers."""

    async def survey(self) -> HsmSurvey:
        """Return the live and deleted HSMs of all subscriptions, and what could not be read."""

    async def trace(self, name: str, resource_id: str = "", region: str = "") -> HsmTrace:
        """Find out whether an HSM exists, is soft-deleted or is gone, in any subscription.

        Azure filters lists by permission, so an HSM that `all` and `deleted` lack may still exist.
        It is gone only if its name is available, if direct reads return 404, or if the caller may
        read the whole of each list that could have it. No error is raised.

        Parameters:
            resource_id, region: where it was last seen, if that is known.
        """

    async def locate(
        self, names: Sequence[str], ids: Sequence[str] = (), *, standbys_of: str = ""
    ) -> Mapping[str, str]:
        """From now on, also list the subscriptions that hold these HSMs, deleted ones included.

        Parameters:
            ids: resource ids of HSMs, where they are known; these need no search.
            standbys_of: the name of an HSM whose standbys are located, too.

        Returns:
            For each subscription in `ids` that can't be read, the reason.
        """

    async def has_group(self, resource_group: str) -> bool:
        """Whether the subscription has that resource group."""

    async def check_name(self, name: str) -> NameCheck:
        """Check whether an HSM name is available in the whole cloud."""

    async def create_hsm(self, new: NewHsm) -> Operation:
        """PUT the resource."""

    async def regions(self, resource_group: str, name: str) -> Mapping[str, str]:
        """Return the regions of an HSM by their short names, each with its provisioning state."""

    async def start_update(self, resource_group: str, name: str, patch: JsonObject) -> Operation:
        """PATCH the resource with `patch` (`tags`, `identity`, `properties`)."""

    async def start_delete(self, resource_group: str, name: str) -> Operation:
        """Soft-delete the resource."""

    async def start_recover(self, deleted: DeletedHsm, tenant: str, sku: str) -> Operation:
        """Recover a soft-deleted HSM with its keys and roles."""

    async def start_purge(self, location: str, name: str, subscription: str = "") -> Operation:
        """Purge the soft-deleted resource; refused under purge protection."""


class Subscription(Protocol):
    """What the subscription offers, and what it contains besides HSMs and instances.

    A principal that may create an HSM may lack permission to read these, so callers must expect
    `NotAuthorized`.
    """

    async def hsm_offer(self) -> HsmOffer:
        """Return whether Managed HSMs may be created, and in which regions."""

    async def geographies(self) -> Mapping[str, str]:
        """Return the geography of each region that the subscription sees, by its short name."""

    async def principal_of(self, identity: str) -> str | None:
        """Return the object id of a user-assigned identity; None if it doesn't exist.

        Parameters:
            identity: its full resource id, in any subscription.
        """

    async def may_write_blobs(self, principal: str, container_url: str) -> bool:
        """Whether a role assignment lets a principal write to a container."""

    async def policies_against(self, new: NewHsm) -> Sequence[str]:
        """Return the ids of the policy assignments that would deny an HSM."""

    async def region_of(self, kind: str, name: str) -> str:
        """Return the region of the resource with this type and name; empty if none is readable."""

    async def storage_account(self, name: str) -> StorageAccount | None:
        """Return a storage account of any readable subscription, None if there is none."""

    async def lifecycle_rules(self, account: str) -> Sequence[LifecycleRule]:
        """Return the rules that delete or archive blobs of the storage account with this id."""

    async def permissions(self, scope: str) -> Sequence[Permission]:
        """Return the signed-in principal's permissions on a resource group or resource, by id."""

    async def permissions_of(self, principal: str, scope: str) -> Sequence[Permission]:
        """Return the permissions on a scope from the active roles of a principal and its groups."""

    async def locks(self, subscription: str) -> Sequence[Restriction]:
        """Return the locks of a subscription, its resource groups and its resources."""

    async def deny_assignments(self, subscription: str) -> Sequence[Restriction]:
        """Return the deny assignments at, above and below a subscription."""

    async def has_extension(self, resource: str, kind: str) -> bool:
        """Whether a resource has an extension resource of this type, such as a lock.

        Parameters:
            resource: its full resource id.
            kind: `Microsoft.Authorization/locks` or `Microsoft.Insights/diagnosticSettings`.
        """

    async def who_deleted(self, resource: str, since: str) -> str:
        """Return who last deleted a resource; empty if the activity log doesn't show it.

        Parameters:
            resource: its full resource id.
            since: a UTC timestamp.
        """

    async def hsm_deletions(self, since: str, *, everywhere: bool = False) -> Listing[HsmDeletion]:
        """Return each HSM's last deletion in the activity log since a UTC time.

        Parameters:
            everywhere: read all subscriptions, not only those that `ManagedHsms.all` covers.
        """

    async def outages(self, resource: str, since: str, until: str) -> Sequence[str]:
        """Return the minutes in which at least a tenth of a resource's requests failed.

        Parameters:
            resource: its full resource id.
            since, until: UTC timestamps.
        """

    async def identities(self) -> Listing[str]:
        """Return the resource ids of the user-assigned identities."""

    async def blob_addresses(self, *, everywhere: bool = False) -> Listing[str]:
        """Return the blob endpoint of each storage account, without a trailing slash."""


class HsmData(Protocol):
    """The data plane of one Managed HSM."""

    async def transfer_key(self) -> TransferKey:
        """Enter recovery mode and return the exchange key (GET /securitydomain/upload)."""

    async def start_upload(self, blob: bytes) -> Operation:
        """POST the restore blob to /securitydomain/upload."""

    async def upload_status(self) -> OperationStatus | None:
        """Return the singleton upload operation's status, None if there never was one."""

    async def start_download(
        self, certificates: Sequence[bytes], required: int
    ) -> tuple[bytes, Operation]:
        """POST /securitydomain/download: return the domain, wrapped for these certificates (DER).

        This also activates an HSM that is not activated yet. Only this response contains the
        domain, but it can be downloaded again, newly wrapped, for as long as the HSM exists.
        """

    async def start_backup(self, target: StorageTarget) -> Operation:
        """POST /backup."""

    async def start_restore(self, target: StorageTarget, folder: str) -> Operation:
        """PUT /restore: replaces all keys and role assignments."""

    def checks_restores(self) -> bool:
        """Tell whether the API version in use can check a restore beforehand."""

    async def start_restore_check(self, target: StorageTarget, folder: str) -> Operation | None:
        """PUT /prerestore: start the service's own restore check; None if the HSM has none."""

    async def keys(self) -> Sequence[KeyVersion]:
        """Return every version of every key, with public parts."""

    async def versions(self, key: str) -> Sequence[KeyVersion]:
        """Return the versions of one key with their attributes; none if it does not exist."""

    async def newest(self, key: str) -> KeyVersion | None:
        """Return the newest version of a key with its public part; None if it doesn't exist."""

    async def version(self, key: str, version: str) -> KeyVersion | None:
        """Return one version of a key with its public part; None if it doesn't exist."""

    async def key_names(self) -> Sequence[str]:
        """Return the names of all keys. Each request returns 25 of them."""

    async def ask(self) -> None:
        """List one key, to check that the HSM responds and lets this principal list keys.

        Raises:
            AzureError: the HSM could not be reached, or it refused, which shows that it responds.
        """

    async def create_key(self, key: str, kind: str, expires: int | None) -> None:
        """POST a new key, or a new version of one that exists.

        Parameters:
            kind: `RSA-HSM`, `EC-HSM` or `oct-HSM`.
            expires: epoch seconds; None for never.
        """

    async def add_version(self, newest: KeyVersion, expires: int | None) -> None:
        """POST a version of an RSA key with the type, size, operations and tags of the newest."""

    async def enable_key(self, key: str, version: str, *, enabled: bool) -> None:
        """Enable or disable one version of a key. Its other attributes are unchanged."""

    async def put_key_tags(self, key: str, version: str, tags: Mapping[str, str]) -> None:
        """Replace all tags of one version of a key. Its attributes are unchanged."""

    async def delete_key(self, key: str) -> str:
        """Soft-delete a key with all its versions; return until when it can be recovered."""

    async def purge_date(self, key: str) -> str | None:
        """Return when a deleted key will be purged; None if no deleted key has that name."""

    async def recover_key(self, key: str) -> None:
        """Recover a soft-deleted key with all its versions."""

    async def change_key(self, kid: str, attributes: JsonObject) -> None:
        """Change `enabled`, `nbf` or `exp` of one key version. Other attributes are unchanged."""

    async def role_assignments(self, *keys: str) -> Sequence[RoleAssignment]:
        """Return the role assignments of the whole HSM and of the given keys."""

    async def key_operations(self) -> Mapping[str, frozenset[str]]:
        """Return what each role may do with a key, such as "wrap", after its exclusions."""
        ...

    async def role_actions(self) -> Mapping[str, Sequence[str]]:
        """Return the data actions of each role definition by its GUID, ignoring exclusions."""

    async def put_role_assignment(self, assignment: RoleAssignment) -> None:
        """Create a role assignment. A 409 RoleAssignmentExists counts as success."""

    async def settings(self) -> Mapping[str, str]:
        """Return the HSM's settings by name. This needs the role Managed HSM Administrator."""

    async def put_setting(self, name: str, value: str) -> None:
        """Change one setting."""

    async def wrap(self, kid: str, algorithm: str, value: bytes) -> bytes:
        """POST wrapkey: always in the HSM, never locally with the public key."""

    async def unwrap(self, kid: str, algorithm: str, value: bytes) -> bytes:
        """POST unwrapkey."""

    async def encrypt(self, kid: str, algorithm: str, value: bytes) -> bytes:
        """POST encrypt, for random bytes only: with AES-CBC the IV is always zero."""

    async def decrypt(self, kid: str, algorithm: str, value: bytes) -> bytes:
        """POST decrypt."""

    async def sign(self, kid: str, algorithm: str, digest: bytes) -> bytes:
        """POST sign."""


class Vaults(Protocol):
    """Key Vault vaults of the subscription, and their keys."""

    async def all(self) -> Sequence[Vault]:
        """Return every vault of the subscription."""

    async def may_use_keys(self, vault: Vault, principal: str) -> bool:
        """Whether a principal may read, wrap and unwrap with the keys of a vault."""

    async def put_access(self, vault: Vault, principal: str) -> None:
        """Let a principal read, wrap and unwrap with a vault's keys, keeping its other access."""

    async def versions(self, vault: Vault, key: str) -> Sequence[KeyVersion]:
        """Return the versions of a key, the oldest first; none if the key doesn't exist.

        A disabled version has no public part.
        """

    async def has_deleted(self, vault: Vault, key: str) -> bool:
        """Whether a soft-deleted key has this name, so that no new key can take it."""

    async def create_key(
        self,
        vault: Vault,
        key: str,
        kind: str,
        size: int,
        tags: Mapping[str, str],
        *,
        expires: int | None,
    ) -> None:
        """POST a new RSA key, or a new version of one that exists.

        Parameters:
            kind: `RSA` or `RSA-HSM`.
            expires: epoch seconds; None for never.
        """

    async def put_copy(self, source: Vault, target: Vault, key: str) -> None:
        """Back a key up in one vault and restore it into another, with all its versions.

        The backup is never written anywhere.
        """


class SqlKeys(Protocol):
    """The keys of a SQL Managed Instance or a server of SQL Database; `owner` is its full id."""

    async def keys(self, owner: str, /) -> Sequence[InstanceKey]:
        """Return the key rows: the keys that are linked to the instance or server."""

    async def protector(self, owner: str, /) -> Protector:
        """Return the current protector; its thumbprint may only be in its key row."""

    async def put_key(self, owner: str, /, key_name: str, kid: str) -> Operation:
        """Link the key `kid` to the instance or server, as a key row named `key_name`."""

    async def put_protector(self, owner: str, /, key_name: str) -> Operation:
        """Make that key row the protector."""


class SqlInstances(SqlKeys, Protocol):
    """SQL Managed Instances, their keys, protectors, databases and failover groups.

    `instance` is a full resource id. A resource group in another subscription is named by its id.
    """

    async def instances(self, subscription: str = "", /) -> Sequence[Instance]:
        """Return every instance of a subscription, by default of the session's."""

    async def get(self, instance: str) -> Instance | None:
        """Return an instance; None if it doesn't exist."""

    async def failover_groups(self, instances: Sequence[Instance]) -> Sequence[FailoverGroup]:
        """Return the failover groups in each instance's resource group and region, each id once."""

    async def databases(self, instance: str) -> Sequence[Database]:
        """Return all databases, inaccessible ones included, each once."""

    async def inaccessible(self, instance: str) -> Sequence[Database]:
        """Return the databases that are inaccessible."""

    async def busy(self, instance: str) -> Sequence[str]:
        """Return the names of operations in progress on the instance."""

    async def losses(self, resource_group: str, since: str) -> Sequence[KeyLoss]:
        """Return when the databases in a resource group lost their key, the oldest loss first.

        A loss appears in the activity log after 15 to 30 minutes, or even later.

        Parameters:
            resource_group: its id, or its name in the session's subscription.
            since: a UTC timestamp.
        """

    async def backups(self, instance: Instance) -> Sequence[KeptBackup]:
        """Return the backups of an instance's databases, including dropped databases."""

    async def long_term_backups(
        self, subscription: str, location: str
    ) -> Mapping[str, Sequence[KeptBackup]]:
        """Return a region's long-term backups by instance name, also of deleted instances."""

    async def retention(self, instance: str, database: str) -> RetentionEntry:
        """Return how long a database's backups are kept, in the form of `model.retention`."""

    async def protector_set(self, instance: str, since: str) -> str:
        """Return when the protector was last set; empty if the activity log has no entry.

        Parameters:
            since: a UTC timestamp. Azure keeps the log for 90 days.
        """

    def tries_keys(self) -> bool:
        """Whether the SQL API version in use supports `start_validate` and `start_reevaluate`.

        Older versions have neither request. The version in use is known only after the first read.
        """

    async def start_validate(self, instance: str, kid: str) -> Operation | None:
        """Ask the instance whether it can use the key; None if it confirmed that at once."""

    async def delete_key(self, instance: str, key_name: str) -> Operation:
        """Remove a key row. The key itself remains in its HSM or vault."""

    async def start_reevaluate(self, instance: str) -> Operation | None:
        """Ask the instance to check its inaccessible databases again."""

    async def start_failover(self, seen: FailoverGroup, *, data_loss: bool) -> Operation | None:
        """Fail a group over to its secondary region; None if that finished at once.

        Parameters:
            seen: the group as read from the secondary region.
            data_loss: don't wait for the old primary, and lose what it has not replicated yet.
        """


class Consumers(SqlKeys, Protocol):
    """The consumers of HSM keys other than SQL Managed Instances, in all readable subscriptions.

    Disk encryption sets, storage accounts and servers of SQL Database can be read and changed.
    `server` is the full resource id of such a server.
    """

    async def subscriptions(self) -> Sequence[str]:
        """Return the ids of all subscriptions that the signed-in principal can read."""

    async def using(
        self,
        host: str,
        subscriptions: Sequence[str] = (),
        scopes: bool = True,
        listing: ResourceListing | None = None,
        /,
    ) -> KeyUsers:
        """Return every resource that has a key on the HSM `host`. Call it through `find_users`.

        Resource Graph is searched in the whole tenant, and `subscriptions` are listed directly. A
        managed instance that Resource Graph finds is included as a candidate. Failed reads are
        returned in the result, not raised.

        Parameters:
            scopes: whether to list encryption scopes, which Storage throttles early.
            listing: from an earlier result for the same subscriptions, to avoid listing them again.
        """

    async def read(self, consumer: Consumer) -> Consumer | None:
        """Return a consumer's current state; None if it doesn't exist."""

    async def start_repoint(self, consumer: Consumer, kid: str) -> Operation:
        """Switch a disk encryption set or a storage account to another key."""

    async def start_auto_rotation(self, server: str, key_name: str) -> Operation:
        """Turn on automatic rotation of a server's protector, which is this key row."""

    async def databases(self, server: str) -> Sequence[Database]:
        """Return the databases of a server."""

    async def start_revalidate(self, server: str) -> Operation | None:
        """Ask a server to check its protector, and its inaccessible databases, again."""


class BackupStorage(Protocol):
    """Reads backup containers, deletes single blobs, and creates SAS tokens."""

    async def list_blobs(self, target: StorageTarget, prefix: str) -> Sequence[BlobItem]:
        """Return the blobs under `prefix`, sorted by name.

        The target's SAS is used if it allows listing; otherwise the operator's own permissions.
        """

    async def list_folders(self, target: StorageTarget, prefix: str) -> Sequence[str]:
        """Return the top-level folder names that start with `prefix`, ordered by name."""

    async def containers(self, address: str) -> Sequence[str]:
        """Return the URLs of the containers of a storage account.

        Parameters:
            address: its blob endpoint, such as `https://ACCOUNT.blob.core.windows.net`.
        """

    async def refusal_of_sas(self, target: StorageTarget, *, any_counts: bool = False) -> str:
        """Return why Storage rejects the target's SAS; empty if it accepts the SAS.

        Parameters:
            any_counts: the SAS should allow listing, so any refusal counts, not only one of its
                signature.
        """

    async def holds(self, container_url: str) -> Sequence[str]:
        """Return a container's immutability settings; none if they may not be read.

        Returns:
            Any of `immutability-policy`, `legal-hold` and `immutable-versions`. The last means that
            each blob version can have a policy, but need not have one.
        """

    async def delegated_sas(self, container_url: str, rights: str, now_ms: int) -> Secret:
        """Return a user delegation SAS for the container, created with the operator's sign-in.

        Parameters:
            rights: SAS permission letters, such as `crdwl`.
            now_ms: the engine's time. The SAS is valid for at least a day from then.
        """

    async def delete_blob(self, target: StorageTarget, name: str) -> None:
        """Delete one blob. A blob that doesn't exist counts as deleted."""


class Resources(Protocol):
    """The resources around an HSM, by their full ids and as Resource Manager's documents."""

    async def get(self, resource: str) -> dict[str, Any] | None:
        """Return a resource, None if it does not exist."""

    async def children(self, path: str) -> Sequence[dict[str, Any]]:
        """Return the child resources at a path, such as `ENDPOINT_ID/privateDnsZoneGroups`."""

    async def named(self, kind: str, name: str) -> Sequence[str]:
        """Return the ids of the tenant's readable resources of a type that have this name."""

    async def resolve(self, host: str) -> Sequence[str]:
        """Return the addresses of a host as this machine resolves it; none if they aren't known."""

    async def logged(
        self, group: str, operations: Sequence[str], since: str
    ) -> Sequence[tuple[str, str, str]]:
        """Return operation, resource id and time of these operations in a group's activity log.

        Operations that failed are left out; those that have not ended are included.
        """

    async def put_resource(self, resource: str, body: JsonObject) -> Operation | None:
        """PUT a resource; None if that is done at once."""

    async def patch_resource(self, resource: str, body: JsonObject) -> Operation | None:
        """PATCH a resource; None if that is done at once."""

    async def delete_resource(self, resource: str) -> Operation | None:
        """DELETE a resource; None if that is done at once."""


class DatabaseRows(Protocol):
    """Reads known rows through the database engine itself."""

    async def canary(self, fqdn: str, database: str) -> str | None:
        """Return a digest of the canary rows; None if this session has no way to read rows.

        Raises:
            AzureError: the database refused.
        """


class Operations(Protocol):
    """Polls long operations. The journal has all that is needed to resume polling."""

    async def poll(self, operation: Operation) -> OperationStatus:
        """Ask once for the state of the operation.

        Raises:
            GuardError: the status URL is on another host than the service.
        """


class Cloud(Protocol):
    """All Azure services that an action or observation may use."""

    identity: SignInIdentity
    hsms: ManagedHsms
    subscription: Subscription
    sql: SqlInstances
    storage: BackupStorage
    rows: DatabaseRows
    operations: Operations

    @property
    def vaults(self) -> Vaults:
        """The Key Vault vaults of the subscription."""

    @property
    def consumers(self) -> Consumers:
        """The consumers of HSM keys other than SQL Managed Instances."""

    @property
    def resources(self) -> Resources:
        """The resources around an HSM."""

    def hsm(self, uri: str) -> HsmData:
        """Return the data plane of the HSM at `uri` (`https://NAME.managedhsm…/`)."""
