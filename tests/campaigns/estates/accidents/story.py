"""Turn a seed into one or two accidents, an estate, and the people who are there."""

import tomllib
from dataclasses import dataclass, replace
from pathlib import Path
from random import Random

from campaigns.estates.generate import HOME
from campaigns.estates.incidents.estate import TDE, WRAP
from campaigns.estates.incidents.story import CONSUMERS, Story, list_ingredients
from drengine.lab.rough_kinds import Rough
from drengine.lab.spec import ConsumerSpec, DatabaseSpec, EstateSpec, InstanceSpec

LINKS = {
    "access-revoked": "role",
    "identity-deleted": "identity",
    "user-identity-deleted": "identity",
    "key-disabled": "key",
    "key-expired": "key",
    "key-not-yet-valid": "key",
    "key-operations-removed": "key",
    "key-deleted": "key",
    "firewall-closed": "network",
    "endpoint-deleted": "network",
    "endpoint-rejected": "network",
    "dns-record-deleted": "network",
    "hsm-deleted": "hsm",
    "destroyed": "hsm",
}
"""The lab's disasters, in the order in which they can follow each other, and what they break."""
OF_ENDPOINTS = frozenset({"endpoint-deleted", "endpoint-rejected", "dns-record-deleted"})
REVOCABLE = {
    "instance": "mi-alone",
    "disks": "disks",
    "storage-account": "contoso-files",
    "sql-server": "shop",
}
"""An ingredient -> the name of the one consumer that it adds."""
POSTGRES, KEYED_DATABASE, MENTION = "pg-orders", "tenant1", "nightly-export"
_COLLEAGUE_CAN_REPAIR = {"access-revoked", "key-disabled", "key-deleted", "hsm-deleted"}
_CHANCES = {
    "instance": 0.45,
    "failover-group": 0.2,
    "disks": 0.3,
    "storage-account": 0.3,
    "sql-server": 0.3,
    "subscriptions": 0.3,
    "private": 0.25,
    "policies": 0.4,
    "no-kit": 0.5,
    "noticed-late": 0.3,
}


@dataclass(frozen=True, slots=True)
class Accident:
    """What happens in one seed.

    Attributes:
        story: the estate, and the ingredients that generated incidents have, too.
        disasters: keys of `LINKS`, or of `VAULT_LINKS`.
        is_only_administrator: the operator has no role for keys.
        is_outside: the HSM's firewall refuses the operator.
        has_colleague: somebody repairs by hand while the first approval is open.
        has_slow_roles: a new role takes five minutes to work.
        has_second_incident: the key is disabled days after the team has closed its tasks.
        revoked: a key of `REVOCABLE`; that consumer's role was removed on purpose beforehand.
        vaults: in how many vaults the keys are; with 0, they are in the HSM.
        uses_roles: Azure roles grant access to the vaults, instead of access policies.
        has_private_vaults: instances reach them through private endpoints.
        services: which of `POSTGRES` and `KEYED_DATABASE` the estate has.
        is_untidy: a Logic App names a key, and a deployer has access to the vaults.
        hits_all: `access-revoked` hits every consumer of a vault, as a redeployed template does.
        has_alarm: a job runs the scan's alarm for the vaults.
    """

    story: Story
    disasters: tuple[str, ...]
    is_only_administrator: bool = False
    is_outside: bool = False
    has_colleague: bool = False
    has_slow_roles: bool = False
    has_second_incident: bool = False
    revoked: str = ""
    vaults: int = 0
    uses_roles: bool = False
    has_private_vaults: bool = False
    services: tuple[str, ...] = ()
    is_untidy: bool = False
    hits_all: bool = False
    has_alarm: bool = False

    @property
    def are_roles_late(self) -> bool:
        """Whether a new role takes five minutes, for this accident's sake or in its rough lab."""
        return self.has_slow_roles or Rough.DELAYS in self.story.rough_kinds

    def describe(self) -> str:
        model = "roles" if self.uses_roles else "access policies"
        circumstances = {
            f"{'two vaults' if self.vaults > 1 else 'a vault'} with {model}": self.vaults,
            "private vaults": self.has_private_vaults,
            "only Administrator": self.is_only_administrator,
            "outside the firewall": self.is_outside,
            "a colleague repairs": self.has_colleague,
            "slow roles": self.has_slow_roles,
            "a second incident": self.has_second_incident,
            f"{self.revoked} revoked on purpose": self.revoked,
            **dict.fromkeys(self.services, True),
            "untidy": self.is_untidy,
            "all lose access": self.hits_all,
            "the scan's alarm": self.has_alarm,
        }
        details = [*sorted(self.story.ingredients), *filter(circumstances.get, circumstances)]
        return f"{' + '.join(self.disasters)} ({', '.join(details)})"


