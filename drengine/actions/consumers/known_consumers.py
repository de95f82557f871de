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
    """The consumers that a result accounts for, other than managed instances, sorted by id.

    Attributes:
        readable: the consumers whose key `KeyStateReader.read_consumer` can judge.
        unseen: recorded consumers that only a search can show, and that no search has shown.
        search: the search of the target HSM; empty if none was needed.
    """

    readable: list[Consumer]
    unseen: list[Consumer]
    search: KeyUsers


def recorded_consumers(ctx: StepContext) -> list[Consumer]:
    """Return the consumers of the run's inventory."""
    return [as_consumer(document) for document in inventory_if_any(ctx).get("consumers") or ()]


async def list_known_consumers(
    ctx: StepContext, on_lost: KeyUsers, planned: Iterable[Consumer] = ()
) -> KnownConsumers:
    """Return the consumers of the inventory, the plan and a search of the lost HSM.

    That search no longer finds the consumers that have been switched. If such a consumer can't be
    read directly, the target HSM is searched for it.
    """
    from_search = {consumer.id.lower(): consumer for consumer in on_lost.consumers}
    recorded = {consumer.id.lower(): consumer for consumer in (*planned, *recorded_consumers(ctx))}
    unseen = {
        consumer_id
        for consumer_id, consumer in recorded.items()
        if consumer_id not in from_search and consumer.type not in SWITCHED
    }

    search = KeyUsers((), ())
    if unseen and on_lost.host != ctx.target.host:
        subscriptions = sorted(
            {recorded[consumer_id].subscription.lower() for consumer_id in unseen}
        )
        search = await ctx.cloud.consumers.using(ctx.target.host, subscriptions)
        on_target = {consumer.id.lower(): consumer for consumer in search.consumers}
        from_search |= {
            consumer_id: on_target[consumer_id] for consumer_id in unseen & on_target.keys()
        }
        unseen -= on_target.keys()

    known = recorded | from_search
    return KnownConsumers(
        readable=[known[consumer_id] for consumer_id in sorted(known.keys() - unseen)],
        unseen=[known[consumer_id] for consumer_id in sorted(unseen)],
        search=search,
    )
