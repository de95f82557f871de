"""Plan the network of a new or recovered HSM: its firewall and its private endpoints.

A private HSM is private from its creation on. Only an input that a person sets changes that.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from drengine.actions.action import DiscoverySpec, FactSpec, StepContext
from drengine.actions.estate.put_back import survey_planned
from drengine.actions.hsm.network import is_private_hsm, recorded_rules
from drengine.actions.inventory.compare_endpoints import (
    commands_for,
    connects_to,
    is_abandoned_in,
    planned_endpoints,
)
from drengine.actions.inventory.read_endpoints import address_of, has_unknown_dns, read_endpoints
from drengine.actions.inventory.refusals import find_target_locks
from drengine.actions.lookup.inventory import read_inventory
from drengine.actions.lookup.storage_facts import try_read
from drengine.errors import AzureError, InputError
from drengine.model.addresses import PUBLIC_ADDRESSES, firewall_range
from drengine.model.catalogue import Parameter
from drengine.model.cloud import find_named, hsm_entry
from drengine.model.endpoints import (
    Endpoint,
    count_free_addresses,
    endpoint_entry,
    is_same_network,
    subnet_in,
    zone_name,
)
from drengine.model.first_endpoints import choose_first_endpoints
from drengine.model.gather import each
from drengine.model.ids import group_id, group_of, region_key
from drengine.model.inventory import HsmEntry, InstanceEntry, Inventory
from drengine.model.keep_known import is_kept
from drengine.model.known_inputs import as_names
from drengine.model.resources import Next, one_line

_GROUP_NOT_FOUND: Final = "ResourceGroupNotFound"
_TIMEOUT_SECONDS: Final = 20.0
"""An incident doesn't wait longer for a network that doesn't respond."""


@dataclass(frozen=True, slots=True)
class _Planned:
    """An endpoint of the target.

    Attributes:
        why: why it is left out; empty if it isn't.
        old: the address of the endpoint of an earlier HSM that has its id now, if one was found.
        free_addresses: of its subnet, if that is known and the endpoint needs one of them.
    """

    endpoint: Endpoint
    why: str = ""
    old: str | None = None
    free_addresses: int | None = None

    def left_out(self, hsm_id: str) -> dict[str, Any]:
        """Return its entry in the plan."""
        one = self.endpoint
        commands = commands_for(hsm_id, one)
        return {"id": one.id, "why": self.why, "commands": commands, "endpoint": one.to_json()}


async def discover_network(ctx: StepContext) -> dict[str, Any]:
    """Find the firewall and the private endpoints that the target is to have.

    Raises:
        InputError: the firewall doesn't take one of the addresses.
    """
    values: Any = ctx.values
    for given in values.get("only_from") or ():
        try:
            firewall_range(given)
        except ValueError as error:
            raise InputError(f"operator_addresses: {error}", hint=PUBLIC_ADDRESSES) from None
    inventory = read_inventory(ctx.objects, values["inventory"]) if values.get("inventory") else {}
    source, name = inventory.get("hsm") or await _listed_source(ctx), str(values["hsm"])
    hsm_id = str(source.get("id") or "")
    if group := values.get("resource_group"):
        place = group_id(ctx.where.subscription, group)
        hsm_id = f"{place}/providers/Microsoft.KeyVault/managedHSMs/{name}"
    lost = _lost_regions(ctx, inventory)
    recorded = await _recorded_endpoints(ctx, inventory, source)
    equivalents = await _find_equivalents(ctx, recorded)

    async def plan(one: Endpoint) -> _Planned:
        if region_key(one.location) in lost:
            return _Planned(one.for_hsm(name), f"its region {one.location} is lost")
        if one.unread:
            return _Planned(one, one.unread)
        return await _examine(ctx, equivalents.get(one.id) or one.for_hsm(name))

    planned = await each(plan, recorded)
    # Of several zone groups in one zone, the last one decides where the record points.
    endpoints = sorted((one.endpoint for one in planned if not one.why), key=lambda e: e.in_dns)
    firewall = _firewall(source, values)
    has_address = values.get("only_from") is not None
    is_private = firewall is not None or values.get("public_access") is False
    # A network whose private zone has no record would lose the path that the person chose.
    unknown = [one.name for one in endpoints if not one.zones and not one.records]
    is_chosen = bool(has_address or values.get("allow_all_networks"))
    why_not = f"no DNS record of {unknown[0]} is known" if unknown and is_chosen else ""
    # Whether this machine comes through one of the source's IP rules isn't known.
    needs_endpoint = bool(endpoints) and is_private and not has_address
    first = choose_first_endpoints(
        endpoints,
        resolved=await _find_resolved_endpoints(ctx, recorded, planned),
        needs_endpoint=needs_endpoint,
        region=str(values.get("location") or ""),
    )
    entries = [
        Endpoint.from_json(entry)
        for entry in inventory.get("endpoints") or ()
        if not is_kept(inventory, entry.get("id"))  # it may be outdated
    ]
    return {
        "id": hsm_id,
        "firewall": firewall,
        "endpoints": [one.to_json() for one in endpoints],
        "replaced": {
            one.endpoint.id.lower(): address
            for one in planned
            if (address := one.endpoint.address or None if one.old is None else one.old) is not None
        },
        **await _plan_addresses(ctx, recorded, planned, order=endpoints),
        "left_out": [one.left_out(hsm_id) for one in planned if one.why],
        "left_to_people": why_not,
        "has_public_path": is_chosen or bool(firewall and firewall["networkAcls"].get("ipRules")),
        "endpoints_first": needs_endpoint,
        "first_endpoints": [endpoint.id for endpoint in first],
        "later_endpoints": [endpoint.id for endpoint in endpoints if endpoint not in first],
        # If the undelete fails, the next plan must not need the old endpoints to read them.
        "deletes_early": bool(endpoints) and all(one in entries for one in recorded),
    }


async def _find_equivalents(ctx: StepContext, recorded: Sequence[Endpoint]) -> dict[str, Endpoint]:
    """Return recorded id -> an endpoint that the target already has in that virtual network.

    People may have created it under a name of their own. Each stands for one recorded endpoint.
    """
    name, group = str(ctx.values["hsm"]), ctx.values.get("resource_group")
    successors = {old.id: old.for_hsm(name) for old in recorded if not old.unread}
    equivalents: dict[str, Endpoint] = {}
    if not successors or not group:
        return equivalents
    with suppress(AzureError, TimeoutError):
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            target = await ctx.cloud.hsms.get(str(group), name)
            approved = {own.lower(): own for own in target.private_endpoints} if target else {}
            absent = {
                old_id: successor
                for old_id, successor in successors.items()
                if approved.pop(successor.id.lower(), None) is None
            }
            for spare in sorted(approved.values()) if absent else ():
                subnet = await _read_subnet_of(ctx, spare)
                for old_id, successor in absent.items():
                    if old_id not in equivalents and is_same_network(subnet, successor.subnet):
                        equivalents[old_id] = replace(
                            successor, id=spare, subnet=subnet, address="", is_static=False
                        )
                        break
    return equivalents


async def _read_subnet_of(ctx: StepContext, endpoint_id: str) -> str:
    """Return the subnet of an endpoint; empty if it can't be read, as in another tenant."""
    if "/providers/microsoft.network/privateendpoints/" not in endpoint_id.lower():
        return ""
    document, _ = await try_read(ctx.cloud.resources.get(endpoint_id))
    return subnet_in(document) if document else ""


