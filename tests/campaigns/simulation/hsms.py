"""Managed HSMs in memory: the resource manager's side and the data plane."""

import base64
import hashlib
import json
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from campaigns.simulation.fate import CURRENT
from campaigns.simulation.trace import Request
from drengine.actions.lookup.target import RUN_TAG
from drengine.common.errors import AzureError, NotAuthorized
from drengine.common.gather import Listing
from drengine.common.times import utc_text
from drengine.engine.state.operations import (
    Operation,
    OperationKind,
    OperationState,
    OperationStatus,
)
from drengine.estate.azure_resources import (
    BlobItem,
    DeletedHsm,
    HsmResource,
    HsmTrace,
    NameCheck,
    NewHsm,
    RoleAssignment,
    TransferKey,
    find_named,
)
from drengine.estate.hsm.roles import find_key_operations
from drengine.estate.hsm.standby import REFRESHED_TAG, STATE_TAG

if TYPE_CHECKING:
    from campaigns.simulation.cloud import SimCloud

SUFFIX = "managedhsm.azure.net"
NEVER_MS = 1 << 62
CREATE_MS, BACKUP_MS, CHECK_MS, EXTEND_MS = 25_000, 10_000, 5_000, 1_800_000


def x5t_of(text: str) -> str:
    """Return something shaped like an x5t#S256."""
    raw = hashlib.sha256(text.encode()).digest()
    return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()


@dataclass
class SimHsm:
    """One HSM: when it is ready, which domain it has, which keys it holds."""

    new: NewHsm
    ready_ms: int
    visible_ms: int
    exchange: str = ""
    active_ms: int | None = None
    upload_seen_ms: int = 0
    keys: list[Any] = field(default_factory=list)
    roles: list[RoleAssignment] = field(default_factory=list)
    restoring_until: int = 0
    restored: list[Any] | None = None
    restored_roles: list[RoleAssignment] | None = None
    new_roles_ms: int = 0
    created_ms: int = 0
    regions: dict[str, int] = field(default_factory=dict)
    """When each further region is ready."""

    def is_active(self, now_ms: int) -> bool:
        """Whether the upload is over and can be seen to be."""
        return self.active_ms is not None and now_ms >= max(self.active_ms, self.upload_seen_ms)

    def settle(self, now_ms: int) -> None:
        """Let a restore that has ended put its keys and roles in place."""
        if self.restored is not None and now_ms >= self.restoring_until:
            self.keys, self.roles = self.restored, self.restored_roles or []
            self.new_roles_ms = self.restoring_until
            self.restored = None

    def patch(self, patch: dict[str, Any]) -> None:
        """Take tags or network rules over."""
        if "tags" in patch:
            self.new = replace(self.new, tags=dict(patch["tags"]))
        if patch.get("properties", {}).get("enablePurgeProtection"):
            self.new = replace(self.new, purge_protection=True)
        if rules := patch.get("properties", {}).get("networkAcls"):
            self.new = replace(self.new, network=dict(rules))


