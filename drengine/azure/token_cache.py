"""Cache the access tokens of a session, and replace those that a service refuses."""

import asyncio
import json
import math
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, Self

from azure.core.credentials import AccessToken, AccessTokenInfo, TokenRequestOptions

from drengine.common.base64_text import decode_base64url
from drengine.common.errors import AzureError

type FetchToken = Callable[[tuple[str, ...], TokenRequestOptions], Awaitable[AccessTokenInfo]]

RENEW_SECONDS: Final = 60
"""A 403 causes at most one new token per service in this time: hundreds of reads may get a 403."""

_ACCESS_CLAIMS: Final = ("groups", "roles", "wids", "amr", "acrs")
_LONG_AGO: Final = 1

EARLY_SECONDS: Final = 300
"""A token is renewed this long before it expires."""


# A token is dropped five minutes before it expires, or as soon as a service refuses it.
class CachedCredential:
    """A credential that caches the tokens of any sign-in method.

    Parameters:
        fetch: gets a token for scopes; raises `NotAuthorized` or `AzureError`.
        now: returns epoch seconds by the wall clock, which token issuers use.
        uncached: the options that make `fetch` bypass its own cache.
    """

    def __init__(
        self,
        fetch: FetchToken,
        now: Callable[[], float] = time.time,
        uncached: TokenRequestOptions | None = None,
    ) -> None:
        self._uncached: TokenRequestOptions = uncached or {}
        self._renewed_at: dict[str, float] = {}
        self._changed_at: dict[str, float] = {}
        self._fetch = fetch
        self._now = now
        self._tokens: dict[tuple[str, ...], AccessTokenInfo] = {}
        self._locks: dict[tuple[str, ...], asyncio.Lock] = {}

    def forget(self) -> None:
        """Drop all tokens."""
        self._tokens.clear()

    # A group that was activated in Privileged Identity Management is only in tokens issued later.
    async def renew(self, scope: str, since: float) -> bool:
        """Replace the token for `scope` after a 403; keep it if no new one can be fetched.

        Parameters:
            since: when the refused request began, by `time.monotonic`.

        Returns:
            Whether the token now has other groups or roles than it had then.
        """
        scopes = (scope,)
        async with self._locks.setdefault(scopes, asyncio.Lock()):
            old = self._tokens.get(scopes)
            if old and self._now() - self._renewed_at.get(scope, -math.inf) >= RENEW_SECONDS:
                try:
                    self._tokens[scopes] = new = await self._fetch(scopes, self._uncached.copy())
                except AzureError:
                    new = old  # the 403 is the error to report
                self._renewed_at[scope] = self._now()
                if _access_claims(new) != _access_claims(old):
                    self._changed_at[scope] = time.monotonic()
        return self._changed_at.get(scope, -math.inf) >= since

    async def get_token_info(
        self, *scopes: str, options: TokenRequestOptions | None = None
    ) -> AccessTokenInfo:
        """Return a token for `scopes`: the cached one, unless it expires soon or was challenged."""
        requested: TokenRequestOptions = options or {}
        async with self._locks.setdefault(scopes, asyncio.Lock()):
            token = self._tokens.get(scopes)
            challenged = bool(requested.get("claims"))
            if not token or challenged or token.expires_on - EARLY_SECONDS <= self._now():
                self._tokens[scopes] = token = await self._fetch(scopes, requested)
        # Each SDK client would keep its own copy until `refresh_on`, and miss a renewal.
        return AccessTokenInfo(token.token, token.expires_on, refresh_on=_LONG_AGO)

    async def get_token(
        self, *scopes: str, claims: str | None = None, tenant_id: str | None = None, **_: Any
    ) -> AccessToken:
        """Return a token through the interface that older SDK clients use."""
        options: TokenRequestOptions = {}
        if claims:
            options["claims"] = claims
        if tenant_id:
            options["tenant_id"] = tenant_id
        token = await self.get_token_info(*scopes, options=options)
        return AccessToken(token.token, token.expires_on)

    async def close(self) -> None:
        """Close nothing: the transport belongs to the session."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def claims_unverified(token: str) -> dict[str, Any]:
    """Return the claims of a JWT without any check; empty if it is not one."""
    parts = token.split(".")
    try:
        claims = json.loads(decode_base64url(parts[1]))
    except IndexError, ValueError, RecursionError:
        return {}
    return claims if isinstance(claims, dict) else {}


def _access_claims(token: AccessTokenInfo) -> list[set[str]]:
    """Return the claims that decide what a token may do: groups, roles and sign-in methods."""
    claims = claims_unverified(token.token)
    claim_values = (claims.get(name) for name in _ACCESS_CLAIMS)
    return [set(map(str, values)) if isinstance(values, list) else set() for values in claim_values]
