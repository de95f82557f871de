"""Describe the private endpoints of an HSM, and derive those of its successor.

An endpoint belongs to one HSM. After a deletion it stays Disconnected, even if the HSM is
recovered. Source: "Integrate Managed HSM with Azure Private Link".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from ipaddress import ip_address, ip_network
from typing import Any, Final, cast

from drengine.model.cloud import Fact
from drengine.model.ids import group_of, name_for_hsm, part_of_id
from drengine.model.inventory import EndpointEntry
from drengine.shell import command

GROUP_ID: Final = "managedhsm"
"""The only sub-resource of an HSM that an endpoint can connect to."""

GONE: Final = "it does not exist"
"""Why an endpoint is unread if nobody else can read it either."""

_LONGEST_NAME: Final = 64
_LONGEST_PART_NAME: Final = 80
"""The limit for the names of an endpoint's connection and network interface."""

_RESERVED_ADDRESSES: Final = 5
"""Azure keeps the first four addresses of a subnet's range, and the last."""

_NAME: Final = r"\w[\w.()-]*"
_NETWORK: Final = rf"/subscriptions/{_NAME}/resourceGroups/{_NAME}/providers/Microsoft\.Network"
_ADDRESS_QUERY: Final = "ipConfigurations[0].privateIPAddress"


@dataclass(frozen=True, slots=True)
class Endpoint(Fact):
    """A private endpoint with its DNS records.

    Attributes:
        hsm: the name of the HSM that it connects to.
        is_static: whether its address was chosen, and not assigned by Azure.
        interface: the name of its network interface, if that was chosen.
        zone_group: the name of its private DNS zone group; `zones`: the zones in that group.
        records: zone -> TTL, for each A record with its address that no zone group maintains.
        in_dns: whether an A record has its address. Of the zone groups in one zone, only one does.
        connection: the name of its connection to the HSM. Earlier inventories lack it.
        is_manual: whether that connection was requested for approval by the HSM's owner.
        unread: why it could not be read. Then only `id` and `hsm` are known.
    """

    id: str
    hsm: str
    location: str = ""
    subnet: str = ""
    address: str = ""
    is_static: bool = False
    interface: str = ""
    security_groups: tuple[str, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict)
    zone_group: str = ""
    zones: tuple[str, ...] = ()
    records: Mapping[str, int] = field(default_factory=dict)
    in_dns: bool = False
    connection: str = ""
    is_manual: bool = False
    unread: str = ""

    @property
    def name(self) -> str:
        """The last part of its id."""
        return self.id.rpartition("/")[2]

    @property
    def place(self) -> str:
        """Its network and subnet, by name."""
        return f"{part_of_id(self.subnet, 'virtualNetworks')}/{part_of_id(self.subnet, 'subnets')}"

    @staticmethod
    def from_json(doc: EndpointEntry) -> Endpoint:
        """Return a recorded endpoint. One with an invalid field counts as unread."""
        known = Endpoint(str(doc.get("id")), str(doc.get("hsm")), unread=doc.get("unread") or "")
        try:
            return known if known.unread else _checked(known, doc)
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            return replace(known, unread=f"its entry in the inventory is invalid: {error}")

    def for_hsm(self, name: str) -> Endpoint:
        """Return the endpoint that does the same for another HSM, beside this one."""
        if name.lower() == self.hsm.lower():
            return self
        new = name_for_hsm(self.name, self.hsm, name, longest=_LONGEST_NAME)
        if new == self.name:
            new = f"{self.name[: _LONGEST_NAME - len(name) - 1]}-{name}"
        interface = name_for_hsm(self.interface, self.hsm, name, longest=_LONGEST_PART_NAME)
        # This one still has its address and its network interface.
        return replace(
            self,
            id=f"{self.id.rpartition('/')[0]}/{new}",
            hsm=name,
            address="",
            is_static=False,
            interface="" if interface == self.interface else interface,
            connection=name_for_hsm(self.connection, self.hsm, name, longest=_LONGEST_PART_NAME),
        )

    def body(self, hsm_id: str) -> dict[str, Any]:
        """Return the request that creates it."""
        link = {"privateLinkServiceId": hsm_id, "groupIds": [GROUP_ID]}
        connection = {"name": self.connection or self.name, "properties": link}
        properties: dict[str, Any] = {
            "subnet": {"id": self.subnet},
            "privateLinkServiceConnections": [connection],
        }
        if self.is_static:
            fixed = {"privateIPAddress": self.address, "groupId": GROUP_ID, "memberName": "default"}
            properties["ipConfigurations"] = [{"name": "default", "properties": fixed}]
        if self.interface:
            properties["customNetworkInterfaceName"] = self.interface
        if self.security_groups:
            properties["applicationSecurityGroups"] = [{"id": one} for one in self.security_groups]
        return {"location": self.location, "tags": dict(self.tags), "properties": properties}

    def create_command(self, hsm_id: str) -> str:
        """Return the command that creates it. It needs no permission on the HSM.

        The connection is named after the endpoint, because `approve_command` needs a unique name.
        """
        options = ["--manual-request", "true"]
        if self.is_static:
            fixed = f"private-ip-address={self.address}"
            options += ["--ip-config", "name=default", f"group-id={GROUP_ID}"]
            options += ["member-name=default", fixed]
        options += ["--nic-name", self.interface] if self.interface else []
        options += [word for one in self.security_groups for word in ("--asg", f"id={one}")]
        options += ["--tags", *(f"{k}={v}" for k, v in self.tags.items())] if self.tags else []
        return command(
            "az network private-endpoint create -g {} -n {} -l {} --subnet {} --group-id {}"
            " --private-connection-resource-id {} --connection-name {} {}",
            *(group_of(self.id), self.name, self.location, self.subnet, GROUP_ID),
            *(hsm_id, self.name, options),
        )

    def copy_commands(self, hsm_id: str) -> list[str]:
        """Return the commands with which someone who can read it creates one for another HSM."""
        new = self.for_hsm(hsm_id.rpartition("/")[2])
        is_valid = re.fullmatch(rf"{_NETWORK}/privateEndpoints/{_NAME}", self.id, re.IGNORECASE)
        if new is self or self.unread == GONE or not is_valid:
            return []
        show = command("az network private-endpoint show --ids {} -o tsv --query", self.id)
        create = command(
            "az network private-endpoint create -g {} -n {} --group-id {}"
            " --private-connection-resource-id {} --connection-name {} --manual-request true",
            *(group_of(new.id), new.name, GROUP_ID, hsm_id, new.name),
        )
        place = f'-l "$({show} location)" --subnet "$({show} subnet.id)"'
        return [f"{create} {place}", new.approve_command(hsm_id)]

    def approve_command(self, hsm_id: str) -> str:
        """Return the command that approves the connection of `create_command`."""
        return command(
            "az keyvault private-endpoint-connection approve --hsm-name {} -g {} -n {}",
            *(self.hsm, group_of(hsm_id), self.name),
        )

    def address_command(self) -> str:
        """Return a shell word that expands to its address, once it exists."""
        interface = command(
            "az network private-endpoint show --ids {} --query {} -o tsv",
            *(self.id, "networkInterfaces[0].id"),
        )
        query = command("--query {} -o tsv", _ADDRESS_QUERY)
        return f'"$(az network nic show --ids "$({interface})" {query})"'