class SimArm:
    """What the resource manager says and does."""

    def __init__(self, cloud: SimCloud) -> None:
        self._cloud = cloud

    def _resource(self, name: str) -> HsmResource | None:
        cloud, hsm = self._cloud, self._cloud.hsms_by_name.get(name.lower())
        now = cloud.now()
        if hsm is None or now < hsm.visible_ms:
            return None
        CURRENT.get().saw_alien = cloud.alien
        return HsmResource(
            id=f"/subscriptions/s/{name}",
            name=name,
            resource_group=hsm.new.resource_group,
            location=hsm.new.location,
            uri=f"https://{name}.{SUFFIX}/",
            provisioning_state=_provisioning(hsm, now),
            status_message="",
            activation_status=_activation(hsm, now, cloud.fate.activation_lag_ms),
            purge_protection=hsm.new.purge_protection,
            soft_delete_days=hsm.new.soft_delete_days,
            tenant=hsm.new.tenant,
            admins=hsm.new.admins,
            identities=hsm.new.identities,
            tags={**hsm.new.tags, RUN_TAG: "r-000000000000"} if cloud.alien else hsm.new.tags,
            network=hsm.new.network,
            created_at=utc_text(hsm.created_ms),
            regions=tuple(hsm.regions),
        )

    async def get(self, resource_group: str, name: str) -> HsmResource | None:
        del resource_group
        await self._cloud.read("hsm.get")
        return self._resource(name)

    async def all(self) -> list[HsmResource]:
        await self._cloud.read("hsm.find")
        return [hsm for name in self._cloud.hsms_by_name if (hsm := self._resource(name))]

    async def find(self, name: str) -> HsmResource | None:
        return find_named(await self.all(), name)

    async def listing(self) -> Listing[HsmResource]:
        return Listing({"own": await self.all()})

    async def deleted(self) -> list[DeletedHsm]:
        await self._cloud.read("hsm.deleted")
        now = self._cloud.now()
        soft = self._cloud.soft_deleted.values()
        return [hsm for seen_ms, gone_ms, hsm in soft if seen_ms <= now < gone_ms]

    async def trace(self, name: str, *_: str) -> HsmTrace:
        """Return what a direct read shows. It has the same delay as the lists."""
        if live := await self.get("", name):
            return HsmTrace(live=live)
        return HsmTrace(deleted=find_named(await self.deleted(), name))

    async def locate(self, *_: object, **__: object) -> dict[str, str]:
        """Do nothing: all HSMs are in one subscription."""
        return {}

    async def has_group(self, resource_group: str) -> bool:
        await self._cloud.read("hsm.has_group")
        return bool(resource_group)

    async def check_name(self, name: str) -> NameCheck:
        await self._cloud.read("hsm.check_name")
        soft = self._cloud.soft_deleted.get(name.lower())
        is_soft = soft is not None and self._cloud.now() < soft[1]
        taken = self._resource(name) is not None or is_soft
        return NameCheck(not taken, "AlreadyExists" if taken else "")

    async def create_hsm(self, new: NewHsm) -> Operation:
        cloud = self._cloud

        def effect(request: Request) -> Operation:
            now, name = cloud.now(), new.name.lower()
            if (there := cloud.hsms_by_name.get(name)) is not None:
                cloud.ledger.append("create of what exists")
                there.patch({"tags": new.tags})  # a PUT of what exists is an update
                # Who created it first may not be able to see it yet.
                request.seen_ms = max(now, there.visible_ms)
                return cloud.job(request, CREATE_MS, OperationKind.ARM)
            cloud.ledger.append("create")
            seen = cloud.seen_from(request)
            place = f"/subscriptions/s/{new.name}"
            operation = cloud.job(request, CREATE_MS, OperationKind.ARM, resource=place)
            made = SimHsm(new, now + CREATE_MS, seen, exchange=x5t_of(operation.job))
            made.created_ms = now
            cloud.hsms_by_name[name] = made
            return operation

        return await cloud.change("create", effect)

    async def regions(self, resource_group: str, name: str) -> dict[str, str]:
        del resource_group
        await self._cloud.read("hsm.regions")
        hsm, now = self._cloud.present(name), self._cloud.now()
        found = {at: "Succeeded" if now >= ms else "Provisioning" for at, ms in hsm.regions.items()}
        return {hsm.new.location: "Succeeded", **found}

    async def start_update(self, resource_group: str, name: str, patch: dict) -> Operation:
        del resource_group
        cloud = self._cloud
        before = cloud.present(name).new.tags.get(RUN_TAG)

        def effect(request: Request) -> Operation:
            hsm = cloud.present(name)
            hsm.patch(patch)
            cloud.note_network(hsm)
            return cloud.job(request, 1_000, OperationKind.ARM, resource=name)

        def extend(request: Request) -> Operation:
            hsm = cloud.present(name)
            if hsm.regions:
                raise AzureError("another operation is in progress", status=409)
            done_ms = cloud.now() + EXTEND_MS
            hsm.regions = {one["name"]: done_ms for one in patch["properties"]["regions"]}
            request.seen_ms = cloud.now()
            return cloud.job(request, EXTEND_MS, OperationKind.ARM, resource=name)

        if "regions" in patch.get("properties", {}):
            return await cloud.change("extend", extend)
        if "enablePurgeProtection" in patch.get("properties", {}):
            return await cloud.change("update", effect, (cloud.root, "protect-hsm"))
        if "tags" not in patch:
            return await cloud.change("update", effect)
        if before is None:
            return await cloud.change("claim", effect)
        tags = cloud.present(name).new.tags
        if any(patch["tags"].get(tag) != tags.get(tag) for tag in (STATE_TAG, REFRESHED_TAG)):
            return await cloud.change("mark-standby", effect)
        return await cloud.change("mark" if patch["tags"][RUN_TAG] == before else "adopt", effect)

    async def start_delete(self, resource_group: str, name: str) -> Operation:
        del resource_group
        cloud = self._cloud

        def effect(request: Request) -> Operation:
            cloud.hsms_by_name.pop(name.lower(), None)
            return cloud.job(request, 60_000, OperationKind.ARM)

        if not cloud.is_rehearsal:
            return await cloud.change("delete", effect)

        def soft_delete(request: Request) -> Operation:
            hsm = cloud.present(name)
            seen_ms, now = cloud.seen_from(request), utc_text(cloud.now())
            gone = DeletedHsm(
                name, hsm.new.location, now, "", False, f"/subscriptions/s/{name}", hsm.new.tags
            )
            cloud.soft_deleted[name.lower()] = (seen_ms, NEVER_MS, gone)
            return effect(request)

        return await cloud.change("delete-copy", soft_delete, (cloud.root, "delete-copy"))

    async def start_recover(
        self, deleted: DeletedHsm, tenant: str, sku: str, *, is_full: bool = False
    ) -> Operation:
        """Bring a deleted HSM back; until it is, it is listed as deleted, or nowhere, by the seed."""
        del tenant, sku, is_full
        cloud, name = self._cloud, deleted.name.lower()

        def effect(request: Request) -> Operation:
            now = cloud.now()
            listed_ms, gone_ms, soft = cloud.soft_deleted[name]
            if name in cloud.hsms_by_name:
                raise AzureError(f"{name} is being recovered, or alive", status=409)
            back_ms = request.seen_ms = now + cloud.fate.recover_ms
            gone_ms = back_ms if cloud.fate.lists_meanwhile else now
            cloud.soft_deleted[name] = (listed_ms, gone_ms, soft)
            cloud.hsms_by_name[name] = replace(
                cloud.lost[name], ready_ms=back_ms, visible_ms=back_ms
            )
            return cloud.job(request, cloud.fate.recover_ms, OperationKind.ARM)

        return await cloud.change("recover", effect)

    async def start_purge(self, location: str, name: str, _: str = "") -> Operation:
        del location
        cloud = self._cloud

        def effect(request: Request) -> Operation:
            seen_ms, gone_ms, hsm = cloud.soft_deleted[name.lower()]
            gone_ms = min(gone_ms, cloud.now() + 60_000)
            cloud.soft_deleted[name.lower()] = (seen_ms, gone_ms, hsm)
            return cloud.job(request, 60_000, OperationKind.ARM)

        return await cloud.change("purge-copy", effect, (cloud.root, "purge-copy"))


