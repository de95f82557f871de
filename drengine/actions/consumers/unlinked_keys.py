"""Find the key versions that a consumer had linked from the lost HSM, and lacks on the target.

A switch leaves out an old version that is missing or unusable, because no database needs it now.
The database backups from its time still do. A link that a standby's refresh made earlier is as
useless if the standby no longer has the version.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from drengine.actions.action import StepContext
from drengine.actions.lookup.storage import try_read
from drengine.actions.lookup.target_keys import read_target_keys
from drengine.common.addresses import NamedKeyStore
from drengine.common.gather import each
from drengine.estate.azure_resources import Consumer, InstanceKey
from drengine.estate.consumers.key_problems import NOT_THERE
from drengine.estate.consumers.key_users import InstanceWithKeys, key_and_version
from drengine.estate.consumers.kinds import SQL_SERVER


class _OlderLink(NamedTuple):
    """A version of the lost HSM that a consumer has linked, and that isn't its protector."""

    consumer: str
    uri: str
    is_linked_from_target: bool


async def describe_unlinked_keys(
    ctx: StepContext,
    lost: NamedKeyStore,
    instances: Iterable[InstanceWithKeys],
    consumers: Iterable[Consumer],
) -> tuple[list[str], list[str]]:
    """Describe each version that isn't linked, as "KEY/VERSION on CONSUMER (why)".

    Only managed instances and SQL servers that were switched count. The second list has the names
    of the servers whose keys can't be read.

    Parameters:
        consumers: the other consumers that use the target now.
    """
    if lost.host == ctx.target.host:
        return [], []  # their links have stayed as they were
    links: list[_OlderLink] = []
    for user in instances:
        if ctx.target.holds(user.protector.uri):
            links += _list_older_links(ctx, lost, user.instance.name, user.protector.uri, user.rows)
    servers = [consumer for consumer in consumers if consumer.type == SQL_SERVER]
    listings = await each(lambda server: try_read(ctx.cloud.consumers.keys(server.id)), servers)
    unread = []
    for server, (rows, _) in zip(servers, listings, strict=True):
        if rows is None:
            unread.append(server.name)
        else:
            links += _list_older_links(ctx, lost, server.name, server.key_uri, rows)
    if not links:
        return [], unread

    keys, _ = await try_read(read_target_keys(ctx, (link.uri for link in links)))
    descriptions = []
    for link in links:
        problem = keys.problem(link.uri) if keys else ""
        if link.is_linked_from_target and problem != NOT_THERE:
            continue
        if problem == NOT_THERE:
            problem = f"is not in {ctx.target.name}"
        description = f"{'/'.join(key_and_version(link.uri))} on {link.consumer}"
        descriptions.append(f"{description} (it {problem})" if problem else description)
    return sorted(descriptions), unread


def _list_older_links(
    ctx: StepContext,
    lost: NamedKeyStore,
    consumer: str,
    protector: str,
    rows: Sequence[InstanceKey],
) -> Iterator[_OlderLink]:
    on_target = {key_and_version(row.uri) for row in rows if ctx.target.holds(row.uri)}
    for row in rows:
        key, version = key_and_version(row.uri)
        if version and lost.holds(row.uri) and (key, version) != key_and_version(protector):
            yield _OlderLink(consumer, row.uri, (key, version) in on_target)
