"""Compare the private endpoints and DNS records that an HSM is to have with those in Azure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from drengine.actions.action import StepContext
from drengine.actions.inventory.read_endpoints import (
    address_of,
    addresses_in,
    zone_groups,
    zones_in,
)
from drengine.actions.lookup.inventory import inventory_if_any
from drengine.actions.lookup.storage_facts import try_read
from drengine.azure.ports import Cloud
from drengine.errors import AzureError
from drengine.model.cloud import HsmResource, find_named
from drengine.model.endpoints import Endpoint, count_free_addresses, is_same_network, subnet_in
from drengine.model.gather import each
from drengine.model.ids import group_of, is_same_id
from drengine.model.resources import Change, Next
from drengine.shell import command

TEAM: Final = "network team"
GIVEN_UP: Final = "given_up"

_NETWORK: Final = "Microsoft.Network"
_APPROVE: Final = "Microsoft.KeyVault/managedHSMs/PrivateEndpointConnectionsApproval/action"
_BY_POLICY: Final = "deployedbypolicy"
_BUSY: Final = ("updating", "creating", "deleting")


@dataclass(frozen=True, slots=True)
class Wanted:
    """The endpoints that an HSM is to have.

    Attributes:
        replaced: lower-case id -> address of each endpoint that may be deleted once it is
            Disconnected. The plan found them, and the first gate shows them.
        left_to_people: why the run must not create any of them; empty if it may.
        given_up: id -> why this step doesn't try an endpoint again. It is not read, either.
        predecessors: id -> id of the recorded endpoint, for each one that is created beside it.
        without_address: id -> free addresses of its subnet when the plan was made, for each
            endpoint for which none was left.
        deletes_predecessor: the ids of those among them that get the address of their
            disconnected predecessor. The first gate shows that.
    """

    hsm_id: str
    endpoints: Sequence[Endpoint]
    replaced: Mapping[str, str]
    left_to_people: str = ""
    given_up: Mapping[str, str] = field(default_factory=dict)
    predecessors: Mapping[str, str] = field(default_factory=dict)
    without_address: Mapping[str, int] = field(default_factory=dict)
    deletes_predecessor: Sequence[str] = ()


def planned_network(ctx: StepContext) -> Mapping[str, Any]:
    """Return what the discovery `hsm.network` has frozen; nothing in a plan without it."""
    network = ctx.plan.get("network")
    return network if isinstance(network, Mapping) and "endpoints" in network else {}


def endpoints_before(ctx: StepContext) -> int:
    """Return how many approved endpoints the inventory shows."""
    return len((inventory_if_any(ctx).get("hsm") or {}).get("private_endpoints") or ())


async def lets_instances_in(ctx: StepContext, hsm: HsmResource) -> bool:
    """Whether instances get through the firewall: it is open, trusts them, or has an endpoint."""
    closed = (
        str(hsm.network.get("defaultAction", "")).lower() == "deny"
        or hsm.public_access.lower() == "disabled"
    )
    trusts = str(hsm.network.get("bypass", "")).lower() == "azureservices"
    through = trusts and not endpoints_before(ctx)
    return not closed or through or bool(hsm.private_endpoints)


def planned_endpoints(ctx: StepContext) -> Wanted:
    """Return the endpoints that the plan has for the target."""
    if not (network := planned_network(ctx)):
        return Wanted("", (), {})
    endpoints = [Endpoint.from_json(one) for one in network["endpoints"]]
    return Wanted(
        network["id"],
        endpoints,
        network["replaced"],
        network["left_to_people"],
        # Plans of earlier releases lack these.
        predecessors=network.get("predecessors") or {},
        without_address=network.get("without_address") or {},
        deletes_predecessor=network.get("deletes_predecessor") or (),
    )


async def endpoint_changes(ctx: StepContext) -> list[Change]:
    """Return the planned endpoints, each followed by its zone group, and then the A records."""
    wanted = replace(planned_endpoints(ctx), given_up=given_up(ctx))
    return await compare_endpoints(ctx.cloud, wanted)


def first_endpoint_changes(ctx: StepContext, changes: Sequence[Change]) -> list[Change]:
    """Return the changes of the endpoints that this machine needs, and of their DNS records."""
    first = planned_network(ctx).get("first_endpoints") or ()
    endpoints = [endpoint for endpoint in planned_endpoints(ctx).endpoints if endpoint.id in first]
    owners = [owner for endpoint in endpoints for owner in (endpoint.id, *endpoint.records)]
    prefixes = tuple(f"{owner}/" for owner in owners)
    return [change for change in changes if f"{change.id}/".startswith(prefixes)]


async def left_out_changes(ctx: StepContext) -> list[Change]:
    """Return the endpoints that the plan left out. Each is missing until it has a replacement.

    That is an approved endpoint of the HSM that stands for no other one. The HSM lists those, so
    this needs no permission on the network.
    """
    network = planned_network(ctx)
    if not (left_out := network.get("left_out")):
        return []
    hsms, _ = await try_read(ctx.cloud.hsms.all())
    hsm = find_named(hsms or (), ctx.target.name)
    approved = {one.lower() for one in hsm.private_endpoints} if hsm else set()
    new = [Endpoint.from_json(one["endpoint"]).for_hsm(ctx.target.name) for one in left_out]
    spare = approved - {one.id.lower() for one in (*new, *planned_endpoints(ctx).endpoints)}
    absent = [one.id for one in new if one.id.lower() not in approved]
    # Which endpoint one with another name replaces isn't known, so all stay until there are enough.
    unsure = f"; {len(spare)} of {len(absent)} such endpoints have a replacement" if spare else ""
    changes = []
    for one, endpoint in zip(left_out, new, strict=True):
        title = f"the private endpoint {endpoint.name} with its DNS record"
        change = Change(one["id"], title, TEAM, Next.NOTHING, commands=tuple(one["commands"]))
        if endpoint.id in absent and len(spare) < len(absent):
            change = replace(change, next=Next.PEOPLE, why=one["why"] + unsure)
        changes.append(change)
    return changes


def given_up(ctx: StepContext) -> Mapping[str, str]:
    """Return the resources that this step has failed to put back, each with the reason."""
    found: Any = (ctx.outputs.get(ctx.step) or {}).get(GIVEN_UP) or {}
    return dict(found)


async def compare_endpoints(cloud: Cloud, wanted: Wanted) -> list[Change]:
    """Return what each endpoint and DNS record needs next. What can't be read is for people."""
    seen = await each(partial(_endpoint_and_group, cloud, wanted), wanted.endpoints)
    # An endpoint that is left to people doesn't block a record that it shares with others.
    addresses = {own[0].id: address for own, address in seen if own[0].next is not Next.PEOPLE}
    zones = sorted({zone for one in wanted.endpoints for zone in one.records})
    records = await each(partial(_record, cloud, wanted, addresses), zones)
    return [*(change for changes, _ in seen for change in changes), *records]


