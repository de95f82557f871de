"""Find the consumers of a deleted vault that had lost their key before its deletion.

A deleted vault no longer shows its roles. So only the activity log of SQL can prove that the
deletion doesn't explain an outage, and that the access may have been revoked.
"""

from collections.abc import Sequence

from drengine.actions.access.read_vault import search_vaults
from drengine.actions.action import StepContext
from drengine.actions.lookup.storage import try_read
from drengine.common.azure_ids import group_of
from drengine.common.gather import each
from drengine.common.times import DAY_MS, instant_ms, utc_text
from drengine.estate.access.left_out import EarlierOutage
from drengine.estate.access.reading import ConsumerAccess
from drengine.estate.azure_resources import Consumer, Database, KeyLoss, logged_server
from drengine.estate.consumers.database_status import is_inaccessible, is_online
from drengine.estate.consumers.kinds import MANAGED_INSTANCE, SQL_SERVER
from drengine.estate.consumers.outage import LOG_KEPT_MS, date_losses
from drengine.estate.inventory import Inventory


async def find_earlier_outages(ctx: StepContext, vault: str) -> list[EarlierOutage]:
    """Return who was inaccessible before a vault was deleted. A failed read proves nothing."""
    deleted = (await ctx.cloud.vaults.trace(vault, "")).deleted
    deleted_ms = instant_ms(deleted.deletion_date) if deleted else None
    if deleted_ms is None:
        return []
    (reading,) = (await search_vaults(ctx.cloud, ctx.where, ctx.now_ms, name=vault)).readings
    since = utc_text(ctx.now_ms - LOG_KEPT_MS + DAY_MS)

    async def read(access: ConsumerAccess) -> EarlierOutage | None:
        consumer = access.resource
        service = ctx.cloud.sql if consumer.type == MANAGED_INSTANCE else ctx.cloud.consumers
        databases, _ = await try_read(service.databases(consumer.id))
        log, _ = await try_read(ctx.cloud.sql.losses(group_of(consumer.id), since))
        return find_earlier_outage(consumer, databases or (), log or (), deleted_ms)

    sql = (row for row in reading.consumers if row.resource.type in (MANAGED_INSTANCE, SQL_SERVER))
    return list(filter(None, await each(read, [row for row in sql if row.inaccessible])))


def find_earlier_outage(
    consumer: Consumer, databases: Sequence[Database], log: Sequence[KeyLoss], deleted_ms: int
) -> EarlierOutage | None:
    """Return a consumer's outage if none of its databases had the key at the deletion. Pure."""
    protected = [database for database in databases if not database.has_own_key]
    if any(is_online(database.status) for database in protected):
        return None
    name = logged_server(consumer.name) if consumer.type == SQL_SERVER else consumer.name
    down = (database for database in protected if is_inaccessible(database.status))
    times = [instant_ms(dated.lost_at) for dated in date_losses(name, down, log, Inventory())]
    if not times or None in times:
        return None
    last_ms = max(filter(None, times))
    return EarlierOutage(consumer.id.lower(), last_ms) if last_ms < deleted_ms else None
