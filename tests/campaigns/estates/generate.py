"""Turn a seed into an estate and the story that is played in it."""

from dataclasses import dataclass, replace
from random import Random
from typing import Any

from drengine.lab.spec import (
    MAIN,
    ConsumerSpec,
    EstateSpec,
    GroupSpec,
    InstanceSpec,
    KeySpec,
    SubscriptionSpec,
)

TAKEOVER = "mhsm-standby-takeover"
REBUILD = "mhsm-full-recovery"
UNDELETE = "mhsm-recover-deleted"
RETIREMENT = "key-retirement"
ROLLBACK = "mhsm-rollback-restore"
RUNBOOKS = (TAKEOVER, REBUILD, UNDELETE, RETIREMENT, ROLLBACK)

KEYS = (KeySpec("tde", versions=2), KeySpec("tde-other"), KeySpec("wrap", versions=2))
LATE_INSTANCE, LATE_DISKS = "mi-late", "disks-late"
HOME, PARTNER = "westeurope", "northeurope"


@dataclass(frozen=True, slots=True)
class Retirement:
    """What is retired.

    Attributes:
        whole: all versions of the key; otherwise all but the newest.
        rotated: the key gets a new version first, which none of its users has.
    """

    key: str
    whole: bool
    rotated: bool
    delete: bool
    compromised: bool


@dataclass(frozen=True, slots=True)
class Story:
    """One estate, and what happens in it.

    Attributes:
        late: the subscription in which a user appears after the inventory; empty if none does.
        late_name: which user that is. Before a rollback it gets a key that no backup has.
        standby_knows_late: the standby was refreshed after that, and has the user's role.
        noticed_minutes: how long after the loss the operator begins.
        refuses_gaps: approvers reject a gate that shows a gap.
        follows_late: the operator runs the command that the run prints for the late instance.
    """

    seed: int
    runbook: str
    estate: EstateSpec
    settings: dict[str, Any]
    has_inventory: bool
    late: str
    late_name: str
    standby_knows_late: bool
    noticed_minutes: int
    refuses_gaps: bool
    follows_late: bool
    retirement: Retirement

    @property
    def unreadable(self) -> set[str]:
        """The names of the subscriptions in which the operator has no role."""
        return {one.name for one in self.estate.subscriptions if not one.readable}

    def __str__(self) -> str:
        """Return the story in one line."""
        parts = [
            f"{len(self.estate.subscriptions) + 1} subscriptions ({len(self.unreadable)} unreadable)",
            f"lag {self.settings['graph_lag']} s",
            "inventory" if self.has_inventory else "no inventory",
            *([f"{self.late_name} in {self.late}"] if self.late else []),
            *(["gaps refused"] if self.refuses_gaps else []),
        ]
        return f"{self.runbook}: {', '.join(parts)}"


def story_of(seed: int) -> Story:
    """Return the story of a seed; ten in a row have each runbook with both kinds of approvers."""
    chance = Random(seed)
    runbook = RUNBOOKS[seed % len(RUNBOOKS)]
    follows_late = runbook in (TAKEOVER, REBUILD) and chance.random() < 0.4
    subscriptions = [
        SubscriptionSpec(name, readable=chance.random() < 0.65)
        for name in ("pay", "hr", "shop", "ops")[: chance.randint(1, 4)]
    ]
    places = [MAIN, *(one.name for one in subscriptions)]
    late = chance.choice(places) if chance.random() < 0.6 else ""
    lag = chance.choice((0, 60, 600, 3600))
    if follows_late:
        # A plan misses an instance only if neither the inventory nor Resource Graph points to it.
        late, lag = places.pop(), 3600
        subscriptions[-1] = SubscriptionSpec(late)
    whole = chance.random() < 0.5
    estate = _estate(chance, tuple(subscriptions), places, can_recover=follows_late)
    return Story(
        seed=seed,
        runbook=runbook,
        # SQL takes a new version as its protector only from an HSM with purge protection.
        estate=replace(estate, purge_protection=runbook == RETIREMENT),
        settings={
            "graph_lag": lag,
            "storage_without_old_key": (
                "accept" if follows_late or chance.random() < 0.5 else "refuse"
            ),
        },
        has_inventory=follows_late or chance.random() < 0.6,
        late=late,
        late_name=LATE_DISKS if runbook == ROLLBACK and chance.random() < 0.5 else LATE_INSTANCE,
        standby_knows_late=chance.random() < 0.5,
        noticed_minutes=chance.choice((1, 12) if follows_late else (1, 12, 50)),
        refuses_gaps=seed % 2 == 1,
        follows_late=follows_late,
        retirement=Retirement(
            key=chance.choice(KEYS).name,
            whole=whole,
            rotated=not whole and chance.random() < 0.4,
            delete=whole and chance.random() < 0.6,
            compromised=chance.random() < 0.25,
        ),
    )


def _estate(
    chance: Random,
    subscriptions: tuple[SubscriptionSpec, ...],
    places: list[str],
    *,
    can_recover: bool,
) -> EstateSpec:
    """Spread users over `places`; `can_recover` keeps failover groups where both can be switched."""
    unreadable = {one.name for one in subscriptions if not one.readable}
    readable = [one for one in places if one not in unreadable]
    members = readable if can_recover else places

    def sql(name: str, among: list[str], keys: tuple[str, ...]) -> InstanceSpec:
        return InstanceSpec(
            name, HOME, ("app",), chance.choice(keys), subscription=chance.choice(among)
        )

    def others(prefix: str) -> tuple[ConsumerSpec, ...]:
        return tuple(
            ConsumerSpec(
                f"{prefix}-{number}",
                HOME,
                chance.choice(("wrap", "wrap", "tde")),
                subscription=chance.choice(places),
            )
            for number in range(chance.choice((0, 0, 1, 2)))
        )

    of_instances = ("tde", "tde", "tde-other")
    groups = tuple(
        GroupSpec(
            f"fog-{number}",
            sql(f"mi-primary-{number}", members, of_instances),
            f"mi-secondary-{number}",
            PARTNER,
            secondary_subscription=chance.choice(members),
        )
        for number in range(chance.choice((0, 1, 1, 2)))
    )
    standalone = tuple(
        sql(f"mi-alone-{number}", places, of_instances)
        for number in range(chance.randint(0 if groups else 1, 2))
    )
    return EstateSpec(
        keys=KEYS,
        groups=groups,
        standalone=standalone,
        disk_encryption_sets=others("disks"),
        storage_accounts=others("contoso-files"),
        sql_servers=tuple(
            sql(f"server-{number}", places, ("wrap", "tde"))
            for number in range(chance.choice((0, 0, 1)))
        ),
        subscriptions=subscriptions,
        storage_subscription=chance.choice(readable),
        standby_subscription=chance.choice(readable),
    )
