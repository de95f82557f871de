"""What a session knows about the estate before it reads: ids, regions, and what is declared lost.

It comes from the inputs, the inventory and the kit, so that no list is needed to find an HSM.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from typing import Any, Final

from drengine.common.addresses import hsm_name
from drengine.common.azure_ids import group_id, is_same_id, part_of_id, region_key
from drengine.estate.azure_resources import HsmResource
from drengine.estate.complete_inventory import kept_resources
from drengine.estate.inventory import Inventory

CREATES_TARGET: Final = "run.creates_target"
IS_DAILY_CHECK: Final = "run.is_daily_check"
FAILED_OVER_FROM: Final = "run.failed_over_from"
"""What a runbook implies, next to its inputs. The last is the region that a failover left."""

_HSM_ID: Final = re.compile(
    r"/subscriptions/[^/]+/resourceGroups/[^/]+/providers/Microsoft\.KeyVault/managedHSMs/[^/]+",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class RecordedHsm(HsmResource):
    """An HSM as its inventory has it. It stands in for one whose region doesn't respond."""


@dataclass(frozen=True, slots=True)
class IndexedHsm(RecordedHsm):
    """An HSM as Resource Graph has it. It stands in likewise, if there is no inventory."""


@dataclass(frozen=True, slots=True)
class KnownHsm:
    """Where an HSM was last seen, or where a run's inputs expect it.

    Attributes:
        region: its primary region; empty if that isn't known.
        recorded: what the inventory has of it, if the inventory is its own.
        is_new: the run creates it, so no record of an earlier HSM describes it.
    """

    id: str
    region: str = ""
    recorded: RecordedHsm | None = None
    is_new: bool = False

    @property
    def name(self) -> str:
        """Its name, as the id has it."""
        return self.id.rpartition("/")[2]


@dataclass(frozen=True, slots=True)
class KnownEstate:
    """The HSMs and regions that a session knows from the start.

    Attributes:
        hsms: one name may have several entries, as when an HSM is rebuilt under its old name.
        regions: lower-case resource id or host name -> its region.
        lost_hsm: the lower-case name of the HSM that a person has declared lost; or empty.
        lost_region: the region that a person has named as lost; or empty.
        checked_hsm: the lower-case name of the HSM of a daily check, if it has a second region.
        hsm_region: the recorded primary region of `lost_hsm` or `checked_hsm`; or empty.
        has_unread: this is a daily check, and the last inventory couldn't read some resources.
        lacks_inventory: only Resource Graph can describe `lost_hsm` while its region is down.
    """

    hsms: tuple[KnownHsm, ...] = ()
    regions: Mapping[str, str] = field(default_factory=dict)
    lost_hsm: str = ""
    lost_region: str = ""
    checked_hsm: str = ""
    hsm_region: str = ""
    has_unread: bool = False
    lacks_inventory: bool = False

    @property
    def expects_outage(self) -> bool:
        """Whether a region may be down, so that reads need a deadline."""
        return bool(self.lost_hsm or self.lost_region or self.checked_hsm or self.has_unread)


def know_estate(
    inputs: Mapping[str, Any],
    inventory: Inventory,
    *,
    subscription: str,
    signed_ids: Iterable[str] = (),
) -> KnownEstate:
    """Return what a run's inputs, its inventory and the kit say about where things are.

    Parameters:
        inputs: with the entries that `with_stated_loss` adds.
        subscription: the session's, which has the input `resource_group` unless that is an id.
        signed_ids: resource ids that the kit's owners have signed. They take precedence over the
            inventory's: a 404 for another id than the signed one would prove nothing.
    """
    signed = [KnownHsm(signed_id) for signed_id in signed_ids if is_hsm_id(signed_id)]
    signed_id_of = {hsm.name.lower(): hsm.id for hsm in signed}
    recorded = [
        hsm
        for hsm in _list_recorded_hsms(inventory)
        if is_same_id(hsm.id, signed_id_of.get(hsm.name.lower(), hsm.id))
    ]
    source = str(inputs.get("source_hsm") or "").lower()
    source_region = next((hsm.region for hsm in recorded if hsm.name.lower() == source), "")
    lost_region = region_key(str(inputs.get("lost_region") or ""))
    own = recorded_hsm(inventory)
    has_second_region = own is not None and own.name.lower() == source and bool(own.regions)
    is_failed_over = has_second_region and source_region == (inputs.get(FAILED_OVER_FROM) or None)
    if not inventory and inputs.get(FAILED_OVER_FROM):  # only Resource Graph has the HSM's regions
        is_failed_over = True
    is_lost = is_failed_over or _is_source_declared_lost(inputs, source_region, lost_region)
    is_daily_check = bool(inputs.get(IS_DAILY_CHECK))
    is_checked = has_second_region and is_daily_check
    return KnownEstate(
        hsms=(*_list_planned_hsms(inputs, subscription), *recorded, *signed),
        regions=_map_regions(inventory),
        lost_hsm=source if is_lost else "",
        lost_region=lost_region,
        checked_hsm=source if is_checked else "",
        hsm_region=source_region if is_lost or is_checked else "",
        has_unread=is_daily_check and bool(kept_resources(inventory)),
        lacks_inventory=is_lost and not inventory,
    )


