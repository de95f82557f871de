"""The private endpoints and DNS records of a lost HSM, and the step that puts them back."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

from support.fake_reads import context, ours

from drengine.actions.action import Absent
from drengine.actions.registry import REGISTRY
from drengine.common.errors import AzureError
from drengine.estate.azure_resources import HsmTrace, Permission
from drengine.estate.consumers.key_users import KeyUsers
from drengine.estate.hsm.private_endpoints import Endpoint

PUT_BACK = REGISTRY.actions["resources.put_back"]
HUB = "/subscriptions/hub/resourceGroups/net/providers/Microsoft.Network"
HSMS = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.KeyVault/managedHSMs"
SUBNET = f"{HUB}/virtualNetworks/hub/subnets/endpoints"
ZONE = f"{HUB}/privateDnsZones/privatelink.managedhsm.azure.net"
OLD, NEW = f"{HUB}/privateEndpoints/pe-source", f"{HUB}/privateEndpoints/pe-target"
BY_HAND = Endpoint(OLD, "source", "westeurope", SUBNET, "10.0.0.4", records={ZONE: 30}, in_dns=True)
BY_GROUP = replace(BY_HAND, records={}, zone_group="dns", zones=(ZONE,))
DENY = {"defaultAction": "Deny", "bypass": "None", "ipRules": [{"value": "203.0.113.7"}]}


def endpoint(hsm: str, status: str, address: str = "10.0.0.4", subnet: str = SUBNET) -> Any:
    link = {"privateLinkServiceId": f"{HSMS}/{hsm}"}
    link["privateLinkServiceConnectionState"] = {"status": status}  # type: ignore[assignment]
    properties = {
        "provisioningState": "Succeeded",
        "subnet": {"id": subnet},
        "privateLinkServiceConnections": [{"properties": link}],
        "customDnsConfigs": [{"ipAddresses": [address]}],
    }
    return {"location": "westeurope", "properties": properties}


class Azure:
    """Resources by id. A new endpoint is approved at once, and gets the address 10.0.0.9."""

    def __init__(self, resources: dict[str, Any] | None = None, lacks: str = "") -> None:
        self.held, self.lacks = {SUBNET: {}, ZONE: {}, **(resources or {})}, lacks
        self.sent: list[tuple[str, str]] = []
        self.refuses: list[str] = []
        self.hsm = ours()
        self.dns: dict[str, list[str]] = {}
        self.resources = self.subscription = self.hsms = self

    async def get(self, resource: str, name: str = "") -> Any:
        found = self.hsm if name else self.held.get(resource)
        if isinstance(found, AzureError):
            raise found
        return found

    async def all(self) -> Any:
        return [self.hsm]

    async def deleted(self) -> Any:
        return []

    async def check_name(self, _: str) -> Any:
        raise AzureError("the region doesn't respond", transient=True)

    async def trace(self, *_: str) -> HsmTrace:
        return HsmTrace(why_unknown="its region doesn't respond", is_silent=True)

    async def children(self, path: str) -> Any:
        return [doc for key, doc in self.held.items() if key.startswith(f"{path}/")]

    async def named(self, *_: str) -> Any:
        return [ZONE]

    async def resolve(self, host: str) -> list[str]:
        return self.dns.get(host, [])

    async def put_resource(self, resource: str, body: Any) -> None:
        self.sent.append(("PUT", resource))
        if resource in self.refuses:
            raise AzureError("refused", status=400)
        if links := body["properties"].get("privateLinkServiceConnections"):
            hsm = links[0]["properties"]["privateLinkServiceId"].rpartition("/")[2]
            body = endpoint(hsm, "Approved", "10.0.0.9")
        self.held[resource] = body

    async def delete_resource(self, resource: str) -> None:
        self.sent.append(("DELETE", resource))
        del self.held[resource]

    async def permissions(self, _: str) -> Any:
        return [Permission(("*",), (self.lacks,))]

    async def locks(self, _: str) -> Any:
        return []

    deny_assignments = locks


def planned(azure: Azure, *recorded: Endpoint, hsm: str = "target", **inputs: Any) -> Any:
    """Return the context of a run whose plan was made now."""
    source = {"name": "source", "id": f"{HSMS}/source", "location": "westeurope", "network": DENY}
    inventory = {"hsm": source, "endpoints": [one.to_json() for one in recorded]}
    inventory["kept"] = inputs.pop("kept", {})
    inventory["instances"] = inputs.pop("instances", [])
    given = {"target_hsm": hsm, "operator_addresses": None, **inputs}
    steps = [SimpleNamespace(action=PUT_BACK.spec.name)]
    ctx = context(azure, inventory=inventory, inputs=given, steps=steps)
    values = {"hsm": hsm, "only_from": given["operator_addresses"], **ctx.inputs}
    nothing_responds = AsyncMock(return_value=KeyUsers((), ()))
    with patch("drengine.actions.declared_loss.find_users", nothing_responds):
        lost = replace(ctx, values={**values, "hsm": "source"})
        values["declared"] = asyncio.run(REGISTRY.discoverers["region.declared"](lost))
    network = asyncio.run(REGISTRY.discoverers["hsm.network"](replace(ctx, values=values)))
    return replace(ctx, plan={"network": network}, values={"kind": "endpoints"})


def put_back(ctx: Any) -> Any:
    """Run the step as the engine does, and return its last verification."""

    async def run(ctx: Any) -> Any:
        while True:
            if isinstance(await PUT_BACK.probe(ctx), Absent):
                ctx = replace(ctx, before=await PUT_BACK.before(ctx))
                own = {**ctx.outputs["step"], **await PUT_BACK.start(ctx)}
                ctx = replace(ctx, sends=ctx.sends + 1, outputs={"step": own})
            if not (verified := await PUT_BACK.verify(ctx)).more:
                return verified
            ctx = replace(ctx, outputs={"step": verified.outputs})

    return asyncio.run(run(ctx))
