"""Get a Microsoft Entra token, which Azure Database for PostgreSQL accepts as a password."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Final

from drengine.azure.auth import AuthKind, session_of
from drengine.common.errors import DrError, InputError, StoreFailed
from drengine.host.sign_in import AUTH_KINDS


@dataclass(frozen=True, slots=True)
class _DatabaseToken:
    token: str = field(repr=False)
    expires_on: int


_MARGIN_SECONDS: Final = 300
_TOKENS: Final[dict[tuple[str, bool], _DatabaseToken]] = {}
"""The cached tokens, by kind of credential and whether they are for a lab.

Workers connect every few seconds, and the managed identity endpoint limits requests.
"""


def database_token(auth: str, *, lab: bool) -> str:
    """Return a Microsoft Entra token as the password for one database connection.

    A cached token is used until five minutes before it expires. Fetching a new one blocks.

    Raises:
        InputError: `auth` is not a known kind of credential.
        StoreFailed: the sign-in failed, which callers treat like an outage of the database.
    """
    kind = next((candidate for candidate in AUTH_KINDS if candidate == auth.lower()), None)
    if kind is None:
        raise InputError(
            f"DRENGINE_DATABASE_AUTH is {auth!r}, which is not a way to sign in",
            hint=f"Set it to one of {', '.join(AUTH_KINDS)}, or unset it to use PGPASSFILE.",
        )
    cached = _TOKENS.get((kind, lab))
    if cached and cached.expires_on - time.time() > _MARGIN_SECONDS:
        return cached.token
    try:
        with ThreadPoolExecutor(1) as thread:  # the caller's thread may be running an event loop
            fresh = thread.submit(asyncio.run, _fetch_token(kind, lab)).result()
            _TOKENS[kind, lab] = fresh
            return fresh.token
    except DrError as error:
        raise StoreFailed(f"no token for the database: {error.message}", hint=error.hint) from error


async def _fetch_token(kind: AuthKind, lab: bool) -> _DatabaseToken:
    """Sign in, and return a new token for Azure Database for PostgreSQL."""
    session = await session_of(kind, lab)
    try:
        scope = f"https://ossrdbms-aad.{session.endpoints.sql_suffix}/.default"
        token_info = await session.credential.get_token_info(scope)
        return _DatabaseToken(token_info.token, token_info.expires_on)
    finally:
        await session.close()
