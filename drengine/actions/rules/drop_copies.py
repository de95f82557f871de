"""Decide whether the inaccessible databases of a failover group's secondary may be dropped.

These databases are called copies here. Dropping them, so that they can be seeded again from the
primary, is the last resort.

Source: "Transparent data encryption with customer-managed key": a database whose key returns within
30 minutes heals within the next hour. Later it needs a revalidation, and a secondary may stay lost.

The run waits for the secondary's private endpoints, tests its key, and revalidates the databases.
After each successful revalidation, they get an hour to come online. Microsoft gives no limit for
that, so the hour is drengine's choice, and the run then stops without a drop.

Before that, the run waits an hour after the first successful key test. If the journal or the
activity log proves that the window closed earlier, it waits less, but at least 30 minutes, so that
the log can catch up. After a new loss, it waits 90 minutes. A time that a person stated never
shortens the wait.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Final

from drengine.common.text import format_names
from drengine.common.times import utc_seconds
from drengine.estate.consumers.auto_heal import latest_deadline_ms

HEALING_MS: Final = 60 * 60_000

RETURN_MS: Final = 60 * 60_000
"""How long the copies get to come online after a revalidation that Azure reported as successful.

Microsoft gives no limit: it depends on their size. This is the time that it allows for auto-heal.
"""

KEY_LOSS_LOG_DELAY_MS: Final = 30 * 60_000
"""How long the activity log gets to show that a database has lost its key.