async def _plan_addresses(
    ctx: StepContext,
    recorded: Sequence[Endpoint],
    planned: Sequence[_Planned],
    order: Sequence[Endpoint],
) -> dict[str, Any]:
    """Find the endpoints for which their subnet has no address left, and how they can get one.

    An old endpoint is deleted for that only if it is Disconnected. Then it can't work again, even
    if its HSM is recovered.
    """
    predecessors = {
        new.endpoint.id: old.id
        for old, new in zip(recorded, planned, strict=True)
        if not new.why and new.endpoint.name.lower() != old.name.lower()
    }
    free_addresses = {new.endpoint.id: new.free_addresses for new in planned}
    taken: Counter[str] = Counter()
    without_address: dict[str, int] = {}
    deletes_predecessor: list[str] = []
    for endpoint in order:
        free = free_addresses[endpoint.id]
        if free is None:
            continue
        taken[endpoint.subnet.lower()] += 1
        if taken[endpoint.subnet.lower()] <= free:
            continue
        without_address[endpoint.id] = free
        if old_id := predecessors.get(endpoint.id):
            old, _ = await try_read(ctx.cloud.resources.get(old_id))
            if old is not None and is_abandoned_in(old, endpoint.subnet):
                deletes_predecessor.append(endpoint.id)
    return {
        "predecessors": predecessors,
        "without_address": without_address,
        "deletes_predecessor": deletes_predecessor,
    }


