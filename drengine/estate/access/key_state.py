"""Hold what a result or the daily check records of a consumer of an HSM: its verdict and its key.

`actions/consumers/has_key.py` reads it, and `estate/access/judge_consumer.py` decides it.
"""

from collections.abc import Iterable
from dataclasses import dataclass, fields
from typing import Final

from drengine.common.addresses import NamedKeyStore
from drengine.estate.access.chain import Link
from drengine.estate.access.verdict import ConsumerVerdict, KeyStatus, VerdictReason

ACCESS_LOST: Final = (
    VerdictReason.KEY_UNUSABLE,
    VerdictReason.NO_IDENTITY,
    VerdictReason.NO_ROLE,
    VerdictReason.FIREWALL,
)
"""The reasons that no revalidation removes."""


@dataclass(frozen=True, slots=True)
class KeyState(ConsumerVerdict):
    """A consumer's verdict, with what its remedy needs.

    Attributes:
        key_uri: the key that it uses now; empty if that is not known.
        key_problem: why that key can't be used, such as "is disabled"; else empty.
        key_version: the version that was checked, even if `key_uri` names none.
        has_no_own_role: only a group can have given its identity the role, and none is known to.
        lacks_role: its identity is known to need a role and to have none, whatever the reason is.
        remedy: that of the diagnosis, for an unusable key or a lost identity.
        working_links: those that a read shows to work, without what the inventory suggests.
    """

    key_uri: str = ""
    key_problem: str = ""
    key_version: str = ""
    has_no_own_role: bool = False
    remedy: Remedy | None = None
    lacks_role: bool = False
    working_links: tuple[Link, ...] = ()

    @property
    def rests_on_databases(self) -> bool:
        """Whether it counts as having its key although its key or its role is unchecked."""
        return self.has_key and not {Link.KEY, Link.ROLE}.isdisjoint(self.open_links)

    @classmethod
    def of(cls, verdict: ConsumerVerdict, key_uri: str = "") -> KeyState:
        """Return the state for a verdict."""
        members = {member.name: getattr(verdict, member.name) for member in fields(verdict)}
        return cls(**members, key_uri=key_uri)


GONE: Final = KeyState(KeyStatus.FORMER, VerdictReason.GONE, "it no longer exists")
INSTANCE_WRITTEN_OFF: Final = KeyState(
    KeyStatus.NO_KEY, VerdictReason.ON_LOST_HSM, "the recovery wrote the instance off"
)


def describe_lost_region(region: str) -> KeyState:
    """Return the state of a consumer in a lost region. Azure shows only its last state."""
    text = f"its region {region} is lost, and nothing shows that it is back"
    return KeyState(KeyStatus.UNKNOWN, VerdictReason.UNREADABLE, text)


@dataclass(frozen=True, slots=True)
class HsmRoster:
    """The production HSM and the lost HSMs, with which a consumer's key is compared.

    Attributes:
        production: the HSM that has the keys now; None if there is none.
        lost: the HSMs that are lost or replaced. One that has the name of `production` was
            restored, and doesn't count as lost.
    """

    production: NamedKeyStore | None
    lost: tuple[NamedKeyStore, ...] = ()

    def is_in_production(self, key_uri: str) -> bool:
        """Return whether a key is on the production HSM."""
        return self.production is not None and self.production.holds(key_uri)

    def find_lost(self, key_uri: str) -> NamedKeyStore | None:
        """Return the lost or replaced HSM that a key is on; None if it is anywhere else."""
        if self.is_in_production(key_uri):
            return None
        return next((hsm for hsm in self.lost if hsm.holds(key_uri)), None)


def count_with_key(states: Iterable[KeyState]) -> tuple[int, int]:
    """Return how many running consumers have their key, and how many there are."""
    running = [state for state in states if state.is_counted]
    return sum(state.has_key for state in running), len(running)


def format_key_count(with_key: int, total: int, *, is_certain: bool = True) -> str:
    """Return the words with which a result begins, as in "2 of 3 consumers have their key".

    Without `is_certain`, some of the other consumers may have their key, too.
    """
    if total == 0:
        return "No running consumer of the keys was found"
    if total == 1:
        return f"{with_key} of 1 consumer {'has' if is_certain else 'is known to have'} its key"
    verb = "have" if is_certain else "are known to have"
    return f"{with_key} of {total} consumers {verb} their key"


@dataclass(frozen=True, slots=True)
class Remedy:
    """What would give a consumer its key.

    Attributes:
        advice: what would help, as a clause.
        command: the command that does it, or that shows more.
    """

    advice: str
    command: str
