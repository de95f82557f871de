"""Choose a walk's estate and events from its seed."""

from __future__ import annotations

import random
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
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
KEYS, NORTH_KEYS = ("tde", "app"), ("log", "web")
"""The lab links a key of each vault that has one of that name, so only a pair shares names."""

REPAIR, FAILOVER = "colleague-repairs", "colleague-fails-over"
INTERRUPTED, FINISHED = "recover-to-gate", "recover-to-end"
_EVENT_COUNT = 10
_MINUTES = (2, 12, 12, 12, 40)
"""Before SQL has noticed; within the auto-heal window; and after it."""
_HALVES = ("sql", "sql,other", "sql,vault,other", "hsm,vault,other")
_STORED = Path(__file__).with_name("stored.toml")


class Event(NamedTuple):
    """A disaster of the lab or one of the events above, and the minutes until the next look."""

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
            the vaults, and a Logic App names a key.
    """

    seed: int
    consumers: Mapping[str, str]
    traits: frozenset[str]
    events: tuple[Event, ...]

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
        )
        for seed, entry in tomllib.loads(_STORED.read_text()).items()
    }


def route_of(seed: int) -> Route:
    chance = random.Random(seed)
    odds = {"kit": 0.3, "roles": 0.5, "pair": 0.4, "omit": 0.3, "untidy": 0.3}
    traits = {name for name, share in odds.items() if chance.random() < share}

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
    """Yield events that fit those before them. What a `recover` has achieved isn't known here."""
    damaged: list[str] = []
    silent_vault = lost_region = ""
    is_half_back = False
    for _ in range(_EVENT_COUNT):
        is_troubled = bool(damaged or lost_region)
        weights = {
            "accident": 2 if len(damaged) > 1 else 4,
            REPAIR: len(damaged),
            FAILOVER: 0.7,
            "region-lost": 0 if lost_region and not is_half_back else 1.2,
            "half-back": 1 if lost_region and not is_half_back else 0,
            "region-back": 2 if lost_region else 0,
            "vault-back" if silent_vault else "vault-outage": 1.5 if silent_vault else 0.5,
            INTERRUPTED: 1.5 if is_troubled else 0,
            FINISHED: 3 if is_troubled else 0.2,
        }
        (kind,) = chance.choices(list(weights), list(weights.values()))
        target = ""
        if kind == "accident":
            kind, target, store = _choose_accident(chance, estate)
            damaged = [*dict.fromkeys([*damaged, store])]
        elif kind == REPAIR:
            target = damaged.pop(chance.randrange(len(damaged)))
        elif kind == "region-lost":
            target = lost_region = lost_region or chance.choice((WEST, WEST, WEST, NORTH))
            is_half_back = False
        elif kind == "half-back":
            kind, target = "region-back", f"{lost_region}:{chance.choice(_HALVES)}"
            is_half_back = True
        elif kind == "region-back":
            target, lost_region, is_half_back = lost_region, "", False
        elif kind == "vault-outage":
            kind = chance.choice((kind, "vault-silent"))
            target = silent_vault = chance.choice((WEST_VAULT, NORTH_VAULT))
        elif kind == "vault-back":
            target, silent_vault = silent_vault, ""
        elif kind != FAILOVER and damaged and chance.random() < 0.3:
            target = chance.choice(damaged)  # as if in a second terminal
        yield Event(kind, target, chance.choice(_MINUTES))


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
        return InstanceSpec(name, spec.location, ("orders",), spec.key, vault=spec.vault)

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
