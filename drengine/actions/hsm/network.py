"""Give the target HSM the network rules of the lost one.

Usually it was created with them. If it was created with other rules, it keeps these while an
endpoint that instances need is missing. Rules that the inventory does not record are not sent.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_network
from shlex import quote
from typing import Any, Final

from drengine.actions.action import (
    Absent,
    Busy,
    Present,
    ProbeResult,
    StepContext,
    Verified,
)
from drengine.actions.hsm.create import firewall
from drengine.actions.inventory.compare_endpoints import endpoint_changes, planned_network
from drengine.actions.lookup.hsm_update import FIREWALL, PUBLIC_ACCESS, UpdateTarget
from drengine.actions.lookup.inventory import inventory_of
from drengine.actions.lookup.target import hsm_update_spec, our_target, target_hsm
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.cloud import HsmResource, Operation, hsm_entry
from drengine.model.findings import Finding, block, ok, warn
from drengine.model.ids import group_id, region_key
from drengine.model.inventory import HsmEntry
from drengine.model.resources import Change, Next
from drengine.shell import command, subscription_option

_RULE: Final = "network-as-inventory"
_DEFAULTS: Final = {"bypass": "AzureServices", "defaultAction": "Allow"}
_LISTS: Final = {"ipRules": "value", "virtualNetworkRules": "id", "serviceTags": "tag"}
"""Each list of rules with the field that says what an entry is about."""

_NEWER: Final = "serviceTags"
"""Recorded where the service knows it and has some; that it is absent says nothing."""

_AZ_API: Final = "2026-05-15"


class ConfigureNetwork(UpdateTarget):
    """Give the target the network rules that the inventory shows for the source.

    Source: PATCH Microsoft.KeyVault/managedHSMs, which replaces `networkAcls` as a whole.
    """

    meant = (FIREWALL, PUBLIC_ACCESS)

    async def probe(self, ctx: StepContext) -> ProbeResult:
        hsm = await our_target(ctx)
        if hsm.provisioning_state.lower() == "updating":
            return Busy("the HSM is being updated")
        wrong = _differences(hsm, await _wanted(ctx, hsm))
        return Absent("; ".join(wrong)) if wrong else Present({}, "the rules are in force")

    async def start(self, ctx: StepContext) -> Operation | JsonObject:
        hsm = await our_target(ctx)
        return await ctx.cloud.hsms.start_update(
            hsm.resource_group, hsm.name, {"properties": await _wanted(ctx, hsm)}
        )

    async def verify(self, ctx: StepContext) -> Verified:
        hsm = await our_target(ctx)
        wanted, before = await _wanted(ctx, hsm), _as_before(ctx)
        if wrong := _differences(hsm, wanted):
            return Verified((block(_RULE, "; ".join(wrong)),))
        rules = (
            _in_force(wanted, _unrecorded(ctx))
            if not _differences(hsm, before)
            else _kept_open(ctx, hsm, before)
        )
        return self.compared(ctx, hsm, Verified((rules, *_further_regions(ctx, hsm))))

    def manual(self, ctx: StepContext) -> str:
        """Return the az commands; they close the firewall only where no endpoint is needed."""
        before = _as_before(ctx)
        wanted = _for_now(ctx, before, has_endpoint=False)
        return _az_commands(ctx, wanted)


async def firewall_changes(ctx: StepContext) -> list[Change]:
    """Compare the firewall with that of a private source. Closing it is left to people."""
    wanted = planned_network(ctx).get("firewall")
    if not wanted or (hsm := await target_hsm(ctx)) is None:
        return []
    wrong = _differences(hsm, wanted)
    return [
        Change(
            f"{hsm.id}/networkAcls",
            f"the firewall of {hsm.name}",
            "HSM administrator",
            Next.PEOPLE if wrong else Next.NOTHING,
            commands=tuple(_az_commands(ctx, wanted).splitlines()),
            why=f"{'; '.join(wrong)}. Change it only when all endpoints work" if wrong else "",
        )
    ]


def _az_commands(ctx: StepContext, wanted: Mapping[str, Any]) -> str:
    """Return the commands that set the rules; az sets no list but that of addresses on an HSM."""
    name, acls = ctx.target.name, wanted["networkAcls"]
    if acls.get("virtualNetworkRules") or acls.get("serviceTags"):
        body = quote(json.dumps({"properties": wanted}))
        url = f"{_target_id(ctx)}?api-version={_AZ_API}"
        return f"az rest --method patch --url {url} --body {body}"
    commands = (
        f"az keyvault update-hsm --hsm-name {name}"
        f" --default-action {acls['defaultAction']} --bypass {acls['bypass']}"
        f" --public-network-access {wanted['publicNetworkAccess']}"
    )
    if addresses := [str(rule["value"]) for rule in acls.get("ipRules") or ()]:
        shown = " ".join(quote(address) for address in addresses)
        commands += f"\naz keyvault network-rule add --hsm-name {name} --ip-address {shown}"
    return commands


def _target_id(ctx: StepContext) -> str:
    group = group_id(ctx.where.subscription, str(ctx.inputs["resource_group"]))
    return f"{group}/providers/Microsoft.KeyVault/managedHSMs/{ctx.target.name}"


def _recorded(ctx: StepContext) -> Mapping[str, Any]:
    return inventory_of(ctx)["hsm"].get("network") or {}


async def _wanted(ctx: StepContext, hsm: HsmResource) -> dict[str, Any]:
    """Return the rules to set now: those of before, unless an endpoint is still missing."""
    has_endpoints = await _has_endpoints(ctx, hsm)
    if planned_network(ctx).get("firewall") and needs_endpoint(ctx) and not has_endpoints:
        return recorded_rules(hsm_entry(hsm))  # people may have added a rule to let instances in
    return _for_now(ctx, _as_before(ctx), has_endpoint=has_endpoints)


async def _has_endpoints(ctx: StepContext, hsm: HsmResource) -> bool:
    """Whether every endpoint whose subnet still exists is in place, with its DNS record."""
    planned = planned_network(ctx)
    unread = sum(bool(one["endpoint"]["unread"]) for one in planned.get("left_out") or ())
    if len(hsm.private_endpoints) < max(1, len(planned.get("endpoints") or ()) + unread):
        return False
    changes = await endpoint_changes(ctx)
    return not planned.get("left_to_people") and all(one.next is Next.NOTHING for one in changes)


def _for_now(ctx: StepContext, before: dict[str, Any], *, has_endpoint: bool) -> dict[str, Any]:
    waits = _may_open(ctx) and not has_endpoint
    if not (addresses := ctx.inputs.get("operator_addresses")):
        return _open(before) if waits else before
    # The HSM was created with default Deny, and is never opened to every address.
    if not waits and str(before["networkAcls"]["defaultAction"]).lower() == "deny":
        return before
    if str(before["publicNetworkAccess"]).lower() == "disabled" and not waits:
        return {**before, "networkAcls": {**before["networkAcls"], "defaultAction": "Deny"}}
    acls = firewall(addresses, public_access=True, trusted_services=True)
    return {"networkAcls": acls, "publicNetworkAccess": "Enabled"}


def _may_open(ctx: StepContext) -> bool:
    return needs_endpoint(ctx) and not is_private(ctx) and not planned_network(ctx).get("firewall")


def is_private(ctx: StepContext) -> bool:
    """Whether the inputs ask for a target without public access."""
    return ctx.inputs.get("public_access") is False


def needs_endpoint(ctx: StepContext) -> bool:
    """Whether the source was closed, and instances came in by its private endpoints."""
    before = _as_before(ctx)
    acls = before["networkAcls"]
    closed = (
        str(acls["defaultAction"]).lower() == "deny"
        or str(before["publicNetworkAccess"]).lower() == "disabled"
    )
    trusts = str(acls["bypass"]).lower() == "azureservices"
    inventory = inventory_of(ctx)
    had_endpoints = inventory["hsm"].get("private_endpoints") or inventory.get("endpoints")
    return closed and (not trusts or bool(had_endpoints))


def _open(before: Mapping[str, Any]) -> dict[str, Any]:
    return {"networkAcls": {**before["networkAcls"], **_DEFAULTS}, "publicNetworkAccess": "Enabled"}


def _kept_open(ctx: StepContext, hsm: HsmResource, before: Mapping[str, Any]) -> Finding:
    """Say why the firewall is open, and what people do until it can be closed."""
    acls, name = before["networkAcls"], hsm.name
    endpoints = inventory_of(ctx)["hsm"].get("private_endpoints") or ()
    had = f"; it had {len(endpoints)}: {', '.join(endpoints)}" if endpoints else ""
    make = (
        command("az network private-endpoint create -g {} -n {}-endpoint", hsm.resource_group, name)
        # the network may be in another group, and the endpoint must be in its region
        + " --subnet SUBNET_ID --location REGION_OF_THE_NETWORK"
        f" --connection-name {name} --group-id managedhsm"
        f" --private-connection-resource-id {hsm.id}"
    )
    if planned_network(ctx).get("endpoints"):
        make = "the run's manual tasks have the commands"
    if planned_network(ctx).get("firewall"):
        return warn(
            _RULE,
            f"the firewall of {name} differs from the source's, and is left as it is while private"
            " endpoints are missing",
            f"Once they exist: {_az_commands(ctx, before)}",
        )
    if ctx.inputs.get("operator_addresses"):
        return warn(
            _RULE,
            f"the firewall of {name} keeps default Deny, because of the input operator_addresses."
            f" Before the disaster it was {acls['defaultAction']}, bypass {acls['bypass']}, public"
            f" access {before['publicNetworkAccess']}{had}",
            "Applications that are not trusted services need an IP rule, or a private endpoint:"
            f" {make}",
        )
    return warn(
        _RULE,
        f"the firewall of {name} stays open (Allow, AzureServices): it has no approved private"
        " endpoint, and closed it would cut off the databases that were just recovered. Before the"
        f" disaster it was {acls['defaultAction']}, bypass {acls['bypass']}, public access"
        f" {before['publicNetworkAccess']}{had}",
        f"For each network of an instance: {make}   Approve it, add its record to the zone"
        f" privatelink.{ctx.where.hsm_suffix}, and let each instance try its key. Only then:"
        f" {_az_commands(ctx, before)}",
    )


def _further_regions(ctx: StepContext, hsm: HsmResource) -> Iterator[Finding]:
    """Name the regions that the source was extended to, and the target is not."""
    for region in inventory_of(ctx)["hsm"].get("regions") or ():
        if region not in (*hsm.regions, region_key(hsm.location)):
            yield warn(
                "regions",
                f"the source was extended to {region}, {hsm.name} is in {hsm.location} only",
                command("az keyvault region add --hsm-name {} --region {}", hsm.name, region)
                + subscription_option(hsm.resource_group)
                + "   # takes up to half an hour, in which nothing else may be changed there",
            )


def is_private_hsm(hsm: HsmEntry) -> bool:
    """Whether a recorded HSM has default Deny or no public access."""
    is_denied = str((hsm.get("network") or {}).get("defaultAction")).lower() == "deny"
    return is_denied or str(hsm.get("public_access")).lower() == "disabled"


def recorded_rules(hsm: HsmEntry) -> dict[str, Any]:
    """Return the network properties of a recorded HSM, built from named fields."""
    before = hsm.get("network") or {}
    acls: dict[str, Any] = {name: before.get(name) or value for name, value in _DEFAULTS.items()}
    for name, field in _LISTS.items():
        if before.get(name) is not None:
            acls[name] = [{field: str(rule.get(field, ""))} for rule in before[name]]
    return {"networkAcls": acls, "publicNetworkAccess": hsm.get("public_access", "Enabled")}


def _as_before(ctx: StepContext) -> dict[str, Any]:
    if planned := planned_network(ctx).get("firewall"):
        return dict(planned)
    rules = recorded_rules(inventory_of(ctx)["hsm"])
    if is_private(ctx):  # a policy that forbids public access does so whatever the source had
        acls = rules["networkAcls"] | {"defaultAction": "Deny"}
        return {"networkAcls": acls, "publicNetworkAccess": "Disabled"}
    return rules


def _unrecorded(ctx: StepContext) -> list[str]:
    """Return what the inventory does not say of the source's rules."""
    before = _recorded(ctx)
    names = (*_DEFAULTS, *(name for name in _LISTS if name != _NEWER))
    return [name for name in names if before.get(name) is None]


