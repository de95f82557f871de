"""Decide whether an HSM's additional regions serve, and whether a failover group replicates."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from drengine.estate.azure_resources import HsmResource
from drengine.estate.inventory import HsmEntry

SERVING: Final = "Succeeded"
"""The only provisioning state in which a region serves. Source: MHSMGeoReplicatedRegion."""


class Replication(StrEnum):
    """How a failover group replicates."""

    IN_SYNC = "in sync"
    SEEDING = "seeding"
    STOPPED = "stopped"
    UNKNOWN = "unknown"


def region_states(hsm: HsmResource | HsmEntry) -> dict[str, str]:
    """Return each additional region -> its provisioning state; empty if Azure returned none.

    Earlier releases recorded no states. Their regions count as serving.
    """
    if isinstance(hsm, HsmResource):
        regions, states = hsm.regions, hsm.region_states
    else:
        regions, states = tuple(hsm.get("regions") or ()), hsm.get("region_states") or {}
    return {region: states.get(region, SERVING) for region in regions}


def serving_regions(hsm: HsmResource | HsmEntry) -> list[str]:
    """Return the additional regions that would serve the HSM's keys without its primary region."""
    return [region for region, state in region_states(hsm).items() if state == SERVING]


def judge_replication(states: Iterable[str]) -> Replication:
    """Return how a group replicates, from the `replicationState` that each of its regions reports.

    Parameters:
        states: an empty one stands for a region whose state is unknown.
    """
    reported = {state.upper() for state in states}
    if reported - {"CATCH_UP", "PENDING", "SEEDING", ""}:
        return Replication.STOPPED
    if reported & {"PENDING", "SEEDING"}:
        return Replication.SEEDING
    return Replication.IN_SYNC if reported == {"CATCH_UP"} else Replication.UNKNOWN


def worst_state(states: list[str]) -> str:
    """Return the state that decides how a group replicates."""
    replication = judge_replication(states)
    return next((state for state in states if judge_replication([state]) is replication), "")
