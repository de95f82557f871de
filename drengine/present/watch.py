"""Read the tenant on a thread, so that a known incident never waits for it.

The reading yields to the command's own requests, can't fail the command, and isn't evidence.
"""

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from threading import Event, Thread
from typing import Final

from drengine.azure.blocking_calls import run_in_loop
from drengine.azure.rate_limits import pace
from drengine.common.errors import DrError
from drengine.common.read_limit import ReadLimit
from drengine.common.unexpected import tolerate_unreadable
from drengine.estate.azure_resources import Consumer
from drengine.estate.consumers.kinds import MANAGED_INSTANCE
from drengine.host.azure_session import open_azure_session
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.present.focus import Focus
from drengine.present.outages import KeyStoreName, TenantOutage
from drengine.present.read import ScanScope
from drengine.present.reading import TenantReading
from drengine.present.requests import RequestAccount
from drengine.present.session import create_limit, read_tenant

LIMIT_SECONDS: Final = 45.0
"""How long a command that has a known incident waits for the reading before it ends."""

_POLL_SECONDS: Final = 0.05
_STOP_SECONDS: Final = 2.0


@dataclass(slots=True)
class _Attempt:
    """One reading. It is awaited while the command has nothing else to do.

    Attributes:
        limit: belongs to the reading's thread, which shortens it to `awaited_seconds`.
    """

    validates: bool = False
    is_awaited: bool = False
    awaited_seconds: float = math.inf
    limit: ReadLimit = field(default_factory=create_limit)
    is_cancelled: bool = False
    ended: Event = field(default_factory=Event)


class TenantWatch:
    """The newest reading of the tenant, and what the command is about.

    Parameters:
        known: the consumers that the kit has recorded, which are read by their ids.

    Attributes:
        tenant: None until a reading has arrived, and after one has failed.
        why_unread: why there is none, as a clause.
        on_news: called on any thread after the reading or the focus has changed.
    """

    def __init__(
        self, home: Home, sign_in: SignIn, focus: Focus, known: tuple[Consumer, ...] = ()
    ) -> None:
        self._known = known
        self._home = home
        self._sign_in = sign_in
        self._attempt = _Attempt()
        self._attempt.ended.set()
        self.focus = focus
        self.tenant: TenantReading | None = None
        self.why_unread = ""
        self.on_news: Callable[[], None] = lambda: None

    def list_outages(self) -> list[TenantOutage]:
        """Return the outages that are known so far, without waiting."""
        tenant = self.tenant
        return self.focus.list_outages(tenant) if tenant else []

    def list_two_copies(self) -> list[TenantOutage]:
        """Return the databases that are known to be online twice, which no recovery ends."""
        tenant = self.tenant
        return self.focus.list_two_copies(tenant) if tenant else []

    def turn_to(
        self, *stores: KeyStoreName, groups: Iterable[str] = (), busy: Iterable[KeyStoreName] = ()
    ) -> None:
        """Record which stores, and which failover groups by name, the command works on now."""
        self.focus = replace(
            self.focus, stores=frozenset(stores), groups=frozenset(groups), busy=frozenset(busy)
        )
        self.on_news()

    def refresh(self, *, validates: bool = False) -> None:
        """Begin a reading, unless one is under way."""
        if self._attempt.ended.is_set():
            self._attempt = _Attempt(validates)
            Thread(target=self._run, args=[self._attempt], name="tenant", daemon=True).start()

    def restart(self) -> None:
        """Forget what was read, because a run has changed it, and read again."""
        self.stop()
        self.tenant = None
        self.refresh()

    def validate_if_healthy(self) -> None:
        """If the reading has no outage, read again, and let the instances test their key.

        Only that test shows a vault's broken network while databases still run on a cached key.
        """
        tenant = None if self.wait() else self.tenant
        vaults = (store.in_use for store in (tenant.stores if tenant else ()) if store.in_use.vault)
        if any(
            row.resource.type == MANAGED_INSTANCE for vault in vaults for row in vault.consumers
        ):
            self.refresh(validates=True)

    def wait(self, seconds: float | None = None) -> list[TenantOutage]:
        """Wait for the reading that is under way; after `seconds`, it ends with what it has."""
        self._attempt.is_awaited = True
        if seconds is not None:
            self._attempt.awaited_seconds = seconds
        if not self._attempt.ended.wait(None if seconds is None else seconds + _STOP_SECONDS):
            self.stop()
            self.why_unread = f"Azure didn't show it within {seconds:g} s"
        return self.list_outages()

    def stop(self) -> None:
        """Cancel the reading that is under way, so that no request outlives the command."""
        self._attempt.is_cancelled = True
        self._attempt.ended.wait(_STOP_SECONDS)
        self._attempt.ended.set()

    def _run(self, attempt: _Attempt) -> None:
        tenant, why_unread = None, "an unexpected error has ended the reading"
        try:
            with tolerate_unreadable(), suppress(asyncio.CancelledError):
                try:
                    tenant = run_in_loop(self._read_until_cancelled(attempt))
                except DrError as error:
                    why_unread = error.message
            # A reading that was cut off may lack an outage that the one before it has found.
            is_worse = attempt.limit.has_cut_off and self.tenant is not None
            if not (attempt.is_cancelled or is_worse):
                self.tenant, self.why_unread = tenant, why_unread
        finally:
            attempt.ended.set()
        if not attempt.is_cancelled:
            self.on_news()

    async def _read_until_cancelled(self, attempt: _Attempt) -> TenantReading:
        pace().yield_unless(lambda: attempt.is_awaited)
        reading = asyncio.create_task(self._read(attempt))
        while not (reading.done() or attempt.is_cancelled):
            await asyncio.wait([reading], timeout=_POLL_SECONDS)
            attempt.limit.shorten(attempt.awaited_seconds)
        reading.cancel()
        return await reading

    async def _read(self, attempt: _Attempt) -> TenantReading:
        session = await open_azure_session(self._home, self._sign_in, is_aside=True)
        scope = ScanScope(validates=attempt.validates, only_outages=True, known=self._known)
        return await read_tenant(
            self._home,
            session,
            scope,
            RequestAccount(),
            limit=attempt.limit,
            lost_region=self._sign_in.silence.down_region,
        )
