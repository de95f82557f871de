"""A tenant in memory for the guards: HSMs with keys and roles, instances, and other consumers."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from drengine.common.times import instant_ms
from drengine.estate.azure_resources import (
    Consumer,
    HsmTrace,
    Instance,
    InstanceKey,
    KeyVersion,
    NameCheck,
    Permission,
    Protector,
    RoleAssignment,
)
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.hsm.roles import CRYPTO_USER
from support.fake_reads import target

OLD, NEW = "a" * 32, "b" * 32
CHANGED = "2026-11-01T00:00:00Z"
"""When each instance got its present protector."""


def kid(path: str, hsm: str = "target") -> str:
    """Return the address of a key, or of a version."""
    return f"https://{hsm}.managedhsm.azure.net/keys/{path}"


def version(path: str, day: str = "2026-01-01", **more: Any) -> KeyVersion:
    """Return the enabled RSA version `NAME/VERSION`, created on a day."""
    name, _, number = path.partition("/")
    made = (instant_ms(f"{day}T00:00:00Z") or 0) // 1000
    return replace(KeyVersion(name, number, kid(path), "RSA-HSM", (), True, made), **more)


def consumer(kind: str, name: str, uri: str, **more: Any) -> Consumer:
    """Return a consumer in another subscription than the session's."""
    return Consumer(f"/subscriptions/apps/{name}", kind, name, "rg", "r", "apps", uri, **more)


class Keys:
    """The data plane of one HSM; `error` is raised by every read."""

    def __init__(self, *keys: KeyVersion) -> None:
        self.there = list(keys)
        self.roles: list[RoleAssignment] = []
        self.error: Exception | None = None
        self.min_bits = 0

    def allow(self, principal: str, scope: str = "/keys") -> None:
        self.roles.append(RoleAssignment(principal, scope, CRYPTO_USER, principal))

    async def versions(self, key: str) -> list[KeyVersion]:
        if self.error:
            raise self.error
        return [one for one in self.there if one.name == key]

    async def version(self, key: str, number: str) -> KeyVersion | None:
        return next((one for one in await self.versions(key) if one.version == number), None)

    async def newest(self, key: str) -> KeyVersion | None:
        return next(reversed(await self.versions(key)), None)

    async def key_names(self) -> list[str]:
        return sorted({one.name for one in self.there})

    async def role_assignments(self, *_: str) -> list[RoleAssignment]:
        return self.roles

    def _change(self, key: str, number: str, **changes: Any) -> None:
        self.there = [
            replace(one, **changes) if (one.name, one.version) == (key, number) else one
            for one in self.there
        ]

    async def enable_key(self, key: str, number: str, *, enabled: bool) -> None:
        self._change(key, number, enabled=enabled)

    async def add_version(self, newest: KeyVersion, expires: int | None, *, min_bits: int) -> str:
        self.min_bits = min_bits
        self.there.append(replace(newest, version="new", exp=expires))
        return "new"

    async def put_key_tags(self, key: str, number: str, tags: Any) -> None:
        self._change(key, number, tags=dict(tags))


class Estate:
    """The cloud. Every instance is in the subscription `apps`, and the session is in `s`.

    Attributes:
        links: name of an instance -> the addresses of its keys, the protector first.
        sick: name of an instance or server -> its inaccessible databases.
        hidden: names of HSMs that exist, and that the session may not read.
        allowed: the session's permissions on each subscription.
    """

    def __init__(self, **hsms: Keys) -> None:
        self.data = hsms
        self.resources = [target(name=name, activation_status="Active") for name in hsms]
        self.links: dict[str, list[str]] = {}
        self.others: list[Consumer] = []
        self.kept: list[Any] = []
        self.long_term: dict[str, list[Any]] = {}
        self.sick: dict[str, list[Any]] = {}
        self.unreadable: dict[str, Exception] = {}
        self.hidden: set[str] = set()
        self.allowed = [Permission(("*",))]
        self.sql = self.hsms = self.subscription = self
        self.consumers = SimpleNamespace(
            subscriptions=self._subscriptions, using=self._using, databases=self.inaccessible
        )

    def hsm(self, uri: str) -> Keys:
        return self.data[uri.split("/")[2].partition(".")[0]]

    async def all(self) -> list[Any]:
        return self.resources

    async def deleted(self) -> list[Any]:
        return []

    async def check_name(self, name: str) -> NameCheck:
        return NameCheck(available=name not in self.hidden)

    async def trace(self, name: str, *_: str) -> HsmTrace:
        return HsmTrace(why_unknown=f"{name} is hidden")

    async def permissions(self, _: str) -> list[Permission]:
        return self.allowed

    async def locate(self, *_: Any, **__: Any) -> dict[str, str]:
        return {}

    async def _subscriptions(self) -> list[str]:
        return ["s", "apps"]

    async def _using(self, host: str, subscriptions: Any, *_: object) -> KeyUsers:
        found = [one for one in self.others if host in " ".join((one.key_uri, *one.linked))]
        return KeyUsers(tuple(found), tuple(subscriptions))

    async def instances(self, subscription: str = "s") -> list[Instance]:
        ids = {name: f"/subscriptions/apps/resourceGroups/rg/mi/{name}" for name in self.links}
        found = [Instance(ids[name], name, "rg", "r", "Ready", "", "", (name,)) for name in ids]
        return found if subscription == "apps" else []

    async def keys(self, instance: str) -> list[InstanceKey]:
        name = instance.rpartition("/")[2]
        if name in self.unreadable:
            raise self.unreadable[name]
        return [InstanceKey(uri, "AzureKeyVault", uri, uri[-32:]) for uri in self.links[name]]

    async def protector(self, instance: str) -> Protector:
        row = (await self.keys(instance))[0]
        return Protector(row.name, row.type, row.uri, row.thumbprint, auto_rotation=False)

    async def delete_key(self, instance: str, name: str) -> dict[str, Any]:
        self.links[instance.rpartition("/")[2]].remove(name)
        return {}

    async def failover_groups(self, _: Any) -> list[Any]:
        return []

    async def inaccessible(self, owner: str) -> list[Any]:
        return self.sick.get(owner.rpartition("/")[2], [])

    async def backups(self, _: Instance) -> list[Any]:
        return self.kept

    async def long_term_backups(self, *_: str) -> dict[str, list[Any]]:
        return self.long_term

    async def protector_set(self, *_: str) -> str:
        return CHANGED