def commands_for(hsm_id: str, endpoint: Endpoint) -> list[str]:
    """Return the commands that create an endpoint and its DNS records, where none exists yet."""
    if endpoint.unread:
        return endpoint.copy_commands(hsm_id)
    records = (
        _record_commands(zone, endpoint.hsm.lower(), [endpoint], ()) for zone in endpoint.records
    )
    return [
        endpoint.create_command(hsm_id),
        *_new_group(endpoint).commands,
        *(line for some in records for line in some),
        endpoint.approve_command(hsm_id),
    ]


def replacement_permissions(endpoint: Endpoint) -> list[tuple[str, str]]:
    """Return each scope and action in the network that replacing an existing endpoint needs."""
    return [
        *((endpoint.id, f"{_NETWORK}/privateEndpoints/{verb}") for verb in ("write", "delete")),
        (endpoint.subnet, f"{_NETWORK}/virtualNetworks/subnets/join/action"),
        *(_new_group(endpoint).permissions if endpoint.zones else ()),
        *((zone, f"{_NETWORK}/privateDnsZones/A/write") for zone in endpoint.records),
    ]


def connection_of(endpoint: Mapping[str, Any]) -> tuple[str, str]:
    """Return the id that an endpoint connects to, and the connection's status in lower case."""
    own = endpoint.get("properties") or {}
    for kind in ("privateLinkServiceConnections", "manualPrivateLinkServiceConnections"):
        for connection in own.get(kind) or ():
            about = connection.get("properties") or {}
            status = (about.get("privateLinkServiceConnectionState") or {}).get("status")
            return str(about.get("privateLinkServiceId")), str(status).lower()
    return "", ""


