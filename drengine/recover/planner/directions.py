"""List the ways to go on when two HSMs have the same keys, or a lost region is back. Pure."""

from collections.abc import Sequence
from dataclasses import dataclass

from drengine.common.errors import GuardError
from drengine.common.ids import RunId
from drengine.runs.history.recoveries import KnownRun


@dataclass(frozen=True, slots=True)
class Direction:
    """One numbered choice, which `recover` carries out.

    Attributes:
        cancels: the open run that is cancelled first.
        source, target: the consumers of `source` are then switched to `target`; empty for none.
        continues: the recovery and its follow-up runs continue afterwards.
        goes_back: `target` is the older of the two HSMs.
        changes: what it does, if the title doesn't say all of that.
    """

    title: str
    cancels: RunId | None = None
    source: str = ""
    target: str = ""
    continues: bool = False
    goes_back: bool = False
    changes: Sequence[str] = ()


class NoKnownOutage(GuardError):
    """The HSM works, and no consumer is known to lack its key."""


class DirectionNeeded(GuardError):
    """Nothing can be started until the person at the terminal chooses a direction."""

    def __init__(self, problem: str, hint: str, directions: Sequence[Direction]) -> None:
        super().__init__(problem, hint=hint)
        self.directions = directions


def list_after_return(recovery: KnownRun, *, may_finish_switch: bool = False) -> list[Direction]:
    """Return the directions after the return of what an open or finished recovery wrote off.

    Parameters:
        may_finish_switch: the open run has stopped after a switch, so it may never finish.
    """
    run, old, new = recovery.run, recovery.source, recovery.target
    if recovery.is_over:
        leave = (
            f"All consumers switch to {old}. An open follow-up run is cancelled.",
            f"No key or role is copied from {new}. To keep those, choose 2 and fail back later.",
            "Failover groups stay where they are, until you fail them back.",
        )
        stay = (
            f"The missing private endpoints of {new}, if any, are created first.",
            f"The consumers that still use {old}, if any, switch to {new}.",
            f"{new} is backed up and checked. You can fail back afterwards.",
        )
        recommended = f"Continue with {new} (recommended)"
        return [
            Direction(f"Go back to {old}", source=new, target=old, goes_back=True, changes=leave),
            Direction(recommended, source=old, target=new, continues=True, changes=stay),
        ]
    if old == new:
        return [
            Direction("Stop: cancel the run. Groups that have failed over stay there", run),
            Direction("Continue: the run's approvers decide again", continues=True),
        ]
    back = f"Stop and go back: cancel the run, and switch the consumers of {new}, if any, to {old}"
    directions = [
        Direction(back, run, source=new, target=old, goes_back=True),
        Direction(f"Continue with {new}: the run's approvers decide again", continues=True),
    ]
    if may_finish_switch:
        finish = f"Stop, and finish the switch: cancel the run, and switch all consumers to {new}"
        directions.append(Direction(finish, run, source=old, target=new))
    return directions


def list_for_split(older: str, newer: str) -> list[Direction]:
    """Return the directions for consumers that are on two HSMs, while no run is open."""
    return [
        Direction(
            f"Go back: switch all consumers to {older}", source=newer, target=older, goes_back=True
        ),
        Direction(
            f"Finish the switch: switch all consumers to {newer}", source=older, target=newer
        ),
    ]
