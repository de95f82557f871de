"""Choose the private endpoints that a rebuild creates before it contacts the new HSM."""

from __future__ import annotations

from collections.abc import Sequence

from drengine.model.endpoints import Endpoint
from drengine.model.ids import region_key


def choose_first_endpoints(
    endpoints: Sequence[Endpoint],
    *,
    resolved: Sequence[Endpoint],
    needs_endpoint: bool,
    region: str,
) -> list[Endpoint]:
    """Return the endpoints through which this machine most likely reaches the HSM, in order.

    A rebuild creates these before it contacts the new HSM. Azure creates an HSM's endpoints one
    after the other, and each takes minutes. A wrong choice only costs time: the run creates the
    others next, and its first request waits for a path to the HSM.

    Parameters:
        resolved: the endpoints that replace one to which this machine resolves the source's name.
        needs_endpoint: whether the firewall isn't known to allow this machine's public address.
        region: the region of the new HSM.
    """
    if resolved:
        # This holds even if the firewall allows this machine: once the HSM has any endpoint,
        # its name resolves here only through the private zone.
        return _with_shared_zones(resolved, endpoints)
    if not needs_endpoint:
        return []
    nearby = [
        endpoint for endpoint in endpoints if region_key(endpoint.location) == region_key(region)
    ]
    candidates = nearby or endpoints
    return _with_shared_zones(candidates[:1], endpoints)


def _with_shared_zones(chosen: Sequence[Endpoint], endpoints: Sequence[Endpoint]) -> list[Endpoint]:
    """Return the chosen endpoints, and all that directly or indirectly share their DNS zones.

    A zone's record is final only after all endpoints that write to the zone are created.
    """
    zones = {zone for endpoint in chosen for zone in _zones_of(endpoint)}
    sharing = [
        endpoint for endpoint in endpoints if endpoint in chosen or zones & _zones_of(endpoint)
    ]
    if len(sharing) > len(chosen):
        return _with_shared_zones(sharing, endpoints)
    return sharing


def _zones_of(endpoint: Endpoint) -> set[str]:
    return {zone.lower() for zone in (*endpoint.zones, *endpoint.records)}