def _state(doc: Mapping[str, Any]) -> str:
    return str((doc.get("properties") or {}).get("provisioningState")).lower()


def _unread(change: Change, error: AzureError) -> Change:
    return replace(change, next=Next.PEOPLE, why=f"it can't be read: {error.message}")


async def _endpoint_and_group(
    cloud: Cloud, wanted: Wanted, endpoint: Endpoint
) -> tuple[list[Change], str]:
    """Return the changes of an endpoint and its zone group, and its address if it is ready."""
    change, address = _new_endpoint(wanted, endpoint), ""
    group = _new_group(endpoint)
    if why := wanted.given_up.get(endpoint.id):
        change = replace(change, next=Next.PEOPLE, why=why)
        return [change, group] if endpoint.zones else [change], ""
    try:
        doc = await cloud.resources.get(endpoint.id)
        if doc is not None:
            change = _compared(change, wanted, endpoint, doc)
        elif endpoint.id in wanted.without_address:
            change = await _find_address(cloud, wanted, endpoint, change)
        if doc is not None and change.next is Next.NOTHING:
            address = await address_of(cloud, doc) if endpoint.records else ""
            if endpoint.zones:
                group = _compared_group(group, endpoint, await zone_groups(cloud, endpoint.id))
    except AzureError as error:
        change = _unread(change, error)
    if wanted.left_to_people and change.next in (Next.PUT, Next.DELETE):
        change = replace(change, next=Next.PEOPLE, why=wanted.left_to_people)
    return [change, group] if endpoint.zones else [change], address


def _new_endpoint(wanted: Wanted, endpoint: Endpoint) -> Change:
    hsm = wanted.hsm_id
    join = f"{_NETWORK}/applicationSecurityGroups/joinIpConfiguration/action"
    return Change(
        endpoint.id,
        f"the private endpoint {endpoint.name} in {endpoint.place}",
        TEAM,
        Next.PUT,
        body=endpoint.body(hsm),
        parties=(endpoint.subnet,),
        # The endpoint and the HSM may not exist yet, and inherit from their resource groups.
        permissions=(
            (group_of(endpoint.id), f"{_NETWORK}/privateEndpoints/write"),
            (endpoint.subnet, f"{_NETWORK}/virtualNetworks/subnets/join/action"),
            (group_of(hsm), _APPROVE),
            *((one, join) for one in endpoint.security_groups),
        ),
        commands=(endpoint.create_command(hsm),),
        last_commands=(endpoint.approve_command(hsm),),
    )


async def _find_address(cloud: Cloud, wanted: Wanted, endpoint: Endpoint, new: Change) -> Change:
    """Return the change of an absent endpoint whose subnet the plan found full."""
    if endpoint.id in wanted.deletes_predecessor:
        old_id = wanted.predecessors[endpoint.id]
        old = await cloud.resources.get(old_id)
        if old is None:
            return new
        if _state(old) in _BUSY:
            return replace(new, next=Next.WAIT)
        if is_abandoned_in(old, endpoint.subnet):
            old_name = old_id.rpartition("/")[2]
            remark = f"the subnet is full, so the disconnected endpoint {old_name} is deleted first"
            new = replace(new, title=f"{new.title} ({remark})", next=Next.DELETE, deletes=old_id)
            return _after_deleting(new, old_id, old)
    free = count_free_addresses(await cloud.resources.get(endpoint.subnet) or {})
    if free is None or free > wanted.without_address[endpoint.id]:
        return new
    return replace(await _without_address(cloud, wanted, endpoint, new), next=Next.PEOPLE)