Microsoft's troubleshooting guide for TDE gives 15 to 30 minutes, more than for other entries.
"""


class Proof(Enum):
    """What a drop needs, and a run may be unable to get. People can get it in another way."""

    KEY = auto()  # the secondary can use its key
    NO_FAILOVER = auto()  # the activity log shows every failover since the inventory
    ALL_DATABASES = auto()  # the lists of both instances' databases are complete
    WONT_HEAL = auto()  # SQL declines a revalidation
    RECORD = auto()  # an inventory and the recovery have recorded the group and its databases


@dataclass(frozen=True, slots=True)
class Obstacle:
    """A condition for dropping the copies that is not met.

    Attributes:
        endangers: whether the secondary may have data that the primary lacks.
        advice: a sentence that says how people can remove it, where no command does.
        remedy: the command that removes it, if there is one.
        relock: the command that creates the lock again that `remedy` removes.
        is_healing: a copy has healed, or is healing, so the others may follow.
        lacks: the proof that is missing; None if the condition is known not to be met.
    """

    why: str
    endangers: bool = False
    remedy: str = ""
    relock: str = ""
    is_healing: bool = False
    advice: str = ""
    lacks: Proof | None = None


@dataclass(frozen=True, slots=True)
class LostCopy:
    """A secondary database that isn't online, with the recorded times of its loss of the key.

    None means that a time is not known. No time here was stated by a person.

    Attributes:
        lost_ms: when the activity log says that it last lost its key.
        window_closed_ms: when the activity log says that the window of that loss ended.
        seen_lost_ms: a time by which the recovery had read it as inaccessible.
        key_absent_ms: a time until which the recovery proves that the key had not returned.
    """

    name: str
    lost_ms: int | None = None
    window_closed_ms: int | None = None
    seen_lost_ms: int | None = None
    key_absent_ms: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DropFacts:
    """Everything that `decide_drop` depends on.

    Attributes:
        copies: the approved copies that still exist and aren't online.
        missing_endpoints: the names of the secondary's private endpoints that the HSM lacks.
        key_proved_ms: when the secondary first proved to this run that it can use the key.
        is_key_proof_fresh: whether it has just proved that again.
        revalidated_ms: when this run's last finished revalidation began.
        accepted_ms: when the last one ended that Azure reported as successful.
    """

    now_ms: int
    copies: Sequence[LostCopy]
    obstacles: Sequence[Obstacle] = ()
    missing_endpoints: Sequence[str] = ()
    key_proved_ms: int | None = None
    is_key_proof_fresh: bool = False
    revalidated_ms: int | None = None
    accepted_ms: int | None = None

    @property
    def was_declined(self) -> bool:
        """Whether SQL declined the last revalidation. Nothing else proves that copies stay lost."""
        return self.revalidated_ms is not None and (self.accepted_ms or 0) < self.revalidated_ms


class Move(StrEnum):
    """What the reseeding does next."""

    DONE = "done"
    BLOCKED = "blocked"
    WAIT_FOR_ENDPOINTS = "wait for endpoints"
    TEST_KEY = "test the key"
    REVALIDATE = "revalidate"
    WAIT_FOR_HEALING = "wait for healing"
    DROP = "drop"


@dataclass(frozen=True, slots=True)
class DropDecision:
    """The next move with its reason. `until_ms` is the end of a wait for healing."""

    move: Move
    why: str
    until_ms: int = 0


def decide_drop(facts: DropFacts) -> DropDecision:
    """Return whether the copies may be dropped now, or what must happen first.

    The copies are the inaccessible databases of a failover group's secondary. `DROP` requires that
    there is no obstacle, that the secondary has just proved that it can use the key, and that a
    revalidation which began after Azure's auto-heal could have finished has not helped. `DONE`
    means that no copy is left.
    """
    if not facts.copies:
        return DropDecision(Move.DONE, "no lost copy is left")
    if any(not obstacle.is_healing for obstacle in facts.obstacles):
        return DropDecision(Move.BLOCKED, format_reasons(facts.obstacles))
    # The key may work through the public address now, and stop working with the first endpoint.
    if facts.missing_endpoints:
        why = f"the HSM has no approved private endpoint {format_names(facts.missing_endpoints)}"
        return DropDecision(Move.WAIT_FOR_ENDPOINTS, why)
    if facts.key_proved_ms is None:
        return DropDecision(Move.TEST_KEY, "the secondary has not proved that it can use the key")

    until_ms = max(healing_ends_ms(copy, facts.key_proved_ms) for copy in facts.copies)
    # One revalidation comes before the wait, because it may make the wait unnecessary.
    if facts.revalidated_ms is not None and facts.now_ms < until_ms:
        why = (
            f"waiting until {utc_seconds(until_ms)}: until then, nothing rules out that the key"
            " returned inside the auto-heal window, and that Azure still heals the copies"
        )
        return DropDecision(Move.WAIT_FOR_HEALING, why, until_ms)
    if facts.accepted_ms is not None and facts.now_ms < facts.accepted_ms + RETURN_MS:
        online_by_ms = facts.accepted_ms + RETURN_MS
        why = (
            f"waiting until {utc_seconds(online_by_ms)}: Azure reported the revalidation as"
            " successful, so the copies may still come online"
        )
        return DropDecision(Move.WAIT_FOR_HEALING, why, online_by_ms)
    if not facts.is_key_proof_fresh:
        return DropDecision(Move.TEST_KEY, "the secondary must prove again that it can use the key")
    if facts.revalidated_ms is None or facts.revalidated_ms < until_ms:
        return DropDecision(Move.REVALIDATE, "a revalidation may still heal the copies")
    # Only some copies have healed. A new group needs an empty secondary, so a drop gains nothing.
    if facts.obstacles:
        return DropDecision(Move.BLOCKED, format_reasons(facts.obstacles))
    return DropDecision(Move.DROP, "the copies stay inaccessible although the key works")


def healing_ends_ms(copy: LostCopy, key_proved_ms: int) -> int:
    """Return the time after which Azure's auto-heal can no longer bring a database online.

    Auto-heal takes up to `HEALING_MS`, and happens only if the key returns by the latest
    deadline. Where the records leave a doubt, the later time is returned.

    Parameters:
        key_proved_ms: a time by which the key had returned.
    """
    if copy.lost_ms is not None and copy.lost_ms > key_proved_ms:
        # It lost the key again after the proof, so the key may return at the end of a new window.
        return latest_deadline_ms(copy.lost_ms) + HEALING_MS
    # What was recorded may be about an earlier loss, from which the copy has healed. Only when the
    # log has caught up with the proof does it show that no new loss followed.
    log_complete_ms = key_proved_ms + KEY_LOSS_LOG_DELAY_MS
    if _has_key_returned_late(copy):
        return log_complete_ms
    closed_ms = _logged_window_end_ms(copy)
    if closed_ms is not None:
        # Only a key that returned before the window closed starts a healing.
        return max(min(key_proved_ms, closed_ms) + HEALING_MS, log_complete_ms)
    return key_proved_ms + HEALING_MS


def _has_key_returned_late(copy: LostCopy) -> bool:
    """Whether the records prove that the key was still absent when the auto-heal window closed."""
    # `key_absent_ms` is a time at which the recovery had not yet made the key available again.
    if copy.key_absent_ms is None:
        return False
    if copy.lost_ms is not None and copy.lost_ms > copy.key_absent_ms:
        return False  # the recovery was about an earlier loss
    if copy.seen_lost_ms is not None:
        # `seen_lost_ms` is when the recovery found the database inaccessible. A loss that is logged
        # after that has opened a new window.
        opened_by_ms = max(copy.seen_lost_ms, copy.lost_ms or 0)
        if latest_deadline_ms(opened_by_ms) < copy.key_absent_ms:
            return True
    closed_ms = _logged_window_end_ms(copy)
    return closed_ms is not None and closed_ms < copy.key_absent_ms


def _logged_window_end_ms(copy: LostCopy) -> int | None:
    """Return when the auto-heal window ended; None if the activity log has no entry for that.

    The start of a loss isn't enough: the copy may have healed, and a new loss is logged late.
    """
    if copy.window_closed_ms is None:
        return None
    if copy.lost_ms is None:
        return copy.window_closed_ms
    return max(copy.window_closed_ms, latest_deadline_ms(copy.lost_ms))


def format_advice(obstacles: Sequence[Obstacle]) -> str:
    """Return the sentences that say how people can remove the obstacles, each once."""
    return " ".join(dict.fromkeys(obstacle.advice for obstacle in obstacles if obstacle.advice))


def format_reasons(obstacles: Sequence[Obstacle]) -> str:
    """Return the reasons of the first three obstacles as one clause, and how many more exist."""
    limit = 3
    suffix = f"; and {len(obstacles) - limit} more" if len(obstacles) > limit else ""
    return "; ".join(obstacle.why for obstacle in obstacles[:limit]) + suffix
