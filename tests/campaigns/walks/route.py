"""Choose a walk's estate and events from its seed."""

import random
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from drengine.lab.spec import (
    ConsumerSpec,
    DatabaseSpec,
    EstateSpec,
    GroupSpec,
    InstanceSpec,
    KeySpec,
    VaultSpec,
)

WEST, NORTH = "westeurope", "northeurope"
HSM, WEST_VAULT, NORTH_VAULT = "contoso--hsm", "kv-amber", "kv-cedar"
STORES = (HSM, WEST_VAULT, NORTH_VAULT)
GROUP, PRIMARY, SECONDARY = "fog-sales", "mi-first", "mi-second"
INSTANCE, SERVER, DISKS, FILES = "mi-alone", "sql-shop", "disks-web", "files-logs"
POSTGRES, KEYED_DATABASE, MENTION = "pg-crm", "db-tenant", "logic-notes"
SEEDING_DATABASE = "crm"
KEYS, NORTH_KEYS = ("tde", "app"), ("log", "web")
"""The lab links a key of each vault that has one of that name, so only a pair shares names."""

REPAIR, FAILOVER = "colleague-repairs", "colleague-fails-over"
INTERRUPTED, FINISHED = "recover-to-gate", "recover-to-end"
THROTTLED, UNTHROTTLED, AZURE_FAILS_OVER = "throttled", "unthrottled", "automatic-failover"
THROTTLED_READS = {
    "storage-lists": ".*/storageAccounts(/[^/]+/encryptionScopes)?",
    "instance-lists": ".*/managedInstances",
    "instances": ".*/managedInstances/[^/]+(/keys|/encryptionProtector/current)?",
    "databases": ".*/(databases|inaccessibleManagedDatabases)",
    "groups": ".*/instanceFailoverGroups(/[^/]+)?",
    "graph": ".*/Microsoft.ResourceGraph/resources",
    "stores": ".*/(deleted)?(vaults|managedHSMs)(/[^/]+)?",
    "keys": "/keys/[^/]+(/[^/]*)?",
    "roles": ".*/roleAssignments",
}
"""The target of `THROTTLED` is `READS[:FAULT]`. These paths get it until `UNTHROTTLED`."""
MANAGER_THROTTLING = ("throttled", "throttled-action", "throttled-subscription")
SERVER_ERRORS = ("server-error", "provider-error", "unavailable", "gateway-timeout")
_OF_LISTS = (*MANAGER_THROTTLING, "forbidden", *SERVER_ERRORS)
FAULTS_OF_READS = {
    **dict.fromkeys(THROTTLED_READS, MANAGER_THROTTLING),
    "storage-lists": _OF_LISTS,
    "instance-lists": _OF_LISTS,
    "graph": ("throttled-graph", "throttled-tenant", "forbidden", "unavailable"),
    "keys": ("throttled-vault",),
}
"""The lab's faults that Azure may send there. A 5xx of a resource itself would be an outage."""
_ODDS = {
    "kit": 0.3,
    "roles": 0.5,
    "pair": 0.4,
    "omit": 0.3,
    "untidy": 0.3,
    "alarm": 0.5,
    "reader": 0.2,
    "hang": 0.15,
    "catch-up": 0.2,
    "automatic": 0.15,
    "seeding": 0.2,
}
_OF_LOST_PRIMARY = frozenset({"catch-up", "automatic", "seeding"})
_EVENT_COUNT = 10
_MINUTES = (2, 12, 12, 12, 40)
"""Before SQL has noticed; within the auto-heal window; and after it."""
_HALVES = ("sql", "sql,other", "sql,vault,other", "hsm,vault,other")
_STORED = Path(__file__).with_name("stored.toml")


class Event(NamedTuple):
    """A disaster of the lab or one of the events above, and the minutes until the next check."""

    kind: str
    target: str = ""
    minutes: int = 12

    def __str__(self) -> str:
        return f"{self.kind} {self.target or '-'} {self.minutes}"

    @classmethod
    def parse(cls, text: str) -> Event:
        kind, target, minutes = text.split()
        return cls(kind, "" if target == "-" else target, int(minutes))


