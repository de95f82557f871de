"""Find backups that may need a key, and whose owner has no history of protectors to judge by."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import chain
from typing import Final

from drengine.actions.action import StepContext
from drengine.actions.keys.backup_needs import History, Need, judge_backup
from drengine.errors import AzureError
from drengine.model.azure_actions import lacking
from drengine.model.cloud import KeptBackup, KeyVersion
from drengine.model.consumers import SQL_SERVER
from drengine.model.gather import each
from drengine.model.ids import part_of_id, region_key
from drengine.model.key_users import KeyUsers, gap_text

_LIST_BACKUPS: Final = "Microsoft.Sql/locations/longTermRetentionManagedInstanceBackups/read"


async def unchecked_backups(
    ctx: StepContext, keys: Sequence[KeyVersion], users: KeyUsers
) -> list[dict[str, str]]:
    """Return the owners of backups that may need a key, but have no history to judge that by.

    These are the HSM's SQL Database servers, and deleted instances with long-term backups. Only the
    subscriptions and regions of the HSM's instances are searched for deleted instances.

    Raises:
        AzureError: transient.
    """
    server_names = {consumer.name for consumer in users.consumers if consumer.type == SQL_SERVER}
    servers = [
        _entry(name, "the backups of SQL Database servers aren't read") for name in server_names
    ]
    places = {
        (part_of_id(seen.instance.id, "subscriptions").lower(), region_key(seen.instance.location))
        for seen in users.instances
    }
    by_place = await each(partial(_deleted_instances, ctx, keys, users), sorted(places))
    return [*servers, *chain.from_iterable(by_place)]


async def _deleted_instances(
    ctx: StepContext, keys: Sequence[KeyVersion], users: KeyUsers, place: tuple[str, str]
) -> list[dict[str, str]]:
    """Return the deleted instances in a subscription and region whose backups may need a key.

    If the backups can't be listed completely, the result names the region, too.
    """
    subscription, region = place
    try:
        by_instance = await ctx.cloud.sql.long_term_backups(subscription, region)
        allowed = await ctx.cloud.subscription.permissions(f"/subscriptions/{subscription}")
    except AzureError as error:
        if error.transient:
            raise
        return [_entry(region, gap_text(error))]
    existing = {instance.name.lower() for instance in users.listed}
    unchecked = [
        _entry(name, "the instance was not found, and Azure keeps its long-term backups")
        for name, backups in by_instance.items()
        if name not in existing and _may_need(backups, keys, ctx.now_ms)
    ]
    if lacking(allowed, [_LIST_BACKUPS]):
        why = (
            f"Azure may have left long-term backups out of its list: {_LIST_BACKUPS} is missing on"
            f" the subscription {subscription}"
        )
        unchecked.append(_entry(region, why))
    return unchecked


def _may_need(backups: Sequence[KeptBackup], keys: Sequence[KeyVersion], now_ms: int) -> bool:
    """Whether any backup may need any of the keys, if nothing is known about its instance."""
    no_history = History(was_linked=False, changed_ms=0, changed_by_ms=now_ms)
    needs = (judge_backup(backup, key, no_history)[0] for backup in backups for key in keys)
    return any(need is not Need.NO for need in needs)


def _entry(owner: str, why: str) -> dict[str, str]:
    return {"instance": owner, "until": "", "why": why}
