"""Read in the activity log when key stores were deleted, where Azure no longer shows that.

An inaccessible database keeps its error until it is revalidated, and a secondary until it is
reseeded. A deleted store is reported like a network fault or a deleted key, so only the activity
log tells them apart.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from drengine.azure.ports import Cloud
from drengine.common.azure_ids import group_of, is_same_id
from drengine.common.errors import AzureError
from drengine.common.times import DAY_MS, instant_ms, utc_text
from drengine.estate.access.reading import ConsumerAccess
from drengine.estate.consumers.auto_heal import NOTICE_MS, WINDOW_MS
from drengine.estate.consumers.kinds import kind_of
from drengine.present.reading import KeyStoreReading

_DELETIONS: Final = ("Microsoft.KeyVault/vaults/delete", "Microsoft.KeyVault/managedHSMs/delete")


async def date_purged_hsms(
    cloud: Cloud, stores: Iterable[KeyStoreReading], now_ms: int
) -> dict[str, int]:
    """Return when each purged HSM with an auto-heal deadline was deleted, by its name."""
    names = set()
    for reading in (store.in_use for store in stores):
        is_purged = reading.is_key_store_lost and not (reading.hsm or reading.deleted_hsm)
        has_sql = any(kind_of(access.resource.type).auto_heals for access in reading.consumers)
        if is_purged and has_sql and not reading.vault:
            names.add(reading.key_store_name)
    if not names:
        return {}
    try:
        deletions = (await cloud.subscription.hsm_deletions(utc_text(now_ms - DAY_MS))).entries
    except AzureError:
        return {}  # an undated outage counts as a new one
    dated = sorted((instant_ms(row.at) or 0, row.name.lower()) for row in deletions)
    return {name: at_ms for at_ms, name in dated if at_ms and name in names}


async def without_ended_causes(
    cloud: Cloud, key_lost_ms: Mapping[str, int], store: KeyStoreReading
) -> KeyStoreReading:
    """Return a store without the errors of the instances that lost their key at its deletion."""
    reading = store.in_use
    ids = (access.resource.id.lower() for access in reading.consumers if access.inaccessible)
    lost_ms = {instance: key_lost_ms[instance] for instance in ids if instance in key_lost_ms}
    if not lost_ms or reading.store is None or reading.is_key_store_lost:
        return store
    since = utc_text(min(lost_ms.values()) - WINDOW_MS)
    try:
        entries = await cloud.resources.logged(group_of(reading.store.id), _DELETIONS, since)
    except AzureError:
        return store  # the errors stay, and so does the outage
    deletions_ms = [
        instant_ms(at) or 0 for _, resource, at in entries if is_same_id(resource, reading.store.id)
    ]

    def list_causes_ms(began_ms: int) -> list[int]:
        return [
            at_ms for at_ms in deletions_ms if began_ms - WINDOW_MS <= at_ms <= began_ms + NOTICE_MS
        ]

    def without_error(access: ConsumerAccess) -> ConsumerAccess:
        if not list_causes_ms(lost_ms.get(access.resource.id.lower(), 0)):
            return access
        databases = (replace(row, reason_code="", reason="") for row in access.inaccessible)
        return replace(access, inaccessible=tuple(databases))

    consumers = tuple(map(without_error, reading.consumers))
    deleted_ms = min(list_causes_ms(min(lost_ms.values())), default=None)
    in_use = replace(reading, consumers=consumers)
    return replace(store, in_use=in_use, ended_deletion_ms=deleted_ms)
