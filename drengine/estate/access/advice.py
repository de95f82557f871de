"""Word what a consumer's owner does once its key works, or before that key expires. Pure."""

from collections.abc import Sequence
from typing import Final

from drengine.common.addresses import uri_host
from drengine.common.text import format_names, shorten, visible
from drengine.estate.access.reading import AccessReading, ConsumerAccess
from drengine.estate.azure_resources import KeyVersion
from drengine.estate.consumers.key_users import key_and_version

_REASON_WIDTH: Final = 400


def advise_comeback(access: ConsumerAccess) -> str:
    """Return how a consumer comes back that is down, although this store shows no cause."""
    advice = access.key_use.comes_back if access.key_use else ""
    if reason := access.resource.state_reason:
        advice = f'Azure reports "{visible(shorten(reason, _REASON_WIDTH))}", so {advice}'
    if stores := [uri_host(uri) for uri in access.keys_elsewhere]:
        other = f"its other key, in {format_names(stores)}"
        advice = f"first check {other}, with 'drengine scan'. If that works, too, {advice}"
    return advice


def list_pinned(reading: AccessReading, version: KeyVersion) -> list[str]:
    """Return the consumers that name a key version, and aren't known to follow its rotation."""
    wanted = (version.name.lower(), version.version.lower())
    consumers = (access.resource for access in reading.consumers_by_key)
    pinned = (row for row in consumers if key_and_version(row.key_uri) == wanted)
    return sorted({row.name for row in pinned if not row.auto_rotation})


def advise_rotation(reading: AccessReading, version: KeyVersion) -> str:
    """Return how a version's consumers leave it, as an imperative clause.

    A rotation alone doesn't help a consumer that is pinned to the version.
    """
    pinned = list_pinned(reading, version)
    if not pinned:
        return "rotate it"
    switch = f"switch {format_names(pinned)} to"
    unless = _describe_exception(reading, pinned)
    newer = _find_newer(reading, version)
    if newer:
        return f"{switch} the newer version {newer.version[:8]}{unless}"
    return f"rotate it, and {switch} the new version{unless}"


def _describe_exception(reading: AccessReading, pinned: Sequence[str]) -> str:
    """Return the caveat for the services that show a version although they may rotate."""
    consumers = (access for access in reading.consumers if access.resource.name in pinned)
    may_rotate = any(
        access.key_use and access.key_use.may_rotate and access.resource.auto_rotation is None
        for access in consumers
    )
    return " (automatic key rotation does that, if it is on)" if may_rotate else ""


def _find_newer(reading: AccessReading, version: KeyVersion) -> KeyVersion | None:
    """Return a key's newest version, if it is enabled and lasts longer than `version`."""
    newest = reading.find_key(version.kid).newest
    if newest is None or newest.version == version.version or not newest.enabled:
        return None
    return newest if newest.exp is None or newest.exp > (version.exp or 0) else None
