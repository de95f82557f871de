"""Sign in and read a tenant. It needs no kit or state, and the transport refuses every change."""

from __future__ import annotations

from typing import Final, cast

from drengine.azure.auth import AzureSession
from drengine.azure.cloud import AzureCloud
from drengine.azure.ports import Cloud
from drengine.azure.rate_limits import pace
from drengine.azure.request_log import Flight
from drengine.common.errors import AzureError
from drengine.host.home import Home
from drengine.host.record_answers import current_listener
from drengine.present.read import Progress, ScanScope, TenantReader
from drengine.present.reading import TenantReading
from drengine.present.requests import RequestAccount, Tolerant

_QUERY: Final = "/providers/Microsoft.ResourceGraph/resources"
_VALIDATION: Final = "/validateAzureKeyVaultEncryptionKey"


async def read_tenant(
    home: Home,
    session: AzureSession,
    scope: ScanScope,
    account: RequestAccount,
    progress: Progress = lambda *_: None,
) -> TenantReading:
    """Read what depends on which key, and count the responses in `account`.

    Raises:
        NotAuthorized: the credential is not signed in.
    """
    if home.lab is not None:
        pace().follow(home.clock())
    session.transport.allow_only_reads(
        posts=(_QUERY, _VALIDATION) if scope.validates else (_QUERY,)
    )
    record, subscriptions = current_listener(), set(scope.subscriptions)

    def note_response(flight: Flight, seconds: float) -> None:
        searched = len(account.subscriptions)
        account.add(flight)
        if len(account.subscriptions) > searched:
            progress("Searching subscriptions", searched + 1, len(subscriptions))
        if record is not None:
            record(flight, seconds)

    session.transport.report_answers(note_response)
    async with AzureCloud(session) as azure:
        where = await azure.identity.whoami()
        cloud = cast("Cloud", Tolerant(azure, account))
        reader = TenantReader(cloud, where, scope, home.clock().now_ms(), progress)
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