def endpoint_entry(endpoint: Endpoint) -> EndpointEntry:
    """Return an endpoint as an inventory records it."""
    return cast("EndpointEntry", endpoint.to_json())


def connection_in(document: Mapping[str, Any]) -> tuple[str, bool]:
    """Return the name of the connection in an endpoint's document, and whether it is manual."""
    properties = document.get("properties") or {}
    manual = properties.get("manualPrivateLinkServiceConnections") or ()
    connections = manual or properties.get("privateLinkServiceConnections") or [{}]
    return str(connections[0].get("name") or ""), bool(manual)


def subnet_in(document: Mapping[str, Any]) -> str:
    """Return the id of the subnet in an endpoint's document."""
    return str(((document.get("properties") or {}).get("subnet") or {}).get("id"))


def is_same_network(subnet: str, other_subnet: str) -> bool:
    """Whether two subnets are in one virtual network."""
    return (
        subnet.lower().partition("/subnets/")[0] == other_subnet.lower().partition("/subnets/")[0]
    )


def count_free_addresses(subnet: Mapping[str, Any]) -> int | None:
    """Return at most how many IPv4 addresses a subnet has left; None if its document doesn't say.

    Some services use addresses that the subnet doesn't list, so only a low count is certain.
    """
    properties = subnet.get("properties") or {}
    prefixes = properties.get("addressPrefixes") or [properties.get("addressPrefix")]
    try:
        ranges = [ip_network(str(prefix), strict=False) for prefix in prefixes]
    except ValueError:
        return None
    if any(":" in str(prefix) for prefix in prefixes):
        return None  # the list of used addresses doesn't tell IPv4 from IPv6
    usable = sum(space.num_addresses - _RESERVED_ADDRESSES for space in ranges)
    return max(0, usable - len(properties.get("ipConfigurations") or ()))


def zone_name(hsm_suffix: str) -> str:
    """Return the name of the private DNS zone for HSMs in a cloud."""
    return f"privatelink.{hsm_suffix}"


# The ids become request paths and command lines, and an inventory is written by an unattended job.
def _checked(known: Endpoint, doc: EndpointEntry) -> Endpoint:
    def matching(pattern: str, value: str) -> str:
        if not re.fullmatch(pattern, value, re.IGNORECASE):
            raise ValueError(repr(value[:80]))
        return value

    zone = rf"{_NETWORK}/privateDnsZones/privatelink\.managedhsm\.{_NAME}"
    # An endpoint works with any name for its connection, so an odd one doesn't make it invalid.
    connection = doc.get("connection") or ""
    group = rf"{_NETWORK}/applicationSecurityGroups/{_NAME}"
    return Endpoint(
        id=matching(rf"{_NETWORK}/privateEndpoints/{_NAME}", known.id),
        hsm=matching(_NAME, known.hsm),
        location=matching(_NAME, doc["location"]),
        subnet=matching(rf"{_NETWORK}/virtualNetworks/{_NAME}/subnets/{_NAME}", doc["subnet"]),
        address=str(ip_address(doc["address"])) if doc["address"] else "",
        is_static=bool(doc["is_static"] and doc["address"]),
        interface=matching(f"({_NAME})?", doc["interface"]),
        security_groups=tuple(matching(group, one) for one in doc["security_groups"]),
        tags={name: value for name, value in doc["tags"].items() if _is_plain_tag(name, value)},
        zone_group=matching(f"({_NAME})?", doc["zone_group"]),
        zones=tuple(matching(zone, one) for one in doc["zones"]),
        records={matching(zone, one): int(ttl) for one, ttl in doc["records"].items()},
        in_dns=bool(doc.get("in_dns")),
        connection=connection if re.fullmatch(_NAME, connection) else "",
        is_manual=bool(doc.get("is_manual")),
    )


def _is_plain_tag(name: str, value: str) -> bool:
    """Whether a tag isn't drengine's own, and az won't read it as an option or a file name."""
    is_special = name.lower().startswith(("drengine-", "-", "@")) or value.startswith("@")
    return (name + value).isprintable() and not is_special