def _differences(hsm: HsmResource, wanted: Mapping[str, Any]) -> list[str]:
    asked = {**wanted["networkAcls"], "publicNetworkAccess": wanted["publicNetworkAccess"]}
    found = {**hsm.network, "publicNetworkAccess": hsm.public_access}
    return [
        f"{name} is {_normal(name, found.get(name))!r}, before the disaster it was"
        f" {_normal(name, value)!r}"
        for name, value in asked.items()
        if _compared(name, found.get(name)) != _compared(name, value)
    ]


def _compared(name: str, value: Any) -> Any:
    return _normal(name, value) if name in _LISTS else str(value).lower()


def _normal(name: str, value: Any) -> Any:
    """Return a list of rules as sorted texts, each in one form; anything else as it is."""
    if name not in _LISTS:
        return value
    texts = [str(rule.get(_LISTS[name], "")) for rule in value or ()]
    return sorted({_address(text) if name == "ipRules" else text.lower() for text in texts})


def _address(text: str) -> str:
    """Return an address or range in one form: one address may be written with or without /32."""
    try:
        return str(ip_network(text.strip(), strict=False))
    except ValueError:
        return text.strip().lower()


def _in_force(wanted: Mapping[str, Any], unrecorded: Sequence[str]) -> Finding:
    acls = wanted["networkAcls"]
    parts = [f"default action {acls['defaultAction']}", f"bypass {acls['bypass']}"]
    parts += [f"{len(acls[name])} {name}" for name in _LISTS if name in acls]
    parts.append(f"public access {wanted['publicNetworkAccess']}")
    shown = ", ".join(parts)
    if not unrecorded:
        return ok(_RULE, f"network rules are as before the disaster: {shown}")
    return warn(
        _RULE,
        f"network rules in force: {shown}. The inventory does not record {', '.join(unrecorded)}:"
        " whether these are as before the disaster is not known",
        "Compare them with what is written down elsewhere, and take a new inventory.",
    )


NETWORK = ConfigureNetwork(
    hsm_update_spec(
        name="hsm.configure_network",
        title="Set the target's network rules as before",
        recovers=True,
        needs=Needs(("target_hsm", "resource_group", "inventory")),
        reads=("hsm.network", "operator_addresses", "own_target"),
    )
)

ACTIONS: Final = (NETWORK,)
