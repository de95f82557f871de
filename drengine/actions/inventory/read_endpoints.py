"""Read the private endpoints of an HSM, with the DNS records that point to them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from drengine.azure.ports import Cloud
from drengine.common.azure_ids import region_key
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.estate.consumers.key_users import gap_text
from drengine.estate.hsm.private_endpoints import GONE, Endpoint, connection_in, zone_name

_ZONES: Final = "Microsoft.Network/privateDnsZones"


@dataclass(frozen=True, slots=True)
class DnsRecords:
    """An HSM's A records.

    Attributes:
        by_zone: zone id -> the properties of the record set.
        errors: zone id -> why the record in it could not be read.
        search_error: why Resource Graph could not be searched for zones.
    """

    by_zone: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    errors: Mapping[str, AzureError] = field(default_factory=dict)
    search_error: AzureError | None = None


async def read_endpoints(
    cloud: Cloud, hsm: str, hsm_suffix: str, ids: Sequence[str], recorded: Sequence[Endpoint] = ()
) -> list[Endpoint]:
    """Return only the endpoints of `read_endpoints_and_records`."""
    if not ids:
        return []
    endpoints, _ = await read_endpoints_and_records(cloud, hsm, hsm_suffix, ids, recorded)
    return endpoints


async def read_endpoints_and_records(
    cloud: Cloud, hsm: str, hsm_suffix: str, ids: Sequence[str], recorded: Sequence[Endpoint]
) -> tuple[list[Endpoint], DnsRecords]:
    """Read the private endpoints with these ids, and the HSM's DNS records that point to them.

    An endpoint that can't be read or doesn't exist is returned with the reason in `unread`. The
    zones that a DNS zone group or a `recorded` endpoint names are read even if Resource Graph
    doesn't show them.
    """

    async def read(endpoint_id: str) -> Endpoint:
        try:
            return await read_endpoint(cloud, hsm, endpoint_id)
        except AzureError as error:
            return Endpoint(endpoint_id, hsm, unread=gap_text(error))

    endpoints = await each(read, sorted(ids, key=str.lower))
    known_zones = [zone for endpoint in endpoints for zone in endpoint.zones]
    known_zones += [zone for endpoint in recorded for zone in endpoint.records]
    records = await _read_records(cloud, hsm, hsm_suffix, known_zones)
    return [_with_records(endpoint, records) for endpoint in endpoints], records


def _with_records(endpoint: Endpoint, records: DnsRecords) -> Endpoint:
    """Return an endpoint with the records that have its address.

    Its `records` has only those that no DNS zone group maintains, as zone id -> TTL.
    """
    own_records = {
        zone: record
        for zone, record in records.by_zone.items()
        if endpoint.address in addresses_in(record)
    }
    maintained = {zone.lower() for zone in endpoint.zones}
    manual_records = {
        zone: int(record.get("ttl") or 10)
        for zone, record in own_records.items()
        if zone.lower() not in maintained
    }
    return replace(endpoint, records=manual_records, in_dns=bool(own_records))


def has_unknown_dns(endpoint: Endpoint) -> bool:
    """Whether an endpoint was read, but has neither a DNS zone group nor a known A record.

    That doesn't show that it has no record: Resource Graph omits the zones that the caller can't
    read.
    """
    return not (endpoint.unread or endpoint.zones or endpoint.records)


async def read_endpoint(cloud: Cloud, hsm: str, endpoint_id: str) -> Endpoint:
    """Read a private endpoint with its address and DNS zone group.

    If it doesn't exist, or the id is not that of a private endpoint, its `unread` is `GONE`.
    """
    # The HSM also lists the managed endpoints of services such as Data Factory, in other tenants.
    is_endpoint = "/providers/microsoft.network/privateendpoints/" in endpoint_id.lower()
    doc = await cloud.resources.get(endpoint_id) if is_endpoint else None
    if doc is None:
        return Endpoint(endpoint_id, hsm, unread=GONE)
    properties = doc.get("properties") or {}
    group = next(iter(await zone_groups(cloud, endpoint_id)), {})
    connection, is_manual = connection_in(doc)
    security_groups = properties.get("applicationSecurityGroups") or ()
    return Endpoint(
        id=endpoint_id,
        hsm=hsm,
        location=region_key(str(doc.get("location") or "")),
        subnet=str((properties.get("subnet") or {}).get("id") or ""),
        address=await address_of(cloud, doc),
        is_static=bool(properties.get("ipConfigurations")),
        interface=str(properties.get("customNetworkInterfaceName") or ""),
        security_groups=tuple(str(security_group["id"]) for security_group in security_groups),
        tags=dict(doc.get("tags") or {}),
        zone_group=str(group.get("name") or ""),
        zones=zones_in(group),
        connection=connection,
        is_manual=is_manual,
    )


async def _read_records(
    cloud: Cloud, hsm: str, hsm_suffix: str, known_zones: Sequence[str]
) -> DnsRecords:
    """Read the HSM's A record in each private DNS zone for Managed HSMs.

    The zones are those that Resource Graph shows, and `known_zones`. Failed reads are returned in
    the result, not raised.
    """
    zones = {zone.lower(): zone for zone in known_zones}
    by_zone: dict[str, Mapping[str, Any]] = {}
    errors: dict[str, AzureError] = {}
    search_error = None
    try:
        indexed = await cloud.resources.named(_ZONES, zone_name(hsm_suffix))
        zones = {zone.lower(): zone for zone in indexed} | zones
    except AzureError as error:
        search_error = error

    async def read(zone: str) -> None:
        try:
            document = await cloud.resources.get(f"{zone}/A/{hsm.lower()}")
        except AzureError as error:
            if error.service_code != "ResourceGroupNotFound":
                errors[zone] = error
        else:
            by_zone[zone] = (document or {}).get("properties") or {}

    await each(read, list(zones.values()))
    return DnsRecords(dict(sorted(by_zone.items())), errors, search_error)


async def zone_groups(cloud: Cloud, endpoint_id: str) -> Sequence[Mapping[str, Any]]:
    """Return the DNS zone groups of an endpoint. Azure allows at most one."""
    return await cloud.resources.children(f"{endpoint_id}/privateDnsZoneGroups")


def zones_in(group: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the ids of the HSM zones in a DNS zone group."""
    configs = (group.get("properties") or {}).get("privateDnsZoneConfigs") or ()
    zones = (str(config["properties"]["privateDnsZoneId"]) for config in configs)
    return tuple(zone for zone in zones if "/privatelink.managedhsm." in zone.lower())


def addresses_in(record: Mapping[str, Any]) -> set[str]:
    """Return the addresses in the properties of an A record set."""
    # A task's command adds an empty address if it is run before the endpoint exists.
    return {str(a_record["ipv4Address"]) for a_record in record.get("aRecords") or ()} - {""}


async def address_of(cloud: Cloud, endpoint: Mapping[str, Any]) -> str:
    """Return the private address of an endpoint; empty if it has none yet."""
    properties = endpoint.get("properties") or {}
    for config in properties.get("customDnsConfigs") or ():  # empty if it has a zone group
        for address in config.get("ipAddresses") or ():
            return str(address)
    for interface in properties.get("networkInterfaces") or ():
        interface_doc = await cloud.resources.get(str(interface["id"])) or {}
        for config in (interface_doc.get("properties") or {}).get("ipConfigurations") or ():
            return str(config["properties"].get("privateIPAddress") or "")
    return ""
