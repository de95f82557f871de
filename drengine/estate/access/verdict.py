"""Hold a consumer's verdict: whether it has its key, why, and when that was read.

Only `judge_consumer` gives one. Everything else reads `AccessChain.verdict`.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Self, assert_never


class HasKey(StrEnum):
    """Whether a consumer can use its key. Unknown never counts as yes."""

    YES = "yes"
    NO = "no"
    UNKNOWN = "unknown"


class KeyStatus(StrEnum):
    """The state of a consumer, the worst first. A known failure outranks unknown."""

    NO_KEY = "no-key"
    INACCESSIBLE = "inaccessible"  # its databases are, and no link is proved to be broken now
    CACHED_KEY = "cached-key"  # it can't reach its key, and isn't down yet
    HEALING = "healing"  # it is down, its links work, and no run can help
    UNKNOWN = "unknown"
    REVOKED = "revoked"  # on purpose, as an operator has accepted
    AWAITS_RESEEDING = "awaits-reseeding"
    WORKING = "working"
    MENTION = "mention"  # it names a key that works, and nothing shows that it needs or lacks it
    STOPPED = "stopped"
    FORMER = "former"  # it is deleted, or uses no key of this store

    @property
    def has_key(self) -> HasKey | None:
        """How a result counts a consumer in this state; None if it doesn't count."""
        match self:
            case (
                KeyStatus.NO_KEY | KeyStatus.INACCESSIBLE | KeyStatus.CACHED_KEY | KeyStatus.HEALING
            ):
                return HasKey.NO
            case KeyStatus.UNKNOWN:
                return HasKey.UNKNOWN
            case KeyStatus.WORKING | KeyStatus.AWAITS_RESEEDING:
                return HasKey.YES
            case KeyStatus.MENTION | KeyStatus.REVOKED | KeyStatus.STOPPED | KeyStatus.FORMER:
                return None
            case _:
                assert_never(self)


class VerdictReason(StrEnum):
    """The case that decided a verdict. Callers choose the remedy by it."""

    PROVED = "proved"  # every link is known to work
    HEALTHY = "healthy"  # some link is unread, but Azure's own status shows that it has its key

    ON_LOST_HSM = "on_lost_hsm"
    STORE_LOST = "store_lost"
    STORE_SILENT = "store_silent"
    KEY_UNUSABLE = "key_unusable"
    NO_IDENTITY = "no_identity"
    NO_ROLE = "no_role"
    FIREWALL = "firewall"  # or another part of the network
    VALIDATION_FAILED = "validation_failed"
    INACCESSIBLE = "inaccessible"

    NO_PERMISSION = "no_permission"
    UNREADABLE = "unreadable"
    NOT_ONLINE = "not_online"
    NO_REGION = "no_region"
    STORE_NOT_PROVED = "store_not_proved"
    ACCESS_NOT_PROVED = "access_not_proved"
    KEY_NOT_PROVED = "key_not_proved"
    ROLE_NOT_PROVED = "role_not_proved"
    IDENTITY_NOT_PROVED = "identity_not_proved"

    GONE = "gone"
    STOPPED = "stopped"
    REVOKED = "revoked"
    ELSEWHERE = "elsewhere"
    USES_NO_KEY = "uses_no_key"
    MENTION = "mention"


@dataclass(frozen=True, slots=True)
class ConsumerVerdict:
    """Whether one consumer has its key.

    That it reaches its key and that its databases are online are two facts: see `reaches_key` and
    `inaccessible`. The status sums them up.

    Attributes:
        text: what shows the reason, as a clause.
        read_ms: the time of its reading.
        reaches_key: by its links alone. A database's past reason proves no broken link.
        causes: the `AccessCause.id` of each cause of a broken link, also of one that only a past
            reason shows.
        open_links: the values of the `Link`s that are broken, or not known to work.
        doubts: for each link that isn't known to work or to be broken, why not, as a clause.
        inaccessible: the names of its inaccessible databases.
        counts_databases_apart: it is a managed instance, whose databases have a result each.
    """

    status: KeyStatus
    reason: VerdictReason
    text: str = ""
    read_ms: int = 0
    reaches_key: HasKey = HasKey.UNKNOWN
    causes: tuple[str, ...] = ()
    open_links: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()
    inaccessible: tuple[str, ...] = ()
    counts_databases_apart: bool = False

    @property
    def answer(self) -> HasKey:
        """Whether it has its key. That is also unknown for one that doesn't count."""
        if self.reason is VerdictReason.STORE_SILENT and not self.causes:
            return HasKey.UNKNOWN  # only this machine has got no response
        return self.status.has_key or HasKey.UNKNOWN

    @property
    def answer_without_databases(self) -> HasKey:
        """Whether it has its key, for a caller that judges an instance's databases by themselves.

        Those can stay inaccessible with the key, and only their dates tell a new outage from an old
        one. A store that is only silent gives unknown.
        """
        if self.counts_databases_apart:
            return self.reaches_key
        if self.lacks_key:
            return HasKey.NO
        return HasKey.YES if self.has_key else HasKey.UNKNOWN

    @property
    def has_key(self) -> bool:
        """Whether it is known to have its key."""
        return self.status.has_key is HasKey.YES

    @property
    def is_outage(self) -> bool:
        """Whether it is known not to have its key, and nobody has accepted that."""
        return self.status.has_key is HasKey.NO

    @property
    def lacks_key(self) -> bool:
        """Whether it is an outage, and more than a silent store shows that."""
        return self.is_outage and self.reason is not VerdictReason.STORE_SILENT

    @property
    def is_counted(self) -> bool:
        """Whether it is a running consumer that is meant to have its key."""
        return self.status.has_key is not None

    @property
    def may_lack_key(self) -> bool:
        """Whether it counts, and isn't known to have its key."""
        return self.is_counted and not self.has_key

    def as_revoked(self, text: str) -> Self:
        """Return the verdict once an operator has accepted that it lacks its key."""
        return replace(self, status=KeyStatus.REVOKED, reason=VerdictReason.REVOKED, text=text)


def find_worst(verdicts: Iterable[ConsumerVerdict]) -> ConsumerVerdict:
    """Return the verdict of a consumer that needs its keys in several stores."""
    return min(verdicts, key=lambda verdict: list(KeyStatus).index(verdict.status))
