"""Sign in and read a tenant. It needs no kit or state, and the transport refuses every change."""

import math
from dataclasses import replace
from typing import Final, cast

from drengine.azure.auth import AzureSession
from drengine.azure.cloud import AzureCloud
from drengine.azure.ports import Cloud
from drengine.azure.rate_limits import pace
from drengine.azure.read_timeouts import Silence
from drengine.azure.request_log import Flight
from drengine.common.azure_ids import GUID
from drengine.common.errors import AzureError, UsageError
from drengine.common.read_limit import TRY_SECONDS, ReadLimit, waits_for_reads
from drengine.host.home import Home
from drengine.host.record_answers import current_listener
from drengine.present.read import Progress, ScanScope, TenantReader
from drengine.present.reading import TenantReading
from drengine.present.requests import RequestAccount, Tolerant

_QUERY: Final = "/providers/Microsoft.ResourceGraph/resources"
_NAME_CHECK: Final = "/checkMhsmNameAvailability"
_VALIDATION: Final = "/validateAzureKeyVaultEncryptionKey"


def create_limit(seconds: float = math.inf) -> ReadLimit:
    """Return the time limit of a reading. Its reads have deadlines, unless that is turned off."""
    return ReadLimit(seconds, None if waits_for_reads() else TRY_SECONDS)


async def read_tenant(
    home: Home,
    session: AzureSession,
    scope: ScanScope,
    account: RequestAccount,
    progress: Progress = lambda *_: None,
    *,
    limit: ReadLimit,
    lost_region: str = "",
) -> TenantReading:
    """Read what depends on which key, and count the responses in `account`.

    At the `limit`, the result has what was read, and the rest is unread.

    Raises:
        NotAuthorized: the credential is not signed in.
        UsageError: the name of a subscription is unknown or ambiguous.
    """
    if home.lab is not None:
        pace().follow(home.clock())
    posts = (_QUERY, _NAME_CHECK)
    session.transport.allow_only_reads(posts=(*posts, _VALIDATION) if scope.validates else posts)
    # The command's own `Silence` isn't thread-safe.
    silence = Silence(lost_region=lost_region) if limit.try_seconds else None
    session.transport.silence = silence
    record = current_listener()
    subscriptions: set[str] = set()

    def note_response(flight: Flight, seconds: float) -> None:
        searched = len(account.subscriptions)
        account.add(flight)
        if len(account.subscriptions) > searched:
            progress("Searching subscriptions", searched + 1, len(subscriptions))
        if record is not None:
            record(flight, seconds)

    session.transport.report_answers(note_response)
    async with AzureCloud(session) as azure:
        cloud = cast("Cloud", Tolerant(azure, account))
        with limit.applying():
            where = await azure.identity.whoami()
            scope = await _with_subscription_ids(cloud, scope)
            subscriptions.update(scope.subscriptions)
            reader = TenantReader(cloud, where, scope, home.clock().now_ms(), progress, silence)
            if not subscriptions:
                subscriptions.add(where.subscription.lower())
                try:
                    subscriptions.update(map(str.lower, await cloud.consumers.subscriptions()))
                except AzureError as error:
                    reader.errors["/subscriptions"] = error
            tenant = await reader.read(sorted(subscriptions))
    for path, failure in tenant.errors.items():
        account.note_failure("", path, failure)
    return tenant


async def _with_subscription_ids(cloud: Cloud, scope: ScanScope) -> ScanScope:
    """Return the scope with an id in place of each subscription's name."""
    if all(map(GUID.fullmatch, scope.subscriptions)):
        return scope
    listed = await cloud.resources.children("/subscriptions")

    def find_id(name: str) -> str:
        namesakes = [row for row in listed if str(row.get("displayName")).lower() == name]
        if len(namesakes) != 1:
            count = f"{len(namesakes)} subscriptions" if namesakes else "no subscription"
            raise UsageError(
                f"--subscription {name!r}: this account can read {count} with that name",
                hint="Give the id. This lists them: az account list -o table",
            )
        return str(namesakes[0].get("subscriptionId")).lower()

    ids = (text if GUID.fullmatch(text) else find_id(text) for text in scope.subscriptions)
    return replace(scope, subscriptions=tuple(ids))
