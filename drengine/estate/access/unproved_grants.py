"""Find the consumers that a repair would give access, although nothing shows that they need it.

Any resource can name a key. So a missing grant may have been revoked long before the outage, or
never given, and an approver must see whose it is. Pure.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from drengine.common.azure_ids import is_same_id, part_of_id
from drengine.estate.access.chain import AccessCause, Diagnosis, GrantRole
from drengine.estate.access.left_out import EXCLUDE
from drengine.estate.access.reading import AccessReading
from drengine.estate.azure_resources import Consumer

WHY_IT_MATTERS: Final = "the access may have been revoked, or never given"
ADVICE: Final = (
    "Approve only if each is meant to use the key; a group may give it access, too. To leave one"
    f" out, plan with --input {EXCLUDE}=NAME."
)


def list_unproved_consumers(reading: AccessReading, diagnosis: Diagnosis) -> list[Consumer]:
    """Return those whose grant isn't proved to be needed; those of other subscriptions first."""
    consumers = [
        user for cause in diagnosis.possible_causes if _is_new(cause) for user in cause.consumers
    ]
    if reading.vault and reading.vault.deleted:  # its role assignments can't be read any more
        consumers += [access.resource for access in reading.consumers if access.can_be_granted]
    down = {chain.consumer.id for chain in diagnosis.chains if chain.verdict.inaccessible}
    for cause in filter(_is_new, diagnosis.causes):
        # The grant is certainly missing, but the owners of the store may not know this resource.
        if all(is_foreign(reading, user) and user.id not in down for user in cause.consumers):
            consumers += cause.consumers
    unique = {consumer.id.lower(): consumer for consumer in consumers}
    return sorted(unique.values(), key=lambda user: (not is_foreign(reading, user), user.name))


def _is_new(cause: AccessCause) -> bool:
    """Whether a cause's repair is a grant that no inventory has recorded."""
    return isinstance(cause.repair, GrantRole) and not cause.repair.is_recorded


def is_foreign(reading: AccessReading, consumer: Consumer) -> bool:
    """Whether a consumer is known to be in another subscription than its key store."""
    store = reading.vault or reading.hsm
    ids = (consumer.id, store.id if store else "")
    own, of_store = (part_of_id(resource, "subscriptions") for resource in ids)
    return bool(own and of_store) and not is_same_id(own, of_store)


def with_subscriptions(consumers: Iterable[Consumer]) -> list[list[str]]:
    """Return [name, subscription] of each consumer, as a run stores them."""
    return [[consumer.name, part_of_id(consumer.id, "subscriptions")] for consumer in consumers]


def describe_unproved(consumers: Iterable[Sequence[str]]) -> str:
    """Return the warning for the result of `with_subscriptions`, with every name."""
    names: dict[str, list[str]] = {}
    for name, subscription in consumers:
        place = f" (subscription {subscription})" if subscription else ""
        names.setdefault(place, []).append(name)
    listed = "; ".join(", ".join(group) + place for place, group in names.items())
    return f"the grant for {listed} isn't proved to be needed: {WHY_IT_MATTERS}"
