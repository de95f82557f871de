"""Describe when the keys and the service were back after a loss.

`evidence/facts/times` defines and computes these times. They are milliseconds of the engine's
clock.
"""

from dataclasses import dataclass, field
from enum import StrEnum

from drengine.estate.recovery.outside_work import OutsideWork


class Exemption(StrEnum):
    """Why the time until service is back doesn't include a consumer."""

    STOPPED = "stopped"
    WRITTEN_OFF = "written off"
    LEFT_OUT = "left out"
    NAMED = "only named"  # in drengine.yaml; drengine can't check whether it has its key


@dataclass(frozen=True, slots=True)
class ExemptConsumer:
    """A consumer or failover group that is listed beside the time until service is back."""

    name: str
    exemption: Exemption

    def __str__(self) -> str:
        """Return its name and the reason, for use in a list."""
        return f"{self.name} ({self.exemption})"


@dataclass(frozen=True, slots=True)
class ListenerOutage:
    """A period in which applications couldn't connect through a failover group's listener.

    Attributes:
        from_ms: when a run began to delete the group. If Azure removed the group, it is the start
            of the incident, or an earlier time since which the group may have been gone.
        to_ms: when the group was seeded or found working; None if no run has seen that.
    """

    group: str
    from_ms: int
    to_ms: int | None = None

    @property
    def length_ms(self) -> int | None:
        """How long the outage lasted; None if its end isn't recorded."""
        return None if self.to_ms is None else self.to_ms - self.from_ms


@dataclass(frozen=True, slots=True)
class Confirmation:
    """When a run saw that a consumer has its key, or that a failover group works."""

    name: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class RecoveryTimes:
    """The times of a recovery, for one run or for a whole incident.

    Attributes:
        start_ms: when the incident began. Without an incident, when the run began.
        is_start_known: False if the loss may have begun before `start_ms`. The durations are
            then lower bounds.
        keys_back_ms: None if the keys aren't back, or if no step had to restore access to them.
        service_back_ms: None if that isn't confirmed, or if the run recovers from no loss.
        waits_for: the consumers that count and aren't known to have their key, and the failover
            groups without a writable primary.
        keys_back_earliest_ms, service_back_earliest_ms: if others did the work, the true time is
            between this and the one above; else None.
        restored_ms: when everything that the run itself recovers was back. The run's RTO ends
            here. It equals `service_back_ms`, unless that is None.
        consumers_back, groups_back: what the run has confirmed. It can end the waits and listener
            outages of an earlier run.
    """

    start_ms: int = 0
    is_start_known: bool = False
    keys_back_ms: int | None = None
    service_back_ms: int | None = None
    waits_for: tuple[str, ...] = ()
    not_counted: tuple[ExemptConsumer, ...] = ()
    listener_outages: tuple[ListenerOutage, ...] = ()
    outside_work: tuple[OutsideWork, ...] = ()
    keys_back_earliest_ms: int | None = None
    service_back_earliest_ms: int | None = None
    restored_ms: int | None = field(default=None, metadata={"stored": False})
    consumers_back: tuple[Confirmation, ...] = field(default=(), metadata={"stored": False})
    groups_back: tuple[Confirmation, ...] = field(default=(), metadata={"stored": False})

    @property
    def written_off(self) -> tuple[str, ...]:
        """The names of the instances that the recovery declared lost, each once."""
        names = {
            consumer.name.lower(): consumer.name
            for consumer in self.not_counted
            if consumer.exemption is Exemption.WRITTEN_OFF
        }
        return tuple(names.values())

    @property
    def lacks_keys(self) -> bool:
        """Whether the keys aren't back, and the recovery has left something waiting."""
        return self.keys_back_ms is None and bool(self.waits_for)

    @property
    def keys_back_after_ms(self) -> int | None:
        """The time from the start until the keys were back."""
        return self._since_start(self.keys_back_ms)

    @property
    def service_back_after_ms(self) -> int | None:
        """The time from the start until service was back."""
        return self._since_start(self.service_back_ms)

    def _since_start(self, at_ms: int | None) -> int | None:
        """Return None also for a time before the start, because one of the two is wrong."""
        if at_ms is None or at_ms < self.start_ms:
            return None
        return at_ms - self.start_ms
