"""Read a standby HSM's tags: whose keys it has, how old they are, and whether it is in use.

A standby has the security domain and the keys of a production HSM.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from drengine.estate.azure_resources import HsmResource
from drengine.estate.inventory import Inventory, StandbyEntry, objects_in

OF_TAG: Final = "drengine-standby-of"
REFRESHED_TAG: Final = "drengine-standby-refreshed"
STATE_TAG: Final = "drengine-standby-state"

MONTHLY_COST: Final = "2,300 USD"
"""The cost of one HSM in one region: 730 hours at 3.20 USD. Prices differ by region."""


class StandbyState(StrEnum):
    """What a standby is used for."""

    READY = "ready"
    TAKEN_OVER = "taken-over"
    """Consumers use it, or may soon, so no backup may be restored into it any more."""


@dataclass(frozen=True, slots=True)
class Standby:
    """The standby tags of an HSM.

    Attributes:
        source: name of the HSM whose keys it has.
        refreshed_at: UTC text: when the backup that it holds was started.
        state: a `StandbyState`, unless another tool or a person wrote the tag.
    """

    source: str
    refreshed_at: str
    state: str

    @property
    def tags(self) -> dict[str, str]:
        """The values as Azure tags."""
        return {OF_TAG: self.source, REFRESHED_TAG: self.refreshed_at, STATE_TAG: self.state}


def standby_of(hsm: HsmResource) -> Standby | None:
    """Return an HSM's standby tags; None if it is not a standby."""
    source = hsm.tags.get(OF_TAG)
    if not source:
        return None
    return Standby(source, hsm.tags.get(REFRESHED_TAG, ""), hsm.tags.get(STATE_TAG, ""))


def standbys_for(source: str, hsms: Iterable[HsmResource]) -> list[HsmResource]:
    """Return those of `hsms` whose tags make them standbys of `source`, last refreshed first.

    Standbys that have already taken over are included.
    """
    standbys = []
    for hsm in hsms:
        standby = standby_of(hsm)
        if standby and standby.source.lower() == source.lower():
            standbys.append(hsm)
    return sorted(standbys, key=lambda hsm: hsm.tags.get(REFRESHED_TAG, ""), reverse=True)


def inherited_standbys(
    predecessors: Iterable[str], hsms: Sequence[HsmResource]
) -> list[HsmResource]:
    """Return the standbys of an HSM's predecessors that are still tagged as ready.

    They are in the order of the predecessors.
    """
    standbys = (hsm for name in predecessors for hsm in standbys_for(name, hsms))
    return [hsm for hsm in standbys if hsm.tags.get(STATE_TAG) == StandbyState.READY]


def recorded_standbys(inventory: Inventory) -> dict[str, StandbyEntry]:
    """Return the standbys of an inventory, by their names in lower case."""
    entries = (entry for entry in objects_in(inventory.get("standbys")) if entry.get("name"))
    return {str(entry["name"]).lower(): entry for entry in entries}


def standby_entries(source: str, hsms: Iterable[HsmResource]) -> list[StandbyEntry]:
    """Return what an inventory records of an HSM's standbys."""
    standbys = sorted(standbys_for(source, hsms), key=lambda hsm: hsm.id.lower())
    return [{"id": hsm.id, "name": hsm.name, "location": hsm.location} for hsm in standbys]
