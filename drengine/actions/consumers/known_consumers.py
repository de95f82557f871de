"""List every consumer that a result accounts for, whether it has been switched or not.

A search of the lost HSM no longer finds the consumers that have been switched. Those are known
from the inventory and the plan.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from drengine.actions.action import StepContext
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.model.cloud import Consumer
from drengine.model.consumers import SWITCHED, as_consumer
from drengine.model.key_users import KeyUsers


@dataclass(frozen=True, slots=True)
class KnownConsumers:
    """The consumers other than managed instances, each in the order of their ids.

    Attributes:
        readable: those whose key `KeyStateReader.read_consumer` can judge.
        unseen: recorded ones of a kind that only a search shows, which no search has shown.
        search: the search of the target HSM; empty if none was needed.
    """

    readable: list[Consumer]
    unseen: list[Consumer]
    search: KeyUsers


def recorded_consumers(ctx: StepContext) -> list[Consumer]:
    """Return the consumers of the run's inventory."""
    return [as_consumer(entry) for entry in inventory_if_any(ctx).get("consumers") or ()]


async def list_known_consumers(
    ctx: StepContext, on_lost: KeyUsers, planned: Iterable[Consumer] = ()
) -> KnownConsumers:
    """Return the consumers of the inventory, the plan and a search of the lost HSM."""
    seen = {consumer.id.lower(): consumer for consumer in on_lost.consumers}
    recorded = {consumer.id.lower(): consumer for consumer in (*planned, *recorded_consumers(ctx))}
    unseen = {
        key
        for key, consumer in recorded.items()
        if key not in seen and consumer.type not in SWITCHED
    }

    search = KeyUsers((), ())
    if unseen and on_lost.host != ctx.target.host:
        subscriptions = sorted({recorded[key].subscription.lower() for key in unseen})
        search = await ctx.cloud.consumers.using(ctx.target.host, subscriptions)
        on_target = {consumer.id.lower(): consumer for consumer in search.consumers}
        seen |= {key: on_target[key] for key in unseen & on_target.keys()}
        unseen -= on_target.keys()

    known = recorded | seen
    return KnownConsumers(
        readable=[known[key] for key in sorted(known.keys() - unseen)],
        unseen=[known[key] for key in sorted(unseen)],
        search=search,
    )
