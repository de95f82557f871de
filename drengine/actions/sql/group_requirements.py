"""Check what Microsoft requires of two instances for a new failover group.

Sources: "Configure a failover group for Azure SQL Managed Instance", and the errors of "Instance
Failover Groups - Create Or Update". A setting that can't be read is no obstacle. The replication
ports aren't checked, because firewalls and routes outside the instances decide about them, too.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from drengine.actions.action import StepContext
from drengine.actions.key_use.instances import short_name
from drengine.actions.sql.lost_copies import Pair, link_command
from drengine.errors import AzureError
from drengine.model.gather import gather
from drengine.model.ids import group_of
from drengine.model.stopped import is_stopped, start_command
from drengine.rules.dropping import Obstacle
from drengine.shell import command

_Settings = Mapping[str, Any]

_MUST_MATCH: Final = {
    "tier": "service tiers",
    "databaseFormat": "update policies",
    "collation": "collations",
    "timezoneId": "time zones",
    "dnsZone": "DNS zones",
}


async def unmet_requirements(ctx: StepContext, pair: Pair) -> list[Obstacle]:
    """Return why Azure would refuse to create the group, even with an empty secondary.

    Raises:
        AzureError: transient; or the keys of the instances can't be read.
    """
    primary, secondary = await gather(
        _read_settings(ctx, pair.primary), _read_settings(ctx, pair.secondary)
    )
    return [
        *await _find_unlinked_key(ctx, pair),
        *_compare_storage(pair, primary, secondary),
        *_compare_settings(pair, primary, secondary),
        *_find_stopped(pair.primary, primary),
        *_find_stopped(pair.secondary, secondary),
        *await _find_links(ctx, pair.primary),
        *await _find_links(ctx, pair.secondary),
    ]


async def _read_settings(ctx: StepContext, instance: str) -> _Settings:
    """Return an instance's properties and its tier; empty if they can't be read."""
    try:
        document = await ctx.cloud.resources.get(instance) or {}
    except AzureError as error:
        if error.transient:
            raise
        return {}
    tier = (document.get("sku") or {}).get("tier")
    return {**(document.get("properties") or {}), "tier": tier}


async def _find_unlinked_key(ctx: StepContext, pair: Pair) -> list[Obstacle]:
    """Return an obstacle if the secondary hasn't linked the primary's protector."""
    protector, keys = await gather(
        ctx.cloud.sql.protector(pair.primary), ctx.cloud.sql.keys(pair.secondary)
    )
    if not protector.uri or protector.uri.lower() in {key.uri.lower() for key in keys}:
        return []
    text = (
        f"{short_name(pair.secondary)} doesn't have the key that protects"
        f" {short_name(pair.primary)}, {protector.uri}"
    )
    return [Obstacle(text, remedy=link_command(pair.secondary, protector.uri))]


def _compare_storage(pair: Pair, primary: _Settings, secondary: _Settings) -> Iterator[Obstacle]:
    primary_gb, secondary_gb = primary.get("storageSizeInGB"), secondary.get("storageSizeInGB")
    if not primary_gb or not secondary_gb or primary_gb == secondary_gb:
        return
    text = (
        f"the storage sizes differ: {short_name(pair.primary)} has {primary_gb} GB,"
        f" {short_name(pair.secondary)} has {secondary_gb} GB"
    )
    smaller = pair.primary if primary_gb < secondary_gb else pair.secondary
    size = f"{max(primary_gb, secondary_gb)}GB"
    yield Obstacle(text, remedy=command("az sql mi update --ids {} --storage {}", smaller, size))


def _compare_settings(pair: Pair, primary: _Settings, secondary: _Settings) -> Iterator[Obstacle]:
    for name, title in _MUST_MATCH.items():
        # A DNS zone can't change, and the recorded copies prove that these instances were a group.
        if name == "dnsZone" and pair.copies:
            continue
        wanted, actual = primary.get(name), secondary.get(name)
        if not wanted or not actual or str(wanted).lower() == str(actual).lower():
            continue
        text = (
            f"the {title} differ: {short_name(pair.primary)} has {wanted},"
            f" {short_name(pair.secondary)} has {actual}"
        )
        if name == "tier":
            remedy = command("az sql mi update --ids {} --edition {}", pair.secondary, wanted)
        else:
            # The others can't be changed, or only in one direction, so a person must choose.
            remedy = command("az sql mi show --ids {} {}", pair.primary, pair.secondary)
        yield Obstacle(text, remedy=remedy)


def _find_stopped(instance: str, settings: _Settings) -> Iterator[Obstacle]:
    state = str(settings.get("state")).lower()
    if is_stopped(state):
        yield Obstacle(f"{short_name(instance)} is {state}", remedy=start_command(instance))


async def _find_links(ctx: StepContext, instance: str) -> list[Obstacle]:
    """Return an obstacle if an instance has a Managed Instance link, which excludes a group."""
    try:
        links = await ctx.cloud.resources.children(f"{instance}/distributedAvailabilityGroups")
    except AzureError as error:
        if error.transient:
            raise
        return []
    if not links:
        return []
    name = short_name(instance)
    remedy = command("az sql mi link list -g {} --instance-name {}", group_of(instance), name)
    return [Obstacle(f"{name} has a Managed Instance link, which must be removed", remedy=remedy)]
