"""Lose a primary's region, fail over, and come home: `python -m campaigns.estates.primary_trips`.

The operator of the walks plays each trip by the screens alone, and their judge looks after each
event. A trip must send one forced failover, none before it is safe, and one planned failover back.
It must end with the primary where it was lost, and with every database.
"""

import argparse
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from support.launcher import PRODUCT, Launcher

from campaigns.estates.incidents.terminals import Machines
from campaigns.harm import Harm, list_by_harm
from campaigns.walks.play import Walk, begin
from campaigns.walks.route import (
    FAILOVER,
    FINISHED,
    HSM,
    NORTH,
    NORTH_VAULT,
    PRIMARY,
    WEST,
    WEST_VAULT,
    Event,
    Route,
)
from drengine.drills.processes import raise_on_termination
from drengine.lab import commands
from drengine.lab.sql import state as sql
from drengine.lab.store import reading

_RECOVER = Event(FINISHED, minutes=2)


@dataclass(frozen=True)
class Trip:
    """Where the group's key is, and which region is lost.

    Attributes:
        until_safe: the events after the loss that must pass without a failover.
    """

    key: str
    traits: frozenset[str] = frozenset()
    region: str = WEST
    until_safe: Sequence[Event] = ()


TRIPS = {
    "two-vaults": Trip(f"{WEST_VAULT}/tde", frozenset({"pair"})),
    "two-vaults-kit": Trip(f"{WEST_VAULT}/tde", frozenset({"pair", "kit"}), NORTH),
    "vault-elsewhere": Trip(f"{NORTH_VAULT}/log"),
    "surviving-hsm": Trip(f"{HSM}/tde", region=NORTH),
    "surviving-hsm-kit": Trip(f"{HSM}/tde", frozenset({"kit"}), NORTH),
    "shared-vault": Trip(
        f"{WEST_VAULT}/tde", until_safe=(_RECOVER, Event("vault-read-only", WEST_VAULT, 2))
    ),
}


def play(trip: Trip, folder: Path, machines: Machines) -> Iterator[str]:
    """Yield each fault of a trip."""
    with begin(
        Route(0, {PRIMARY: f"{trip.key} {WEST}"}, trip.traits, ()), folder, machines
    ) as walk:
        if trip.region != WEST:  # the estate begins with its primary there
            walk.azure.cause(Event(FAILOVER))
            walk.azure.wait(minutes=12)
        start, first_request = _read_group(walk), walk.azure.count_requests()
        legs = (
            ((Event("region-lost", trip.region, 2), *trip.until_safe), []),
            ((_RECOVER,), ["forceFailoverAllowDataLoss"]),
            (
                (Event("region-back", trip.region), _RECOVER),
                ["forceFailoverAllowDataLoss", "failover"],
            ),
        )
        for events, expected in legs:
            for event in events:
                yield from (fault.harm.of(f"after {event}: {fault}") for fault in walk.step(event))
            calls = commands.log(walk.azure.home, first_request)
            paths = [call["path"] for call in calls if call["effect"] == "sql.group.failover"]
            sent = [path.partition("?")[0].rpartition("/")[2] for path in paths if path]
            if sent != expected:
                harm = Harm.DEAD_END if sent == expected[: len(sent)] else Harm.LOSS
                yield harm.of(f"after {events[-1]}: these failovers were sent: {sent}")
        if (end := _read_group(walk)) != start:
            yield Harm.DEAD_END.of(f"it began with {start}, and ended with {end}")


def _read_group(walk: Walk) -> tuple[str, dict[str, str]]:
    """Return the primary, and the status of each database."""
    with reading(walk.azure.home / "lab.db", 2**62) as tx:
        statuses = {key: database["status"] for key, database in tx.find(sql.DATABASES)}
    return walk.azure.read_state().groups[0].primary, statuses


def main() -> int:
    """Play the trips; return 1 if one shows a fault."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=TRIPS, default=[*TRIPS])
    parser.add_argument("--keep", type=Path, help="a new folder that keeps labs, homes and screens")
    options = parser.parse_args()
    machines, failed = Machines(Launcher(PRODUCT)), 0
    for name in options.only:
        with raise_on_termination(), tempfile.TemporaryDirectory(prefix="drengine-") as temporary:
            folder = options.keep.resolve() / name if options.keep else Path(temporary)
            folder.mkdir(parents=True, exist_ok=True)
            faults = list(play(TRIPS[name], folder, machines))
        print(name, *list_by_harm(faults), sep="\n", flush=True)
        failed += bool(faults)
    print(f"{failed} of {len(options.only)} trips of a lost primary show a fault.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