def _provisioning(hsm: SimHsm, now_ms: int) -> str:
    if now_ms < hsm.ready_ms:
        return "Provisioning"
    return "Updating" if now_ms < max(hsm.regions.values(), default=0) else "Succeeded"


def _activation(hsm: SimHsm, now_ms: int, lag_ms: int) -> str:
    if hsm.is_active(now_ms - lag_ms):
        return "Active"
    return "NotActivated" if now_ms >= hsm.ready_ms else "Unknown"


class SimData:
    """The data plane of one HSM."""

    def __init__(self, cloud: SimCloud, name: str) -> None:
        self._cloud = cloud
        self._name = name

    @property
    def _hsm(self) -> SimHsm:
        return self._cloud.present(self._name)

    def _settle(self) -> SimHsm:
        hsm, now = self._hsm, self._cloud.now()
        hsm.settle(now)
        if now < hsm.restoring_until and not self._cloud.fate.lists_meanwhile:
            raise AzureError("the HSM is restoring", status=503, transient=True)
        return hsm

    async def transfer_key(self) -> TransferKey:
        await self._cloud.read("transfer_key")
        if self._cloud.new_key_at_each_read:
            self._hsm.exchange = x5t_of(self._cloud.next_id())
        return TransferKey(b"certificate", self._hsm.exchange)

    async def start_upload(self, blob: bytes) -> Operation:
        cloud = self._cloud
        exchange = json.loads(blob)["WrappedKey"]["x5t_256"]

        def effect(request: Request) -> Operation:
            hsm, now = self._hsm, cloud.now()
            if exchange != hsm.exchange or hsm.active_ms is not None:
                raise AzureError("the blob is for another key, or the HSM is active", status=409)
            hsm.active_ms = request.done_ms = now + cloud.fate.upload_ms
            hsm.upload_seen_ms = cloud.seen_from(request)
            hsm.roles = [
                RoleAssignment(f"admin-{p}", "/", "a290e904-7015-4bba-90c8-60543313cdb4", p)
                for p in hsm.new.admins
            ]
            url = f"https://{self._name}.{SUFFIX}/"
            return Operation(OperationKind.SD_UPLOAD, url, resource=url)

        return await cloud.change("upload", effect)

    async def upload_status(self) -> OperationStatus | None:
        await self._cloud.read("upload_status")
        hsm, now = self._hsm, self._cloud.now()
        if hsm.active_ms is None or now < hsm.upload_seen_ms:
            return None
        done = now >= hsm.active_ms
        return OperationStatus(OperationState.SUCCEEDED if done else OperationState.RUNNING)

    async def start_backup(self, target: Any) -> Operation:
        del target
        cloud = self._cloud

        def effect(request: Request) -> Operation:
            folder = f"mhsm-{self._name}-{_stamp(cloud.now())}"
            cloud.folders[folder] = [BlobItem(f"{folder}/blob", 100, "e")]
            cloud.folder_seen_ms[folder] = cloud.seen_from(request)
            cloud.backups[folder] = replace(self._hsm, roles=list(self._hsm.roles))
            return cloud.job(request, BACKUP_MS, OperationKind.HSM_JOB, f"https://c/{folder}")

        if cloud.is_rehearsal and self._name == "source":
            return await cloud.change("backup-source", effect, (cloud.root, "backup-source"))
        return await cloud.change("backup", effect)

    def checks_restores(self) -> bool:
        return True

    async def start_restore_check(self, target: Any, folder: str) -> Operation:
        del target, folder
        cloud = self._cloud

        def effect(request: Request) -> Operation:
            return cloud.job(request, CHECK_MS, OperationKind.HSM_JOB)

        return await cloud.change("check", effect)

    async def start_restore(self, target: Any, folder: str) -> Operation:
        del target
        cloud = self._cloud
        held = cloud.backups.get(folder)
        is_way_back = held is not None and folder.startswith(f"mhsm-{self._name}-")

        def effect(request: Request) -> Operation:
            hsm, now, takes = self._hsm, cloud.now(), cloud.fate.restore_ms
            hsm.settle(now)
            if now < hsm.restoring_until:
                raise AzureError("another restore is running", status=409)
            hsm.restoring_until = now + takes
            hsm.restored = [
                replace(key, kid=key.kid.replace("source", self._name))
                for key in (held.keys if held else cloud.source_keys)
            ]
            hsm.restored_roles = list(held.roles if held else cloud.source_roles)
            request.seen_ms = now + (takes if cloud.fate.lists_meanwhile else 0)
            return cloud.job(request, takes, OperationKind.HSM_JOB)

        place = (cloud.root, "go-back") if is_way_back else None
        return await cloud.change("restore", effect, place)

    def _authorise(self, hsm: SimHsm) -> None:
        counts_ms = hsm.new_roles_ms + self._cloud.fate.troubles.new_role_ms
        readers = [r for r in hsm.roles if r.scope == "/keys" and self._cloud.now() >= counts_ms]
        if not any(r.principal == self._cloud.principal for r in readers):
            raise NotAuthorized("may not read keys", status=403, service_code="AccessDenied")

    async def versions(self, key: str) -> list[Any]:
        return [one for one in await self.keys() if one.name == key]

    async def add_version(self, newest: Any, expires: int | None, **_: int) -> str:
        cloud = self._cloud

        def effect(request: Request) -> None:
            del request
            version = f"{99 + len(self._hsm.keys):032x}"
            made = replace(
                newest, version=version, kid=f"{newest.kid[:-32]}{version}", created=1, exp=expires
            )
            self._hsm.keys = [*self._hsm.keys, made]

        await cloud.change("new-version", effect, (cloud.root, "new-version"))
        return self._hsm.keys[-1].version

    async def enable_key(self, key: str, version: str, *, enabled: bool) -> None:
        cloud, name = self._cloud, "enable" if enabled else "disable"

        def effect(request: Request) -> None:
            del request
            self._hsm.keys = [
                replace(one, enabled=enabled) if (one.name, one.version) == (key, version) else one
                for one in self._hsm.keys
            ]

        await cloud.change(name, effect, (cloud.root, name))

    async def put_key_tags(self, key: str, version: str, tags: Any) -> None:
        cloud = self._cloud

        def effect(request: Request) -> None:
            del request
            self._hsm.keys = [
                replace(one, tags=dict(tags)) if (one.name, one.version) == (key, version) else one
                for one in self._hsm.keys
            ]

        await cloud.change("record-use", effect, cloud.last_intent("key.record_use"))

    async def change_key(self, kid: str, attributes: dict[str, Any]) -> None:
        cloud = self._cloud

        def effect(request: Request) -> None:
            del request
            hsm = self._hsm
            hsm.keys = [replace(key, **attributes) if key.kid == kid else key for key in hsm.keys]

        await cloud.change("change-key", effect, (cloud.root, "restore-access"))

    async def delete_key(self, key: str) -> str:
        cloud = self._cloud

        def effect(request: Request) -> None:
            del request
            if not any(one.name == key for one in self._hsm.keys):
                raise AzureError(f"there is no key {key}", status=404)
            self._hsm.keys = [one for one in self._hsm.keys if one.name != key]

        await cloud.change("delete-key", effect, (cloud.root, "delete-key"))
        return ""

    async def version(self, key: str, version: str) -> Any:
        return next(
            (one for one in await self.keys() if (one.name, one.version) == (key, version)), None
        )

    async def newest(self, key: str) -> Any:
        return next((one for one in await self.keys() if one.name == key), None)

    async def wrap(self, kid: str, algorithm: str, value: bytes) -> bytes:
        await self._cloud.read("wrap")
        del kid, algorithm
        return value

    async def deleted_key_names(self) -> list[str]:
        return []

    async def key_names(self) -> list[str]:
        await self._cloud.read("key_names")
        hsm = self._settle()
        self._authorise(hsm)
        return sorted({key.name for key in hsm.keys})

    async def ask(self) -> None:
        await self.key_names()

    async def keys(self) -> list[Any]:
        await self._cloud.read("keys")
        hsm = self._settle()
        self._authorise(hsm)
        return list(hsm.keys)

    async def key_operations(self) -> dict[str, frozenset[str]]:
        definitions = await self.role_actions()
        return {role: find_key_operations(actions) for role, actions in definitions.items()}

    async def role_actions(self) -> dict[str, list[str]]:
        return {}

    async def role_assignments(self, *keys: str) -> list[RoleAssignment]:
        await self._cloud.read("roles")
        listed = ("/", "/keys", *(f"/keys/{key}" for key in keys))
        return [one for one in self._settle().roles if one.scope in listed]

    async def settings(self) -> dict[str, str]:
        return {}

    async def put_setting(self, name: str, value: str) -> None:
        raise AssertionError(f"the simulated HSM has no setting {name} to set to {value}")

    async def put_role_assignment(self, assignment: RoleAssignment) -> None:
        cloud = self._cloud
        self._settle()

        def effect(request: Request) -> None:
            del request
            roles = self._hsm.roles
            if assignment not in roles:
                roles.append(assignment)
                if assignment.principal == cloud.principal:
                    self._hsm.new_roles_ms = cloud.now()

        if assignment.principal == cloud.principal:
            await cloud.change("role", effect)
        else:
            await cloud.change("grant", effect, cloud.sql.granting(assignment.principal))

    async def unwrap(self, kid: str, algorithm: str, value: bytes) -> bytes:
        del kid, algorithm
        return value


def _stamp(now_ms: int) -> str:
    moment = datetime.fromtimestamp(now_ms / 1000, UTC)
    return moment.strftime("%Y%m%d%H%M%S") + f"{now_ms % 1000 // 10:02d}"