def accident_of(seed: int) -> Accident:
    """Return the accident of a seed. Any 14 seeds in a row have every disaster."""

    def draw(question: str, chance: float) -> bool:
        return Random(f"{seed}/accident/{question}").random() < chance

    first = list(LINKS)[seed % len(LINKS)]
    disasters = {first}
    if draw("two", 0.4):
        others = [other for other in LINKS if _can_combine(first, other)]
        disasters.add(Random(f"{seed}/second").choice(others))
    names = {name for name, chance in _CHANCES.items() if draw(name, chance)}
    if disasters & OF_ENDPOINTS:
        names |= {"private", "instance"}
    if "firewall-closed" in disasters and "private" in names:
        names.add("disks")  # instances pass a closed firewall through their endpoints
    if names.isdisjoint(list_ingredients(CONSUMERS)):
        names.add(Random(f"{seed}/consumer").choice(list_ingredients(CONSUMERS)))
    has_firewall = "private" in names or "firewall-closed" in disasters
    can_colleague_help = disasters <= _COLLEAGUE_CAN_REPAIR and "private" not in names
    has_kit = "no-kit" not in names
    # It is a further consumer, so that the disasters still have one to hit.
    unused = [name for name in REVOCABLE if name not in names]
    revoked = ""
    if has_kit and unused and draw("revocation", 0.4):
        revoked = Random(f"{seed}/revoked").choice(unused)
        names.add(revoked)
    return Accident(
        Story(seed, first, frozenset(names)),
        tuple(kind for kind in LINKS if kind in disasters),
        is_only_administrator=draw("administrator", 0.35),
        is_outside=has_firewall and draw("outside", 0.4),
        has_colleague=can_colleague_help and draw("colleague", 0.6),
        has_slow_roles=draw("slow roles", 0.2),
        has_second_incident=has_kit and draw("second incident", 0.4),
        revoked=revoked,
        # No service without a virtual network reaches a private HSM of these estates.
        services=() if "private" in names else draw_services(seed),
        is_untidy=True,
    )


def draw_services(seed: int) -> tuple[str, ...]:
    names = (POSTGRES, KEYED_DATABASE)
    return tuple(name for name in names if Random(f"{seed}/service/{name}").random() < 0.35)


def with_services(spec: EstateSpec, accident: Accident) -> EstateSpec:
    """Return an estate with the accident's further services, and its Logic App."""
    if POSTGRES in accident.services:
        spec = replace(spec, postgres_servers=(ConsumerSpec(POSTGRES, HOME, WRAP),))
    if KEYED_DATABASE in accident.services:
        server = InstanceSpec("tenants", HOME, (), key="")
        database = DatabaseSpec(KEYED_DATABASE, HOME, WRAP, server=server.name)
        spec = replace(spec, sql_servers=(*spec.sql_servers, server), keyed_databases=(database,))
    if accident.is_untidy:
        spec = replace(spec, logic_apps=(ConsumerSpec(MENTION, HOME, TDE),))
    return spec


def read_stored_accidents() -> dict[int, Accident]:
    """Return the accidents of `stored.toml`, by their seeds."""
    accidents = {}
    for seed, entry in tomllib.loads(Path(__file__).with_name("stored.toml").read_text()).items():
        disasters = tuple(entry.pop("disasters"))
        ingredients, kinds = frozenset(entry.pop("ingredients")), ",".join(entry.pop("rough", ()))
        story = Story(
            int(seed), disasters[0], ingredients, is_rough=bool(kinds), stored_kinds=kinds
        )
        services = tuple(entry.pop("services", ()))
        accidents[story.seed] = Accident(story, disasters, services=services, **entry)
    return accidents


def _can_combine(first: str, second: str) -> bool:
    return LINKS[first] != LINKS[second] and {first, second} != {"key-deleted", "destroyed"}
