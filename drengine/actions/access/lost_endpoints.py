"""Compare the private endpoints and DNS records that a triage may create again with Azure."""

from dataclasses import replace
from typing import Final

from drengine.actions.access.approved import stored_outputs, stored_repairs
from drengine.actions.action import StepContext
from drengine.actions.inventory.compare_endpoints import (
    WantedEndpoints,
    abandoned_resources,
    compare_endpoints,
)
from drengine.actions.inventory.read_endpoints import addresses_in
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.storage import try_read
from drengine.estate.hsm.private_endpoints import Endpoint
from drengine.estate.recovery.missing_resources import Change, Next

_ZONE_GROUP_TTL_SECONDS: Final = 10


async def lost_endpoint_changes(ctx: StepContext) -> list[Change]:
    """Return what the approved endpoints and records need. Nothing is deleted or overwritten."""
    approved = stored_repairs(ctx).get("changes", ())
    approved_zones = {request.get("zone", "").lower() for request in approved}
    endpoints, only_records = [], set()
    for endpoint in map(Endpoint.from_json, inventory_if_any(ctx).get("endpoints") or ()):
        # One record can have the addresses of several endpoints.
        recorded_in = (*endpoint.records, *(endpoint.zones if endpoint.in_dns else ()))
        zones = [zone for zone in recorded_in if zone.lower() in approved_zones]
        if {"endpoint": endpoint.id, "zone": ""} in approved:
            endpoints.append(endpoint)
        elif zones:
            records = {zone: endpoint.records.get(zone, _ZONE_GROUP_TTL_SECONDS) for zone in zones}
            endpoints.append(replace(endpoint, zones=(), records=records))
            only_records.add(endpoint.id)
    endpoints.sort(key=lambda endpoint: not endpoint.in_dns)  # the first zone group gets the record
    # With the old addresses, a person's commands take them out of a record.
    addresses = {endpoint.id.lower(): endpoint.address for endpoint in endpoints}
    hsm_id = str(stored_outputs(ctx).get("hsm_id"))
    wanted = WantedEndpoints(hsm_id, endpoints, addresses, given_up=abandoned_resources(ctx))
    changes = await compare_endpoints(ctx.cloud, wanted)
    return [
        await _keep_existing(ctx, change) for change in changes if change.id not in only_records
    ]


async def _keep_existing(ctx: StepContext, change: Change) -> Change:
    """Leave a change to people if it would replace something. A zone group writes a record, too."""
    if change.next is Next.DELETE:
        return replace(change, next=Next.PEOPLE, why="a disconnected endpoint has its name")
    zones = [party for party in change.parties if "/privatednszones/" in party.lower()]
    for zone in zones if change.next is Next.PUT else ():
        record, why = await try_read(ctx.cloud.resources.get(f"{zone}/A/{ctx.target.name.lower()}"))
        if why or addresses_in((record or {}).get("properties") or {}):
            return replace(change, next=Next.PEOPLE, why=why or "it would overwrite a DNS record")
    return change
