"""Read key versions and role assignments for the diagnosis. A failed read is returned as unread."""

from collections.abc import Iterable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from typing import Final

from drengine.azure.ports import HsmData, Keys
from drengine.common.errors import AzureError
from drengine.common.gather import each
from drengine.common.no_read_retries import checking_silence
from drengine.common.read_limit import current_limit
from drengine.estate.access.reading import KeyRead, RolesRead, Unread
from drengine.estate.azure_resources import KeyVersion
from drengine.estate.consumers.key_users import key_and_version
from drengine.estate.differences.keys import why_unusable
from drengine.estate.hsm.roles import BUILT_IN
from drengine.estate.silence import Responsiveness

_AT_ONCE: Final = 16


async def read_keys(hsm: Keys, uris: Iterable[str], now_ms: int) -> tuple[KeyRead, ...]:
    """Read the key versions with these URIs. The versions of each key are listed once."""
    uris_by_key: dict[str, dict[str, str]] = {}
    for uri in uris:
        name, version = key_and_version(uri)
        uris_by_key.setdefault(name, {}).setdefault(version, uri)
    silences: list[Unread] = []

    async def read(key: str) -> list[KeyRead]:
        wanted = uris_by_key[key].values()
        if silences:  # each further key would only repeat the wait
            return [KeyRead(uri, silences[0]) for uri in wanted]
        try:
            # A reading of the tenant decides by this read whether the store is silent.
            with checking_silence() if current_limit() else nullcontext():
                versions = await hsm.versions(key)
        except AzureError as error:
            unread = Unread.of(error)
            if unread.responsiveness is Responsiveness.SILENT and not error.status:
                silences.append(unread)
            return [KeyRead(uri, unread) for uri in wanted]
        return [await read_version(hsm, uri, versions, now_ms) for uri in wanted]

    keys = await each(read, sorted(uris_by_key), at_once=_AT_ONCE)
    return tuple(version for versions in keys for version in versions)


async def read_version(hsm: Keys, uri: str, versions: Sequence[KeyVersion], now_ms: int) -> KeyRead:
    """Add what the list of a key's versions omits: the operations, or whether it is deleted."""
    name, wanted = key_and_version(uri)
    if not versions:
        with suppress(AzureError):  # few roles may read deleted keys
            return KeyRead(uri, purge_date=await hsm.purge_date(name) or "")
        return KeyRead(uri)
    newest = max(reversed(versions), key=lambda listed: listed.created or 0)
    by_id = {"": newest, **{listed.version.lower(): listed for listed in versions}}
    is_mixed = len({not why_unusable(listed, now_ms) for listed in versions}) > 1
    key = KeyRead(uri, version=by_id.get(wanted), newest=newest, has_mixed_versions=is_mixed)
    if key.version is not None:
        with suppress(AzureError):  # the operations stay unread
            if complete := await hsm.version(name, key.version.version):
                key = replace(key, operations=complete.key_ops, is_aes=complete.is_aes)
    return key


async def is_empty(hsm: HsmData, needed: Sequence[KeyRead]) -> bool:
    """Return whether an HSM is known to have no key. It is asked only if all `needed` are gone."""
    if needed and all(key.purge_date == "" for key in needed):
        with suppress(AzureError):
            return not await hsm.key_names()
    return False


async def read_roles(hsm: HsmData, keys: Iterable[str]) -> RolesRead:
    """Read the role assignments of the HSM and of some keys, and what custom roles allow."""
    try:
        roles = RolesRead(tuple(await hsm.role_assignments(*sorted(set(keys) - {""}))))
    except AzureError as error:
        return RolesRead(unread=Unread.of(error))
    if any(assignment.role.lower() not in BUILT_IN for assignment in roles.assignments):
        with suppress(AzureError):  # whoever has such a role is then unread
            definitions = await hsm.key_operations()
            custom = {role: tuple(sorted(uses)) for role, uses in definitions.items()}
            roles = replace(roles, custom_roles=custom)
    return roles