@dataclass(frozen=True)
class Route:
    """One walk.

    Attributes:
        consumers: name -> `STORE/KEY REGION`. The primary stands for its group.
        traits: `kit`; `roles`, if the vaults use them instead of access policies; `pair`, if the
            group's secondary has a copy of the key in its own region; `omit`, if lists leave out
            a lost region's resources instead of failing; `untidy`, if others have access to
            the vaults, and a Logic App names a key; `alarm`, if the scan's alarm runs at each
            check; `reader`, if the operator has only Reader; `hang`, if a lost region's reads get
            no response; `catch-up`, if a group hides that its primary is lost; `automatic`, if
            Azure may fail it over; `seeding`, if it has a second database, which is still seeding.
        known_faults: the number of an event and a rule, for each fault that isn't fixed yet.
    """

    seed: int
    consumers: Mapping[str, str]
    traits: frozenset[str]
    events: tuple[Event, ...]
    known_faults: frozenset[tuple[int, int]] = frozenset()

    def place_of(self, consumer: str) -> tuple[str, str, str]:
        """Return a consumer's store, key and region."""
        store, key, region = self.consumers[consumer].replace("/", " ").split()
        return store, key, region

    def describe(self) -> str:
        consumers = (f"{name} on {place}" for name, place in self.consumers.items())
        return "; ".join([*sorted(self.traits), *consumers])

    def to_toml(self) -> str:
        """Return the route as an entry of `stored.toml`."""
        consumers = ", ".join(f'{name} = "{place}"' for name, place in self.consumers.items())
        events = "".join(f'  "{event}",\n' for event in self.events)
        traits = " ".join(sorted(self.traits))
        return (
            f'[{self.seed}]\ntraits = "{traits}"\nconsumers = {{ {consumers} }}\n'
            f"events = [\n{events}]\n"
        )


def read_stored_routes() -> dict[int, Route]:
    """Return the walks that once showed a fault, by seed."""
    return {
        int(seed): Route(
            int(seed),
            entry["consumers"],
            frozenset(entry["traits"].split()),
            tuple(map(Event.parse, entry["events"])),
            frozenset((row["event"], row["rule"]) for row in entry.get("known_faults", ())),
        )
        for seed, entry in tomllib.loads(_STORED.read_text()).items()
    }


def route_of(seed: int) -> Route:
    chance = random.Random(seed)
    traits = {name for name, share in _ODDS.items() if chance.random() < share}
    if "reader" in traits:  # who can't create a kit
        traits.discard("kit")

    def place(store: str = "", region: str = "") -> str:
        store = store or chance.choice(STORES)
        home = NORTH if store == NORTH_VAULT else WEST
        keys = NORTH_KEYS if store == NORTH_VAULT and "pair" not in traits else KEYS
        return f"{store}/{chance.choice(keys)} {region or chance.choice((home, home, NORTH))}"

    group_store = WEST_VAULT if "pair" in traits else chance.choice((HSM, HSM, NORTH_VAULT))
    consumers = {PRIMARY: place(group_store, WEST)}
    if group_store != HSM or chance.random() < 0.4:
        consumers[INSTANCE] = place("" if group_store == HSM else HSM)
    others = chance.sample((SERVER, DISKS, FILES, POSTGRES, KEYED_DATABASE), 2)
    consumers |= {name: place() for name in others}
    estate = Route(seed, consumers, frozenset(traits), ())
    return Route(seed, consumers, estate.traits, tuple(_choose_events(chance, estate)))


def _choose_events(chance: random.Random, estate: Route) -> Iterator[Event]:
    past, faults = _Past(estate, chance), random.Random(f"faults {estate.seed}")
    for _ in range(_EVENT_COUNT):
        weights = past.weigh_kinds()
        (kind,) = chance.choices(list(weights), list(weights.values()))
        event = Event(*past.aim(kind), chance.choice(_MINUTES))
        if event.kind == THROTTLED:
            fault = faults.choice(FAULTS_OF_READS[event.target])
            event = event._replace(target=f"{event.target}:{fault}")
        past.note(event)
        yield event


