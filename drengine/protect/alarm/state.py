"""Hold what one run of the alarm leaves for the next. It has no address and no secret."""

from __future__ import annotations

from dataclasses import dataclass, field

from drengine.common.azure_ids import part_of_id
from drengine.estate.azure_resources import Consumer
from drengine.present.outages import OutageKind
from drengine.protect.probe.state import KeyStatus


@dataclass(frozen=True, slots=True)
class KnownConsumer:
    """A consumer that an earlier run has seen, and which of its links were readable."""

    id: str
    type: str
    name: str
    key_uri: str
    readable: tuple[str, ...]

    def to_consumer(self) -> Consumer:
        """Return as much of it as a direct read needs."""
        subscription = part_of_id(self.id, "subscriptions")
        return Consumer(self.id, self.type, self.name, "", "", subscription, self.key_uri)


@dataclass(frozen=True, slots=True)
class AlarmMessage:
    """A message that hasn't reached every address yet.

    Attributes:
        subject: `vault/NAME`, `hsm/NAME` or `group/NAME`; empty if it is about unread consumers.
        key: makes its id, which stays the same when it is sent again.
        sent_to: a hash of each address that has it.
    """

    subject: str
    status: KeyStatus
    key: str
    headline: str
    lines: tuple[str, ...]
    sent_to: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class AlarmState:
    """What the earlier runs of one scope have seen and reported. Consumers' ids are in lower case.

    Attributes:
        reported: the subject of each open alarm -> its consumers, with the worst that was reported.
        accepted: the consumers whose reported outage `--ignore` has accepted.
        unknown: the consumers that were reported as unreadable; an empty id stands for all.
        spent: the ids of `--ignore` that were seen to match nothing, and so accept no later outage.
        scopes_ms: when the encryption scopes of all storage accounts were last listed.
    """

    known: dict[str, KnownConsumer] = field(default_factory=dict)
    reported: dict[str, dict[str, OutageKind]] = field(default_factory=dict)
    accepted: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()
    spent: tuple[str, ...] = ()
    unsent: tuple[AlarmMessage, ...] = ()
    scopes_ms: int = 0