async def explain_full_subnet(ctx: StepContext, change: Change) -> Change:
    """Return the change of an endpoint that Azure refused for lack of an address, as a task."""
    wanted = planned_endpoints(ctx)
    for endpoint in wanted.endpoints:
        if endpoint.id == change.id:
            return await _without_address(ctx.cloud, wanted, endpoint, change)
    return change


async def _without_address(cloud: Cloud, wanted: Wanted, endpoint: Endpoint, new: Change) -> Change:
    """Return a change whose commands free an address, or else use another subnet."""
    cause = "its subnet has no free address (SubnetIsFull)"
    if old_id := wanted.predecessors.get(endpoint.id):
        old, _ = await try_read(cloud.resources.get(old_id))
        if old is not None and is_abandoned_in(old, endpoint.subnet):
            why = f"{cause}; deleting the disconnected {old_id.rpartition('/')[2]} frees one"
            return replace(_after_deleting(new, old_id, old), why=why)
    elsewhere = replace(endpoint, subnet="ID_OF_ANOTHER_SUBNET", is_static=False)
    why = f"{cause}; use another subnet of the same virtual network, or free an address"
    return replace(new, why=why, commands=(elsewhere.create_command(wanted.hsm_id),))


def is_abandoned_in(endpoint: Mapping[str, Any], subnet: str) -> bool:
    """Whether an HSM's endpoint has an address in a subnet, and can never work again."""
    target, status = connection_of(endpoint)
    is_of_hsm = "/managedhsms/" in target.lower()
    return is_of_hsm and status == "disconnected" and is_same_id(subnet_in(endpoint), subnet)


def _after_deleting(new: Change, old_id: str, old: Mapping[str, Any]) -> Change:
    """Return a change that needs a disconnected endpoint to be deleted first."""
    delete = command("az network private-endpoint delete --ids {}", old_id)
    return replace(
        new,
        permissions=(*new.permissions, (old_id, f"{_NETWORK}/privateEndpoints/delete")),
        commands=(delete, *new.commands),
        disconnects=connection_of(old)[0],
    )


def _compared(new: Change, wanted: Wanted, endpoint: Endpoint, doc: Mapping[str, Any]) -> Change:
    target, status = connection_of(doc)
    is_for_hsm = is_same_id(target, wanted.hsm_id)
    subnet = subnet_in(doc)
    if _state(doc) in _BUSY:
        return replace(new, next=Next.WAIT)
    if status == "disconnected":
        new = _after_deleting(new, endpoint.id, doc)
        if endpoint.id.lower() not in wanted.replaced or not connects_to(doc, endpoint.hsm):
            why = "a disconnected endpoint that the plan doesn't show has its name"
            return replace(new, next=Next.PEOPLE, why=why)
        return replace(new, next=Next.DELETE)
    # Another subnet of the network counts: that is the remedy if the recorded one is full.
    if not is_for_hsm or not is_same_network(subnet, endpoint.subnet):
        why = f"an endpoint with its name connects {subnet} to {target}"
        return replace(new, next=Next.PEOPLE, why=why, commands=(), last_commands=())
    if _state(doc) == "failed":
        return new
    if status != "approved":
        why, approve = f"its connection is {status}", new.last_commands * (status == "pending")
        return replace(new, next=Next.PEOPLE, why=why, commands=(), last_commands=approve)
    return replace(new, next=Next.NOTHING)


def connects_to(endpoint: Mapping[str, Any], hsm: str) -> bool:
    """Whether an endpoint was created for an HSM of this name, in whichever resource group."""
    return connection_of(endpoint)[0].lower().endswith(f"/managedhsms/{hsm.lower()}")