async def _find_resolved_endpoints(
    ctx: StepContext, recorded: Sequence[Endpoint], planned: Sequence[_Planned]
) -> list[Endpoint]:
    """Return the successors of the endpoints to which this machine resolves the source's name.

    The public name of a deleted HSM no longer resolves, but its record in the private zone can
    outlast it.
    """
    zone = zone_name(ctx.where.hsm_suffix)
    addresses: set[str] = set()
    for hsm in sorted({old.hsm.lower() for old in recorded if old.address}):
        addresses.update(await ctx.cloud.resources.resolve(f"{hsm}.{zone}"))
    return [
        new.endpoint
        for old, new in zip(recorded, planned, strict=True)
        if old.address in addresses and not new.why
    ]


async def _recorded_endpoints(
    ctx: StepContext, inventory: Inventory, hsm: HsmEntry
) -> list[Endpoint]:
    """Return the source's endpoints. What the inventory could not read is read from Azure."""
    name = str(hsm.get("name"))
    recorded = [Endpoint.from_json(entry) for entry in inventory.get("endpoints") or ()]
    endpoints = {endpoint.id.lower(): endpoint for endpoint in recorded}
    for named in map(str, hsm.get("private_endpoints") or ()):
        unread = Endpoint(named, name, unread="Azure did not respond in time")
        endpoints.setdefault(named.lower(), unread)
    ids = [
        endpoint.id
        for endpoint in endpoints.values()
        if endpoint.unread or has_unknown_dns(endpoint) or is_kept(inventory, endpoint.id)
    ]
    with suppress(TimeoutError):
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            for read in await read_endpoints(ctx.cloud, name, ctx.where.hsm_suffix, ids, recorded):
                before = endpoints[read.id.lower()]
                own = replace(read, hsm=before.hsm)  # it may be a predecessor's
                now = Endpoint.from_json(endpoint_entry(own))
                is_outdated = is_kept(inventory, before.id)
                endpoints[read.id.lower()] = _update(before, now, is_outdated=is_outdated)
    return [endpoints[key] for key in sorted(endpoints)]


def _update(before: Endpoint, now: Endpoint, *, is_outdated: bool) -> Endpoint:
    """Return a recorded endpoint with what was read now. The loss may have removed DNS records."""
    if before.unread:
        return now
    if now.unread:
        return before
    return replace(
        now if is_outdated else before,
        zone_group=now.zone_group or before.zone_group,
        zones=now.zones or before.zones,
        records={**before.records, **now.records},
        in_dns=now.in_dns or before.in_dns,
    )


async def _listed_source(ctx: StepContext) -> HsmEntry:
    """Return the source if Azure still lists it, as it does when only its region is lost."""
    if not (name := ctx.values.get("written_off")):
        return {}
    listed = find_named(await ctx.cloud.hsms.all(), str(name))
    return hsm_entry(listed) if listed else {}


def _lost_regions(ctx: StepContext, inventory: Inventory) -> set[str]:
    """Return the regions of the HSM and the instances that are written off."""
    names = {name.lower() for name in as_names(ctx.values.get("written_off_instances"))}
    instances = inventory.get("instances") or ()
    lost: list[InstanceEntry | HsmEntry] = [
        one for one in instances if one["name"].lower() in names
    ]
    lost += [inventory["hsm"]] if inventory and ctx.values.get("written_off") else []
    living = [one for one in instances if one["name"].lower() not in names]
    regions = {region_key(str(one.get("location"))) for one in lost}
    return regions - {region_key(str(one.get("location"))) for one in living}