@dataclass
class _Past:
    """What the events so far have done. What a `recover` has achieved isn't known here."""

    estate: Route
    chance: random.Random
    kinds: list[str] = field(default_factory=list)
    damaged: list[str] = field(default_factory=list)
    silent_vaults: list[str] = field(default_factory=list)
    lost_region: str = ""
    is_half_back: bool = False
    is_throttled: bool = False

    def weigh_kinds(self) -> dict[str, float]:
        is_troubled = bool(self.damaged or self.lost_region)
        is_all_lost = bool(self.lost_region) and not self.is_half_back
        weights = {
            "accident": 2 if len(self.damaged) > 1 else 4,
            "second-fault": 2 if self.damaged else 0,
            REPAIR: len(self.damaged),
            FAILOVER: 0.7,
            "region-lost": 0 if is_all_lost else 1.2,
            "half-back": 1 if is_all_lost else 0,
            "region-back": 2 if self.lost_region else 0,
            "vault-outage": 0 if self.silent_vaults else 0.5,
            "vault-back": 1.5 if self.silent_vaults else 0,
            THROTTLED: 0 if self.is_throttled else 1.5,
            UNTHROTTLED: 4 if self.is_throttled else 0,
            INTERRUPTED: 1.5 if is_troubled else 0,
            FINISHED: 3 if is_troubled else 0.2,
        }
        if "hang" in self.estate.traits:
            return self._weigh_for_hanging(weights)
        if self.estate.traits & _OF_LOST_PRIMARY:
            return self._weigh_for_lost_primary(weights)
        return weights

    def _weigh_for_hanging(self, weights: dict[str, float]) -> dict[str, float]:
        """A check takes real minutes while reads hang. So there is one, beside an accident."""
        if self.lost_region:
            return {"region-back": 1}
        is_due = self.damaged and "region-lost" not in self.kinds
        return weights | {"region-lost": 10 if is_due else 0}

    def _weigh_for_lost_primary(self, weights: dict[str, float]) -> dict[str, float]:
        """Lose the primary's region soon, and let Azure or `recover` fail over."""
        if "region-lost" not in self.kinds:
            return weights | {"region-lost": 5}
        if self.kinds[-1] == "region-lost" and "automatic" in self.estate.traits:
            return {AZURE_FAILS_OVER: 2, FINISHED: 1}
        return {FINISHED: 3, "accident": 1} if self.kinds[-1] == "region-lost" else weights

    def aim(self, kind: str) -> tuple[str, str]:
        """Return the event for one of `weigh_kinds`, and its target."""
        chance = self.chance
        if kind in ("accident", "second-fault"):
            return self._aim_accident(kind)
        if kind == "half-back":
            return "region-back", f"{self.lost_region}:{chance.choice(_HALVES)}"
        if kind == "vault-outage":
            return chance.choice((kind, "vault-silent")), chance.choice((WEST_VAULT, NORTH_VAULT))
        regions = [WEST] if self.estate.traits & _OF_LOST_PRIMARY else [WEST, WEST, WEST, NORTH]
        named_stores = self.damaged if chance.random() < 0.3 else []  # as if in a second terminal
        targets = {
            REPAIR: self.damaged,
            "region-lost": [self.lost_region] if self.lost_region else regions,
            "region-back": [self.lost_region],
            "vault-back": self.silent_vaults,
            THROTTLED: list(THROTTLED_READS),
            INTERRUPTED: named_stores,
            FINISHED: named_stores,
        }
        return kind, chance.choice(targets.get(kind) or [""])

    def _aim_accident(self, kind: str) -> tuple[str, str]:
        if kind == "second-fault":
            return _choose_second_fault(self.chance, self.estate, self.chance.choice(self.damaged))
        kind, target, store = _choose_accident(self.chance, self.estate)
        self.damaged = [*dict.fromkeys([*self.damaged, store])]
        return kind, target

    def note(self, event: Event) -> None:
        kind, target, _ = event
        self.kinds.append(kind)
        if kind == REPAIR:
            self.damaged.remove(target)
        elif kind == "region-lost":
            self.lost_region, self.is_half_back = target, False
        elif kind == "region-back":
            self.is_half_back = ":" in target
            self.lost_region = self.lost_region if self.is_half_back else ""
        elif kind in ("vault-outage", "vault-silent"):
            self.silent_vaults = [*dict.fromkeys([*self.silent_vaults, target])]
        elif kind == "vault-back":
            self.silent_vaults.remove(target)
        elif kind in (THROTTLED, UNTHROTTLED):
            self.is_throttled = kind == THROTTLED


