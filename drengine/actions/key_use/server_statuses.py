"""Read the SQL databases outside managed instances, for the one count of a run's databases."""

from collections.abc import Iterable

from drengine.azure.ports import Cloud
from drengine.common.azure_ids import part_of_id
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.database_status import is_inaccessible
from drengine.estate.consumers.kinds import SQL_DATABASE, SQL_SERVER


async def read_server_statuses(cloud: Cloud, consumers: Iterable[Consumer]) -> dict[str, str]:
    """Return `SERVER/NAME` -> status, for the servers and the databases among some consumers.

    It is empty if one can't be read. The count then says that it has only managed instances.
    """

    async def read(consumer: Consumer) -> dict[str, str]:
        server = part_of_id(consumer.id, "servers")
        if consumer.type == SQL_DATABASE:
            current = await cloud.consumers.read(consumer)
            return {f"{server}/{consumer.id.rpartition('/')[2]}": current.state} if current else {}
        databases = await cloud.consumers.databases(consumer.id)
        return {f"{server}/{row.name}": row.status for row in databases if not row.has_own_key}

    sql = [consumer for consumer in consumers if consumer.type in (SQL_SERVER, SQL_DATABASE)]
    try:
        return {name: status for rows in await each(read, sql) for name, status in rows.items()}
    except AzureError:
        return {}


async def list_down_on_servers(cloud: Cloud, consumers: Iterable[Consumer]) -> list[str]:
    """Return `SERVER/NAME` of those that are inaccessible."""
    statuses = await read_server_statuses(cloud, consumers)
    return [name for name, status in statuses.items() if is_inaccessible(status)]