async def _examine(ctx: StepContext, endpoint: Endpoint) -> _Planned:
    """Check what an endpoint depends on. If that can't be read now, the run tries it anyway."""
    resources = ctx.cloud.resources
    with suppress(AzureError, TimeoutError):
        async with asyncio.timeout(_TIMEOUT_SECONDS):
            subnet = await _read_unless_gone(ctx, endpoint.subnet)
            if subnet is None:
                return _Planned(endpoint, f"its subnet {endpoint.place} no longer exists")
            zones = (*endpoint.zones, *endpoint.records)
            gone = [zone for zone in zones if await _read_unless_gone(ctx, zone) is None]
            endpoint = replace(
                endpoint,
                zones=tuple(zone for zone in endpoint.zones if zone not in gone),
                records={zone: ttl for zone, ttl in endpoint.records.items() if zone not in gone},
            )
            if await _is_group_gone(ctx, endpoint.id):
                rest = endpoint.id.removeprefix(group_of(endpoint.id))
                endpoint = replace(endpoint, id=group_of(endpoint.subnet) + rest)
            old = await resources.get(endpoint.id)
            if old is None:
                return _Planned(endpoint, free_addresses=count_free_addresses(subnet))
            if connects_to(old, endpoint.hsm):
                return _Planned(endpoint, old=await address_of(ctx.cloud, old) or endpoint.address)
    return _Planned(endpoint)


async def _read_unless_gone(ctx: StepContext, resource: str) -> Mapping[str, Any] | None:
    """Return a resource: None if Azure says that it doesn't exist, and empty if it is refused."""
    try:
        return await ctx.cloud.resources.get(resource)
    except AzureError as error:
        if error.transient:
            raise
        return None if error.service_code == _GROUP_NOT_FOUND else {}


async def _is_group_gone(ctx: StepContext, resource: str) -> bool:
    """Whether Azure says that the resource group of a resource doesn't exist."""
    try:
        await ctx.cloud.resources.get(resource)
    except AzureError as error:
        if error.transient:
            raise
        return error.service_code == _GROUP_NOT_FOUND
    return False


def _firewall(source: HsmEntry, values: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the rules of a private source; None if it was public, or a person chose others."""
    is_chosen = values.get("only_from") is not None or values.get("public_access") is False
    if not is_private_hsm(source) or is_chosen or values.get("allow_all_networks"):
        return None
    rules = recorded_rules(source)
    # It is by the default action that the built-in policy judges an HSM without public access.
    return {**rules, "networkAcls": {**rules["networkAcls"], "defaultAction": "Deny"}}


async def observe_endpoints(ctx: StepContext) -> dict[str, Any]:
    """Which planned endpoints and DNS records are missing, and can this principal create them?"""
    if not planned_endpoints(ctx).endpoints:
        return {"missing": [], "obstacles": []}
    found = await survey_planned(ctx, "endpoints")
    missing = [
        {
            "title": one.title,
            "replaces": one.next is Next.DELETE,
            "deletes": one.deletes,
            "why": one.why,
            "commands": one_line([one]),
        }
        for one in found.missing
    ]
    return {
        "missing": missing,
        "obstacles": list(found.obstacles),
        "target_locks": await find_target_locks(ctx, found.due),
        **ctx.signed.mark(found.missing),
    }


FACTS: Final = (
    FactSpec("planned-endpoints", observe_endpoints, reads=("estate.changes", "hsm.network")),
)

_optional: Final = partial(Parameter, required=False)

DISCOVERIES: Final = (
    DiscoverySpec(
        "hsm.network",
        discover_network,
        (
            Parameter("hsm", "name of the target HSM", type="string"),
            _optional("resource_group", "of the target; without it, the source's", type="string"),
            _optional("location", "region of the target", type="string"),
            _optional("inventory", "the source's inventory", type="object"),
            _optional("public_access", "false for a target without public access", type="bool"),
            _optional("only_from", "addresses that its firewall allows", type="string_list"),
            _optional("allow_all_networks", "true to create it public anyway", type="bool"),
            _optional("written_off", "name of the source, if it is lost but listed", type="string"),
            _optional("written_off_instances", "instances that are lost", type="string_list"),
        ),
    ),
)
