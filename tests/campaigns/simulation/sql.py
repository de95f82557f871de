"""SQL Managed Instances in memory, in failover groups and alone, all on the lost HSM's key.

What must never be done to an instance is noted in `wrongs` when it arrives, whatever the
service would have answered: a protector whose key is not linked there or not on the target,
a primary before its secondary.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Any

from campaigns.simulation.hsms import NEVER_MS, SUFFIX
from campaigns.simulation.trace import Request
from drengine.actions.lookup.target import host_of, instance_key_name, kid_on
from drengine.common.errors import AzureError
from drengine.common.ids import RunId, child_id
from drengine.engine.state.operations import Operation, OperationKind
from drengine.estate.azure_resources import (
    Database,
    FailoverGroup,
    Instance,
    InstanceKey,
    Protector,
)
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.estate.silence import READS_FOR_SILENCE

if TYPE_CHECKING:
    from campaigns.simulation.cloud import SimCloud

LINK_MS, ASK_MS, SWITCH_MS, REEVALUATE_MS = 1_000, 3_000, 40_000, 10_000
FAILOVER_MS = 31_000
TARGET_HOST = f"target.{SUFFIX}"


@cache
def groups_of(count: int) -> dict[str, tuple[str, ...]]:
    """Return the name of each group with its instances, the primary first: every other is a pair."""
    groups: dict[str, tuple[str, ...]] = {"fog": ("mi-one", "mi-two"), "mi-alone": ("mi-alone",)}
    for i in range(2, count):
        groups |= {f"fog-{i}": (f"mi-{i}", f"mi-{i}b")} if i % 2 else {f"mi-{i}": (f"mi-{i}",)}
    return dict(list(groups.items())[:count])


def instance_id(name: str) -> str:
    return f"/subscriptions/s/instances/{name}"


@dataclass
class SimInstance:
    """One instance: its key rows, its protector, and until when it is busy."""

    name: str
    rows: dict[str, InstanceKey]
    seen_ms: dict[str, int]
    protector: str
    becomes: str = ""
    busy_until: int = 0
    sick: bool = True

    @property
    def is_on_target(self) -> bool:
        return host_of(self.rows[self.protector].uri) == TARGET_HOST

    def settle(self, now_ms: int) -> None:
        """Let a change of the protector that has ended take effect."""
        if self.becomes and now_ms >= self.busy_until:
            self.protector, self.becomes = self.becomes, ""


def key_row(kid: str) -> InstanceKey:
    return InstanceKey(instance_key_name(kid), "AzureKeyVault", kid, f"T-{kid.split('/')[4]}")


def _new(name: str) -> SimInstance:
    row = key_row(f"https://source.{SUFFIX}/keys/alpha/{0:032x}")
    return SimInstance(name, {row.name: row}, {}, row.name)


def planned_groups(count: int) -> list[dict[str, Any]]:
    """Return what the discovery of the plan would find."""
    return [
        {
            "name": group,
            "id": f"fog:{group}" if len(names) > 1 else instance_id(names[0]),
            "failover_group": {"name": group, "resource_group": "rg"} if len(names) > 1 else None,
            "members": [_member(name, i, len(names)) for i, name in enumerate(names)],
        }
        for group, names in groups_of(count).items()
    ]


LOST = "region-0"


def lost_region(count: int) -> dict[str, Any]:
    """Return what the plan would find where the region of all primaries is lost."""
    pairs = [group for group in planned_groups(count) if group["failover_group"]]
    return {
        "region": LOST,
        "hit": False,
        "uri": f"https://source.{SUFFIX}/",
        "failovers": [{**p, "to": "region-1", "data_loss": True, "in_sync": False} for p in pairs],
        "forced": [pair["name"] for pair in pairs],
        "living": [{**pair, "members": pair["members"][1:]} for pair in pairs],
        "instances": [group["members"][0]["name"] for group in planned_groups(count)],
        "alone": [],
        "restorable": [],
        "copies": [],
    }


def _member(name: str, place: int, among: int) -> dict[str, Any]:
    return {
        "id": instance_id(name),
        "name": name,
        "resource_group": "rg",
        "location": f"region-{place}",
        "tier": "GeneralPurpose",
        "fqdn": "",
        "principals": [f"p-{name}"],
        "role": ("Primary", "Secondary")[place] if among > 1 else "Standalone",
        "databases": [{"name": "db", "status": "Online"}],
        "keys": ["source_alpha"],
    }


@dataclass
class SimSql:
    """The SQL resource provider.

    Attributes:
        ill: the group with an instance that refuses something for good, empty where all are well.
        late: the groups that the plan lacks.
        needs_revalidation: the instances whose databases a switch alone doesn't bring online.
        moved_ms: by group: from when on its roles are seen as swapped.
        is_region_lost: whether the first primaries are silent when they are asked for that.
    """

    cloud: SimCloud
    wrongs: list[str] = field(default_factory=list)
    ill: str = ""
    late: tuple[str, ...] = ()
    needs_revalidation: tuple[str, ...] = ()
    moved_ms: dict[str, int] = field(default_factory=dict)
    is_region_lost: bool = False

    def __post_init__(self) -> None:
        fate = self.cloud.fate
        self._groups = groups_of(fate.groups) if fate.sql else {}
        self._group_of = {name: group for group, names in self._groups.items() for name in names}
        self._by_id = {instance_id(name): _new(name) for name in self._group_of}
        if len(self._groups) > 1 and fate.troubles.ill:
            self.ill = list(self._groups)[fate.seed % len(self._groups)]

    def linked(self) -> tuple[str, ...]:
        """Return what has a key of the target linked, or is about to."""
        return tuple(
            f"{each.name} linked"
            for each in self._by_id.values()
            if any(host_of(row.uri) == TARGET_HOST for row in each.rows.values())
        )

    def link_by_hand(self) -> None:
        """Link on each instance what is on the target, as a person does with az."""
        for each in self._by_id.values():
            for kid in [kid_on(row.uri, TARGET_HOST) for row in each.rows.values()]:
                each.rows.setdefault(instance_key_name(kid), key_row(kid))

    def heal(self) -> None:
        """Let all instances reach the key that they have, as where their HSM lives on."""
        for each in self._by_id.values():
            each.sick = False

    def left_behind(self) -> list[str]:
        """Return the instances whose protector is not on the target; what is ill is not one."""
        well = [each for each in self._by_id.values() if self._group_of[each.name] != self.ill]
        for each in well:
            each.settle(self.cloud.now())
        return [each.name for each in well if not each.is_on_target]

    def is_ill(self, run: RunId) -> bool:
        """Whether a run is the one of the group that cannot be recovered."""
        return bool(self.ill) and run.endswith(f"/{self.ill}")

    def _refuse_if_ill(self, instance: str, name: str) -> None:
        group = self._group_of[instance.rsplit("/", 1)[-1]]
        if group == self.ill and name == self.cloud.fate.troubles.ill:
            code = "AzureKeyVaultNoServerIdentity"
            raise AzureError(f"{instance} refuses: {name}", status=400, service_code=code)

    def granting(self, principal: str) -> tuple[RunId, str]:
        """Return who sends a role assignment for an instance's identity."""
        return self._child(principal.removeprefix("p-")), "grant"

    def _child(self, instance: str) -> RunId:
        run = child_id(self.cloud.root, "repoint")
        group = self._group_of[instance.rsplit("/", 1)[-1]]
        return child_id(child_id(run, "late-groups" if group in self.late else "groups"), group)

    def _place(self, instance: str, verb: str) -> tuple[RunId, str]:
        name = instance.rsplit("/", 1)[-1]
        role = "primary" if name == self._groups[self._group_of[name]][0] else "secondary"
        return self._child(instance), f"{verb}-{role}"

    async def _read(self, instance: str, what: str) -> SimInstance:
        await self.cloud.read(f"sql.{what}")
        found = self._by_id[instance]
        found.settle(self.cloud.now())
        return found

    async def instances(self, _: str = "") -> list[Instance]:
        await self.cloud.read("sql.instances")
        return [self._instance(each) for each in self._by_id.values()]

    async def get(self, instance: str) -> Instance:
        return self._instance(await self._read(instance, "get"))

    async def failover_groups(self, instances: Sequence[Instance]) -> list[FailoverGroup]:
        await self.cloud.read("sql.groups")
        group = self._group_of[instances[0].name] if instances else ""
        if len(self._groups.get(group, ())) < 2:
            return []
        primary, secondary = (instance_id(name) for name in self._groups[group])
        if self.cloud.now() >= self.moved_ms.get(group, NEVER_MS):
            primary, secondary = secondary, primary
        role = "Primary" if instances[0].id == primary else "Secondary"
        return [FailoverGroup(group, group, "rg", "region", role, "", primary, secondary)]

    async def start_failover(self, seen: FailoverGroup, *, data_loss: bool) -> Operation:
        del data_loss

        def effect(request: Request) -> Operation:
            if seen.name in self.moved_ms:
                code = "InstanceFailoverGroupFailoverRequestOnPrimary"
                raise AzureError(f"{seen.name} has failed over", status=400, service_code=code)
            operation = self.cloud.job(request, FAILOVER_MS, OperationKind.ARM)
            self.moved_ms[seen.name] = max(request.done_ms, self.cloud.seen_from(request))
            request.seen_ms = self.moved_ms[seen.name]
            return operation

        place = (child_id(child_id(self.cloud.root, "fail-over"), seen.name), "fail-over")
        return await self.cloud.change("fail-over", effect, place)  # type: ignore[return-value]

    async def keys(self, instance: str) -> list[InstanceKey]:
        found, now = await self._read(instance, "keys"), self.cloud.now()
        return [row for name, row in found.rows.items() if now >= found.seen_ms.get(name, 0)]

    async def protector(self, instance: str, *_: object) -> Protector:
        found = await self._read(instance, "protector")
        self._fail_if_lost(found.name)
        row = found.rows[found.protector]
        return Protector(row.name, row.type, row.uri, row.thumbprint, auto_rotation=False)

    async def ask_databases(self, instance: str) -> None:
        self._fail_if_lost((await self._read(instance, "databases")).name)

    def _fail_if_lost(self, name: str) -> None:
        if self.is_region_lost and name in (pair[0] for pair in self._groups.values()):
            error = AzureError("its region is lost", status=503, transient=True)
            error.unanswered_tries = READS_FOR_SILENCE
            raise error

    async def databases(self, instance: str) -> list[Database]:
        found = await self._read(instance, "databases")
        sick = found.sick and (found.name in self.needs_revalidation or not found.is_on_target)
        return [Database("db", "Inaccessible" if sick else "Online")]

    async def inaccessible(self, instance: str) -> list[Database]:
        return [one for one in await self.databases(instance) if one.status == "Inaccessible"]

    async def backups(self, _: object) -> list[Any]:
        await self.cloud.read("sql.backups")
        return []

    async def long_term_backups(self, *_: str) -> dict[str, list[Any]]:
        await self.cloud.read("sql.backups")
        return {}

    async def retention(self, *_: object) -> dict[str, str]:
        await self.cloud.read("sql.retention")
        return {}

    async def busy(self, instance: str) -> list[str]:
        found = await self._read(instance, "busy")
        return ["UpdateProtector"] if self.cloud.now() < found.busy_until else []

    async def losses(self, resource_group: str, since: str) -> list[Any]:
        del resource_group, since
        await self.cloud.read("sql.losses")
        return []

    def tries_keys(self) -> bool:
        return True

    async def validate_key(self, instance: str, kid: str) -> KeyValidation:
        del instance, kid
        return KeyValidation()

    async def start_validate(self, instance: str, kid: str) -> Operation:
        del kid

        def effect(request: Request) -> Operation:
            self._refuse_if_ill(instance, "ask")
            return self.cloud.job(request, ASK_MS, OperationKind.ARM)

        place = self._place(instance, "ask")
        return await self.cloud.change("ask", effect, place)  # type: ignore[return-value]

    async def put_key(self, instance: str, key_name: str, kid: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            self._refuse_if_ill(instance, "link")
            if not any(key.name == kid.split("/")[4] for key in self._target_keys()):
                self.wrongs.append(f"{found.name}: a key was linked that is not on the target")
            if key_name not in found.rows:
                found.rows[key_name] = key_row(kid)
                found.seen_ms[key_name] = self.cloud.seen_from(request)
            return self.cloud.job(request, LINK_MS, OperationKind.ARM)

        place = self._place(instance, "link")
        return await self.cloud.change("link", effect, place)  # type: ignore[return-value]

    def _target_keys(self) -> list[Any]:
        hsm = self.cloud.hsms_by_name.get("target")
        if hsm is None:
            return []
        hsm.settle(self.cloud.now())
        return hsm.keys

    async def put_protector(self, instance: str, key_name: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            self._refuse_if_ill(instance, "switch")
            now = self.cloud.now()
            found.settle(now)
            if now < found.busy_until:
                raise AzureError(f"{found.name} is busy", status=409, transient=True)
            self._judge(found, key_name)
            if key_name not in found.rows:
                raise AzureError(f"{found.name} has no key {key_name}", status=400)
            found.becomes, found.busy_until = key_name, now + SWITCH_MS
            request.seen_ms = found.busy_until
            return self.cloud.job(request, SWITCH_MS, OperationKind.ARM)

        place = self._place(instance, "switch")
        return await self.cloud.change("switch", effect, place)  # type: ignore[return-value]

    def _judge(self, found: SimInstance, key_name: str) -> None:
        """Note a change of a protector that must not be asked for."""
        if key_name not in found.rows:
            self.wrongs.append(f"{found.name}: the protector's key is not linked")
        if not self._target_keys():
            self.wrongs.append(f"{found.name}: the target holds no keys for a protector")
        primary, *others = self._groups[self._group_of[found.name]]
        for other in (self._by_id[instance_id(name)] for name in others):
            other.settle(self.cloud.now())
            if found.name == primary and key_name not in other.rows:
                self.wrongs.append(f"{found.name}: {other.name} has not the same key (G02)")
            if found.name == primary and not other.is_on_target:
                self.wrongs.append(f"{found.name}: it was switched before {other.name}")

    async def start_reevaluate(self, instance: str) -> Operation:
        found = self._by_id[instance]

        def effect(request: Request) -> Operation:
            found.sick = found.sick and not found.is_on_target
            return self.cloud.job(request, REEVALUATE_MS, OperationKind.ARM)

        place = (self._child(instance), "reevaluate")
        return await self.cloud.change("reevaluate", effect, place)  # type: ignore[return-value]

    def _instance(self, found: SimInstance) -> Instance:
        place = self._groups[self._group_of[found.name]].index(found.name)
        return Instance(
            id=instance_id(found.name),
            name=found.name,
            resource_group="rg",
            location=f"region-{place}",
            state="Ready",
            tier="GeneralPurpose",
            fqdn="",
            principals=(f"p-{found.name}",),
        )
