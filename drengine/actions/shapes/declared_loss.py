"""The result of the discovery `region.declared`."""

from typing import TypedDict


class DeclaredLoss(TypedDict):
    """The regions that are lost, according to what a person has declared in a run's inputs.

    Attributes:
        region: the short name of the region that was lost with the HSM; null if there is none.
        regions: that region, and those that were lost with instances, sorted.
    """

    region: str | None
    regions: list[str]