def _new_group(endpoint: Endpoint) -> Change:
    name = endpoint.zone_group or "default"
    zones = {f"managedhsm-{at}": zone for at, zone in enumerate(endpoint.zones, 1)}
    configs = [{"name": key, "properties": {"privateDnsZoneId": one}} for key, one in zones.items()]
    permissions = (
        (group_of(endpoint.id), f"{_NETWORK}/privateEndpoints/privateDnsZoneGroups/write"),
        *((zone, f"{_NETWORK}/privateDnsZones/join/action") for zone in endpoint.zones),
    )
    return Change(
        f"{endpoint.id}/privateDnsZoneGroups/{name}",
        f"the DNS zone group of {endpoint.name}",
        TEAM,
        Next.LATER,
        body={"properties": {"privateDnsZoneConfigs": configs}},
        parties=endpoint.zones,
        # Where a policy creates the group, the operator usually has no permission on the zone.
        permissions=() if name.lower() == _BY_POLICY else permissions,
        commands=tuple(
            command(
                "az network private-endpoint dns-zone-group {} -g {} --endpoint-name {} -n {}"
                " --zone-name {} --private-dns-zone {}",
                *("add" if at else "create", group_of(endpoint.id), endpoint.name, name, key, zone),
            )
            for at, (key, zone) in enumerate(zones.items())
        ),
    )


def _compared_group(new: Change, endpoint: Endpoint, groups: Sequence[Mapping[str, Any]]) -> Change:
    """Compare with whichever group the endpoint has: a policy may have created one."""
    if not groups or _state(groups[0]) == "failed":
        return replace(new, next=Next.PUT)
    if _state(groups[0]) in _BUSY:
        return replace(new, next=Next.WAIT)
    has = {zone.lower() for zone in zones_in(groups[0])}
    if lacks := [zone for zone in endpoint.zones if zone.lower() not in has]:
        return replace(new, next=Next.PEOPLE, why=f"it lacks {', '.join(lacks)}", commands=())
    return replace(new, next=Next.NOTHING)


async def _record(cloud: Cloud, wanted: Wanted, addresses: Mapping[str, str], zone: str) -> Change:
    """Return the change of an A record that no zone group maintains."""
    endpoints = [one for one in wanted.endpoints if zone in one.records]
    name = endpoints[0].hsm.lower()
    new = {addresses[one.id] for one in endpoints if one.id in addresses} or {""}
    records = [{"ipv4Address": address} for address in sorted(new)]
    change = Change(
        f"{zone}/A/{name}",
        f"the DNS record {name} in the zone in {group_of(zone).rpartition('/')[2]}",
        TEAM,
        Next.LATER if "" in new else Next.PUT,
        body={"properties": {"ttl": endpoints[0].records[zone], "aRecords": records}},
        parties=(zone,),
        permissions=((zone, f"{_NETWORK}/privateDnsZones/A/write"),),
        commands=tuple(_record_commands(zone, name, endpoints, ())),
    )
    try:
        doc = await cloud.resources.get(change.id)
    except AzureError as error:
        return _unread(change, error)
    found = addresses_in((doc or {}).get("properties") or {})
    if found == new:
        return replace(change, next=Next.NOTHING)
    # Only the addresses of the endpoints that are replaced may be taken out of a record.
    stale = found & ({*wanted.replaced.values()} - new)
    change = replace(change, commands=tuple(_record_commands(zone, name, endpoints, sorted(stale))))
    if others := found - stale - new:
        if change.next is Next.PUT and new <= found and not stale:
            return replace(change, next=Next.NOTHING)
        why = f"it has {', '.join(sorted(others))}, which is none of these endpoints"
        return replace(change, next=Next.PEOPLE, why=why)
    return change


def _record_commands(
    zone: str, name: str, endpoints: Sequence[Endpoint], stale: Sequence[str]
) -> Iterator[str]:
    place = command("-g {} -z {} -n {}", group_of(zone), zone.rpartition("/")[2], name)
    for address in stale:
        # Otherwise the CLI deletes the empty record set, which a lock on the zone refuses.
        keep = "--keep-empty-record-set"
        yield f"az network private-dns record-set a remove-record {place} -a {address} {keep}"
    for one in endpoints:
        yield f"az network private-dns record-set a add-record {place} -a {one.address_command()}"
