"""The search for consumers in memory, for tests of what asks who uses a key."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from drengine.common.addresses import is_on_host
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.key_users import KeyUsers


@dataclass
class FakeConsumers:
    """A tenant with the subscription `s`, these consumers, and what can't be read."""

    consumers: list[Consumer] = field(default_factory=list)
    unread: list[str] = field(default_factory=list)

    async def subscriptions(self) -> list[str]:
        return ["s"]

    async def using(self, host: str, subscriptions: Sequence[str], *_: object) -> KeyUsers:
        found = tuple(one for one in self.consumers if is_on_host(one.key_uri, host))
        return KeyUsers(found, tuple(subscriptions), tuple(self.unread))

    async def read(self, consumer: Consumer) -> Consumer | None:
        return next((one for one in self.consumers if one.id == consumer.id), None)
