"""Turn a seed into one or two accidents in Key Vault vaults, and an estate that uses them."""

from dataclasses import replace
from random import Random

from campaigns.estates.accidents.story import (
    LINKS,
    OF_ENDPOINTS,
    Accident,
    draw_services,
    with_services,
)
from campaigns.estates.generate import HOME, PARTNER
from campaigns.estates.incidents.estate import TDE, WRAP, estate_of
from campaigns.estates.incidents.story import CONSUMERS, Story, list_ingredients
from drengine.lab.spec import ConsumerSpec, EstateSpec, InstanceSpec, KeySpec, VaultSpec

VAULT_LINKS = {kind: link for kind, link in LINKS.items() if link != "hsm"} | {
    "vault-model-switched": "role",
    "vault-deleted": "hsm",
}
"""Like `LINKS`. The link `hsm` is the key store, of either kind."""
FIRST, SECOND = "kv--one", "kv--two"
_EVERY = 3
_CHANCES = {
    "instance": 0.45,
    "failover-group": 0.35,
    "disks": 0.35,
    "storage-account": 0.35,
    "sql-server": 0.35,
    "subscriptions": 0.3,
    "policies": 0.3,
    "no-kit": 0.75,
    "noticed-late": 0.25,
}


def has_vaults(seed: int) -> bool:
    return seed % _EVERY == _EVERY - 1


def vault_accident_of(seed: int) -> Accident:
    """Return the accident of a seed that has vaults. Any 14 of them in a row have each disaster."""

    def draw(question: str, chance: float) -> bool:
        return Random(f"{seed}/vault accident/{question}").random() < chance

    first = list(VAULT_LINKS)[seed // _EVERY % len(VAULT_LINKS)]
    disasters = {first}
    if draw("two", 0.45):
        others = [kind for kind, link in VAULT_LINKS.items() if link != VAULT_LINKS[first]]
        disasters.add(Random(f"{seed}/second").choice(others))
    names = {name for name, chance in _CHANCES.items() if draw(name, chance)}
    is_private = bool(disasters & OF_ENDPOINTS)
    if is_private:
        names.add("instance")
    if names.isdisjoint(list_ingredients(CONSUMERS)):
        names.add(Random(f"{seed}/consumer").choice(list_ingredients(CONSUMERS)))
    is_closed = "firewall-closed" in disasters
    return Accident(
        Story(seed, first, frozenset(names)),
        tuple(kind for kind in VAULT_LINKS if kind in disasters),
        is_only_administrator=draw("administrator", 0.3),
        is_outside=is_closed and draw("outside", 0.4),
        has_slow_roles=draw("slow roles", 0.3),
        vaults=2 if draw("second vault", 0.7 if "failover-group" in names else 0.35) else 1,
        uses_roles=draw("roles", 0.5),
        has_private_vaults=is_private or (not is_closed and draw("private", 0.15)),
        services=draw_services(seed),
        is_untidy=True,
        hits_all="access-revoked" in disasters and draw("all", 0.5),
        has_alarm=draw("alarm", 0.5),
    )


def vault_estate_of(accident: Accident) -> EstateSpec:
    """Return the story's estate, with its consumers' keys in vaults.

    With a failover group, the second vault is the first one's copy in the secondary's region.
    Without one, it has other keys, and every second consumer. A kit's HSM has its own instance.
    """
    spec = with_services(estate_of(accident.story), accident)
    keys = (KeySpec(TDE, versions=2), KeySpec(WRAP))
    first = VaultSpec(
        FIRST, HOME, keys, uses_roles=accident.uses_roles, private=accident.has_private_vaults
    )
    first = replace(first, untidy=accident.is_untidy)
    second = replace(first, name=SECOND, location=PARTNER, keys=(), copy_of=FIRST)
    names = [one.name for one in (*spec.standalone, *spec.sql_servers, *spec.consumers) if one.key]
    in_second = []
    if accident.vaults > 1 and not spec.groups:
        other_keys = tuple(replace(key, name=f"{key.name}-two") for key in keys)
        second, in_second = replace(first, name=SECOND, keys=other_keys), names[1::2]

    def move[Consumer: (InstanceSpec, ConsumerSpec)](consumer: Consumer) -> Consumer:
        if not consumer.key:
            return consumer
        if consumer.name in in_second:
            return replace(consumer, vault=SECOND, key=f"{consumer.key}-two")
        return replace(consumer, vault=FIRST)

    on_hsm = () if "no-kit" in accident.story else (InstanceSpec("mi-hsm", HOME, ("hr",), TDE),)
    return replace(
        spec,
        vaults=(first, second)[: accident.vaults],
        groups=tuple(replace(group, primary=move(group.primary)) for group in spec.groups),
        standalone=(*map(move, spec.standalone), *on_hsm),
        sql_servers=tuple(map(move, spec.sql_servers)),
        disk_encryption_sets=tuple(map(move, spec.disk_encryption_sets)),
        storage_accounts=tuple(map(move, spec.storage_accounts)),
        postgres_servers=tuple(map(move, spec.postgres_servers)),
        keyed_databases=tuple(map(move, spec.keyed_databases)),
        logic_apps=tuple(map(move, spec.logic_apps)),
    )