def is_hsm_id(text: str) -> bool:
    """Return whether a text is the resource id of a Managed HSM."""
    return _HSM_ID.fullmatch(text) is not None


def recorded_hsm(inventory: Inventory) -> RecordedHsm | None:
    """Return the HSM of an inventory; None if the inventory lacks its id, region or address."""
    entry: dict[str, Any] = {**(inventory.get("hsm") or {})}
    if not all(entry.get(member) for member in ("id", "name", "location", "uri")):
        return None
    members: dict[str, Any] = {
        "resource_group": part_of_id(entry["id"], "resourceGroups"),
        **dict.fromkeys(("provisioning_state", "status_message", "tenant"), ""),
        "activation_status": "Active",  # an inventory is only taken of an active HSM
        "purge_protection": False,
        "soft_delete_days": 0,
        "admins": (),
    }
    for member in fields(RecordedHsm):
        value = entry.get(member.name)
        if value is not None:
            members[member.name] = tuple(value) if isinstance(value, list) else value
    return RecordedHsm(**members)


def _is_source_declared_lost(inputs: Mapping[str, Any], region: str, lost_region: str) -> bool:
    """Return whether a person has stated that the source HSM, or its `region`, is lost."""
    source = str(inputs.get("source_hsm") or "").lower()
    if not source:
        return False
    if hsm_name(str(inputs.get("written_off") or "")).lower() == source:
        return True
    if lost_region:
        return region in ("", lost_region)
    # A follow-up run inherits the declaration of the recovery that has replaced the source.
    return bool(inputs.get("recovery")) and source != str(inputs.get("target_hsm")).lower()


def _list_planned_hsms(inputs: Mapping[str, Any], subscription: str) -> list[KnownHsm]:
    """Return the HSM that the input `resource_group` is about; nothing without that input."""
    name = inputs.get("target_hsm") or inputs.get("standby_hsm") or inputs.get("hsm")
    group = inputs.get("resource_group")
    if not isinstance(name, str) or not isinstance(group, str) or not group:
        return []
    hsm_id = f"{group_id(subscription, group)}/providers/Microsoft.KeyVault/managedHSMs/{name}"
    return [KnownHsm(hsm_id, is_new=bool(inputs.get(CREATES_TARGET)))] if is_hsm_id(hsm_id) else []


def _list_recorded_hsms(inventory: Inventory) -> list[KnownHsm]:
    """Return an inventory's HSM and its standbys."""
    own = inventory.get("hsm") or {}
    region = region_key(str(own.get("location") or ""))
    hsms = [KnownHsm(str(own.get("id") or ""), region, recorded_hsm(inventory))]
    for standby in inventory.get("standbys") or ():
        region = region_key(str(standby.get("location") or ""))
        hsms.append(KnownHsm(str(standby.get("id") or ""), region))
    return [hsm for hsm in hsms if is_hsm_id(hsm.id)]


def _map_regions(inventory: Inventory) -> dict[str, str]:
    """Return lower-case resource id or host name -> region, for what an inventory records."""
    hsm = inventory.get("hsm") or {}
    resources: list[Mapping[str, Any]] = [
        hsm,
        *(inventory.get("standbys") or ()),
        *(inventory.get("instances") or ()),
        *(inventory.get("consumers") or ()),
        *(inventory.get("endpoints") or ()),
    ]
    regions = {
        str(resource["id"]).lower(): region_key(str(resource["location"]))
        for resource in resources
        if resource.get("id") and resource.get("location")
    }
    host = str(hsm.get("uri") or "").lower().removeprefix("https://").rstrip("/")
    if host and hsm.get("location") and not hsm.get("regions"):
        regions[host] = region_key(hsm["location"])
    return regions