def _choose_second_fault(chance: random.Random, estate: Route, store: str) -> tuple[str, str]:
    """Return a disaster for a store that has one already, and its target."""
    if store != HSM and chance.random() < 0.4:
        return "vault-outage", store
    while True:
        kind, target, struck = _choose_accident(chance, estate)
        if struck == store:
            return kind, target


def _choose_accident(chance: random.Random, estate: Route) -> tuple[str, str, str]:
    """Return a disaster, its target, and the store whose consumers it hits."""
    victim = chance.choice(list(estate.consumers))
    store, key, _ = estate.place_of(victim)
    if victim == PRIMARY and chance.random() < 0.4:
        victim = SECONDARY
        store = NORTH_VAULT if "pair" in estate.traits else store
    in_vault = "" if store == HSM else f"{store}:"
    accidents = {
        ("access-revoked", in_vault + victim): 4,
        ("key-disabled", in_vault + key): 2,
        ("key-deleted", in_vault + key): 1,
        ("vault-deleted" if in_vault else "hsm-deleted", store): 2,
        ("vault-model-switched", store): 0.5 if in_vault else 0,
        ("identity-deleted", victim): 0 if victim in (POSTGRES, KEYED_DATABASE) else 0.4,
    }
    ((kind, target),) = chance.choices(list(accidents), list(accidents.values()))
    return kind, target, store


def estate_of(route: Route) -> EstateSpec:
    keys = tuple(map(KeySpec, KEYS))
    uses_roles, is_pair = "roles" in route.traits, "pair" in route.traits

    def consumer(name: str) -> ConsumerSpec:
        store, key, region = route.place_of(name)
        return ConsumerSpec(name, region, key, vault="" if store == HSM else store)

    def server(name: str) -> InstanceSpec:
        spec = consumer(name)
        is_seeding = name == PRIMARY and "seeding" in route.traits
        databases = ("orders", SEEDING_DATABASE) if is_seeding else ("orders",)
        return InstanceSpec(name, spec.location, databases, spec.key, vault=spec.vault)

    def having(name: str) -> list[str]:
        return [name] if name in route.consumers else []

    def keyed_database(name: str) -> DatabaseSpec:
        spec = consumer(name)
        return DatabaseSpec(name, spec.location, spec.key, vault=spec.vault, server="sql-host")

    databases = tuple(map(keyed_database, having(KEYED_DATABASE)))
    hosts = (InstanceSpec(spec.server, spec.location, (), key="") for spec in databases)
    is_untidy = "untidy" in route.traits
    mention = ConsumerSpec(MENTION, WEST, KEYS[0], vault=WEST_VAULT)
    north_keys, original = ((), WEST_VAULT) if is_pair else (tuple(map(KeySpec, NORTH_KEYS)), "")
    return EstateSpec(
        source_hsm=HSM,
        purge_protection=True,
        keys=keys,
        vaults=(
            VaultSpec(WEST_VAULT, WEST, keys, uses_roles=uses_roles, untidy=is_untidy),
            VaultSpec(
                NORTH_VAULT, NORTH, north_keys, original, uses_roles=uses_roles, untidy=is_untidy
            ),
        ),
        groups=(GroupSpec(GROUP, server(PRIMARY), SECONDARY, NORTH),),
        standalone=tuple(map(server, having(INSTANCE))),
        sql_servers=(*map(server, having(SERVER)), *hosts),
        keyed_databases=databases,
        postgres_servers=tuple(map(consumer, having(POSTGRES))),
        logic_apps=(mention,) if is_untidy else (),
        disk_encryption_sets=tuple(map(consumer, having(DISKS))),
        storage_accounts=tuple(map(consumer, having(FILES))),
    )
