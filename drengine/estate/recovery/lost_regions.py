"""Read which regions a finished recovery treated as lost, whichever release planned it."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from drengine.common.json_values import mapping, text, texts


@dataclass(frozen=True, slots=True)
class LostRegions:
    """The regions that a recovery treated as lost. Without any, all members are empty.

    Attributes:
        region: the one whose consumers it left alone; empty if its plan names none.
        is_first_of_source: its plan names none, but it is the first region of the source HSM.
        avoided: those that the HSM isn't extended to afterwards.
        avoids_all_of_source: that applies to every region of the source HSM instead.
    """

    region: str = ""
    is_first_of_source: bool = False
    avoided: tuple[str, ...] = ()
    avoids_all_of_source: bool = False


def read_lost_regions(inputs: Mapping[str, Any], discovery: Mapping[str, Any]) -> LostRegions:
    """Return the lost regions of a recovery, given its inputs and the discoveries of its plan."""
    # Its runbook may use these names for discoveries of other sources.
    if failed_over := text(mapping(discovery.get("lost")).get("region")):
        return LostRegions(failed_over, avoided=(failed_over,))
    declared = mapping(discovery.get("declared"))
    if "regions" not in declared:
        return _infer(inputs, mapping(discovery.get("consumers")))
    of_hsm, regions = text(declared.get("region")), texts(declared["regions"])
    region = of_hsm or next(iter(regions), "")
    if not inputs.get("written_off"):
        return LostRegions(region)
    # An HSM is written off if none of its regions responds, but also if it was replaced.
    return LostRegions(region, avoided=regions, avoids_all_of_source=bool(of_hsm))


def _infer(inputs: Mapping[str, Any], consumers: Mapping[str, Any]) -> LostRegions:
    """Return the lost regions of a plan without `region.declared`, from what was written off."""
    is_hsm_lost = bool(inputs.get("written_off"))
    if inputs.get("written_off_instances"):
        return LostRegions(is_first_of_source=True, avoids_all_of_source=is_hsm_lost)
    if not is_hsm_lost:
        return LostRegions()
    if "lost_region" in consumers:  # it is None if instances there still worked
        return LostRegions(text(consumers["lost_region"]), avoids_all_of_source=True)
    return LostRegions(is_first_of_source=True, avoids_all_of_source=True)
