"""Read a vault's key versions through Resource Manager, where its data plane shows none.

The role Reader is enough there, and the vault's firewall doesn't apply. No recording confirms the
responses, so a failure or a surprise leaves a key unread. Public and deleted keys aren't shown.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final

from drengine.azure.ports import Cloud
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.estate.access.reading import AccessReading, Barrier, KeyRead
from drengine.estate.azure_resources import Consumer, KeyVersion
from drengine.estate.consumers.key_users import key_and_version
from drengine.estate.consumers.kinds import SQL_DATABASE, SQL_SERVER, kind_of
from drengine.estate.differences.keys import why_unusable

_AT_ONCE: Final = 16
_SURPRISES: Final = (AzureError, LookupError, TypeError, ValueError, AttributeError)


async def with_manager_keys(cloud: Cloud, reading: AccessReading) -> AccessReading:
    """Return a vault's reading with what Resource Manager shows of its refused keys.

    Each keeps its `unread`, because this read doesn't show that the vault responds.
    """
    vault = reading.vault.live if reading.vault else None
    names = sorted({key_and_version(key.uri)[0] for key in reading.keys if _is_refused(key)})
    if vault is None or not names:
        return reading

    async def read_versions(name: str) -> Sequence[KeyVersion] | None:
        users = (access for access in reading.consumers if _has_key(access.keys_to_read, name))
        return await list_versions(cloud, vault.id, name, [access.resource for access in users])

    listed = dict(zip(names, await each(read_versions, names, at_once=_AT_ONCE), strict=True))

    async def complete(key: KeyRead) -> KeyRead:
        versions = listed.get(key_and_version(key.uri)[0])
        if versions is None or not _is_refused(key):
            return key
        return await _read_version(cloud, vault.id, key, versions, reading.read_ms)

    return replace(reading, keys=tuple(await each(complete, reading.keys, at_once=_AT_ONCE)))


def _is_refused(key: KeyRead) -> bool:
    """Whether this machine is kept out. After a server error, a later read gets the key."""
    if key.unread is None:
        return False
    return key.unread.barrier is Barrier.NETWORK or not key.unread.is_transient


def _has_key(uris: Iterable[str], name: str) -> bool:
    return any(key_and_version(uri)[0] == name for uri in uris)


async def list_versions(
    cloud: Cloud, vault_id: str, name: str, consumers: Iterable[Consumer]
) -> Sequence[KeyVersion] | None:
    """Return a key's versions, the oldest first; empty if it is gone; None if that is unknown.

    Resource Manager may omit AES keys. So only a key that must be RSA for one of its `consumers`
    is gone if the vault's list lacks it.
    """
    with suppress(*_SURPRISES):
        if documents := await _list_if_found(cloud, f"{vault_id}/keys/{name}/versions"):
            versions = (_parse_version(name, document) for document in documents)
            return sorted(versions, key=lambda version: version.created or 0)
        if any(map(_needs_rsa, consumers)):
            keys = await cloud.resources.children(f"{vault_id}/keys")
            return None if name in (key["name"].lower() for key in keys) else ()
    return None


async def _list_if_found(cloud: Cloud, path: str) -> Sequence[Mapping[str, Any]]:
    try:
        return await cloud.resources.children(path)
    except AzureError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return ()


def _needs_rsa(consumer: Consumer) -> bool:
    """Whether a service is known to take only RSA keys. SQL Database takes AES keys, too."""
    is_known = kind_of(consumer.type).key_use is not None
    return is_known and consumer.type not in (SQL_SERVER, SQL_DATABASE)


async def _read_version(
    cloud: Cloud, vault_id: str, key: KeyRead, versions: Sequence[KeyVersion], now_ms: int
) -> KeyRead:
    name, wanted = key_and_version(key.uri)
    if not versions:
        return replace(key, is_from_manager=True)
    by_id = {"": versions[-1], **{listed.version.lower(): listed for listed in versions}}
    if wanted not in by_id:
        return key  # the list may omit versions, and the remedy for a lost one is drastic
    version, operations = by_id[wanted], None
    with suppress(*_SURPRISES):  # the operations stay unread
        path = f"{vault_id}/keys/{name}/versions/{version.version}"
        if document := await cloud.resources.get(path):
            operations = tuple(sorted(document["properties"]["keyOps"])) or None
    return replace(
        key,
        is_from_manager=True,
        version=version,
        newest=versions[-1],
        has_mixed_versions=len({not why_unusable(listed, now_ms) for listed in versions}) > 1,
        operations=operations,
    )


def _parse_version(name: str, document: Mapping[str, Any]) -> KeyVersion:
    """Convert a listed version; raise one of `_SURPRISES` if it lacks what a diagnosis needs."""
    properties = document["properties"]
    attributes, kid = properties["attributes"], properties["keyUriWithVersion"]
    key, version = key_and_version(kid)
    dates = {field: attributes.get(field) for field in ("created", "nbf", "exp")}
    has_dates = all(isinstance(date, int | None) for date in dates.values()) and dates["created"]
    if key != name or not (version and has_dates and isinstance(attributes["enabled"], bool)):
        raise ValueError("a key version has an unexpected shape")
    return KeyVersion(kid.split("/")[-2], version, kid, "", (), attributes["enabled"], **dates)
