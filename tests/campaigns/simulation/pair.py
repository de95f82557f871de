"""Two vaults in memory, and a failover group whose members use the keys of both."""

from typing import TYPE_CHECKING, Any

from campaigns.simulation.sql import (
    LINK_MS,
    SWITCH_MS,
    SimSql,
    groups_of,
    instance_id,
    key_row,
    planned_groups,
)
from campaigns.simulation.trace import Request
from drengine.actions.lookup.target import instance_key_name
from drengine.common.errors import AzureError
from drengine.common.ids import RunId
from drengine.engine.state.operations import Operation, OperationKind
from drengine.estate.azure_resources import KeyVersion, Vault

if TYPE_CHECKING:
    from campaigns.simulation.cloud import SimCloud

OLD, NEW = "tde-1", "tde-2"
OPERATIONS = ["unwrapKey", "wrapKey"]
VAULTS = tuple(
    Vault(f"/vaults/kv-{i}", f"kv-{i}", f"region-{i}", f"https://kv-{i}.vault.azure.net", "t", True)
    for i in range(2)
)


def _kid(vault: Vault, key: str) -> str:
    return f"{vault.uri}/keys/{key}/{1:032x}"


def planned_pair() -> dict[str, Any]:
    """Return what the discovery of the plan would find."""
    (group,) = planned_groups(1)
    for member, vault in zip(group["members"], VAULTS, strict=True):
        protector = {"uri": _kid(vault, OLD), "auto_rotation": False}
        member |= {"vault": vault.uri, "protector": protector}
    first, second = (
        {"id": one.id, "name": one.name, "uri": one.uri, "uses_roles": False} for one in VAULTS
    )
    found = {"first": first, "second": second, "group": group}
    return {**found, "key": OLD, "keys": [OLD], "new_key": NEW, "operations": OPERATIONS}


class SimVaults:
    """The vaults: from when on each key is seen, and who may use it."""

    def __init__(self, cloud: SimCloud) -> None:
        self._cloud = cloud
        self.keys: dict[tuple[str, str], tuple[int, dict[str, str]]] = {
            (vault.name, OLD): (0, {}) for vault in VAULTS
        }
        self.granted: dict[tuple[str, str], int] = {}

    async def all(self, _subscription: str = "") -> list[Vault]:
        await self._cloud.read("vaults.all")
        return list(VAULTS)

    async def may_use_keys(self, vault: Vault, principal: str) -> bool:
        await self._cloud.read("vaults.may_use_keys")
        seen_ms = self.granted.get((vault.name, principal))
        return seen_ms is not None and self._cloud.now() >= seen_ms

    async def put_access(self, vault: Vault, principal: str, _key: str = "") -> None:
        def effect(request: Request) -> None:
            self.granted.setdefault((vault.name, principal), self._cloud.seen_from(request))

        await self._cloud.change("allow", effect, (self._cloud.root, "grant"))

    async def versions(self, vault: Vault, key: str) -> list[KeyVersion]:
        await self._cloud.read("vaults.versions")
        seen_ms, tags = self.keys.get((vault.name, key), (None, {}))
        if seen_ms is None or self._cloud.now() < seen_ms:
            return []
        kid = _kid(vault, key)
        return [KeyVersion(key, kid[-32:], kid, "RSA", (), True, 1, n="AQAB", e="AQAB", tags=tags)]

    async def has_deleted(self, *_: object) -> bool:
        await self._cloud.read("vaults.has_deleted")
        return False

    async def create_key(
        self,
        vault: Vault,
        key: str,
        kind: str,
        size: int,
        tags: dict[str, str],
        *,
        expires: int | None,
        operations: list[str],
    ) -> None:
        assert (kind, size, expires, [*operations]) == ("RSA", 3072, None, OPERATIONS)

        def effect(request: Request) -> None:
            self.keys[vault.name, key] = (self._cloud.seen_from(request), dict(tags))

        await self._cloud.change("make-key", effect, (self._cloud.root, "create-key"))

    async def put_copy(self, source: Vault, target: Vault, key: str) -> None:
        def effect(request: Request) -> None:
            if (target.name, key) in self.keys:
                raise AzureError("it exists", status=409, service_code="Conflict")
            _, tags = self.keys[source.name, key]
            self.keys[target.name, key] = (self._cloud.seen_from(request), tags)

        await self._cloud.change("copy-key", effect, (self._cloud.root, "copy-keys"))


class PairedSql(SimSql):
    """The SQL resource provider; each member has the old key of both vaults linked."""

    def __init__(self, cloud: SimCloud) -> None:
        super().__init__(cloud)
        for name, vault in zip(groups_of(1)["fog"], VAULTS, strict=True):
            found, rows = self._by_id[instance_id(name)], [key_row(_kid(v, OLD)) for v in VAULTS]
            found.sick, found.rows = False, {row.name: row for row in rows}
            found.protector = instance_key_name(_kid(vault, OLD))

    def _place(self, instance: str, verb: str) -> tuple[RunId, str]:
        return self.cloud.root, super()._place(instance, verb)[1]

    async def put_key(self, instance: str, key_name: str, kid: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            if key_name not in found.rows:
                found.rows[key_name] = key_row(kid)
                found.seen_ms[key_name] = self.cloud.seen_from(request)
            return self.cloud.job(request, LINK_MS, OperationKind.ARM)

        place = self._place(instance, "link")
        return await self.cloud.change("link", effect, place)  # type: ignore[return-value]

    def protectors(self) -> list[str]:
        """Return the protector of each member, the primary first."""
        members = [self._by_id[instance_id(name)] for name in groups_of(1)["fog"]]
        for each in members:
            each.settle(self.cloud.now())
        return [each.protector for each in members]

    async def put_protector(self, instance: str, key_name: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            now = self.cloud.now()
            found.settle(now)
            if now < found.busy_until:
                raise AzureError(f"{found.name} is busy", status=409, transient=True)
            primary, secondary = self.protectors()
            if key_name not in found.rows:
                self.wrongs.append(f"{found.name}: the protector's key is not linked")
            if found.name == groups_of(1)["fog"][0] and NEW not in secondary:
                self.wrongs.append(f"the primary left {primary} before the secondary did")
            found.becomes, found.busy_until = key_name, now + SWITCH_MS
            request.seen_ms = found.busy_until
            return self.cloud.job(request, SWITCH_MS, OperationKind.ARM)

        place = self._place(instance, "switch")
        return await self.cloud.change("switch", effect, place)  # type: ignore[return-value]
