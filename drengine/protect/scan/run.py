"""Scan a tenant: read it, and judge it."""

import math
from collections.abc import Collection

from drengine.azure.blocking_calls import run_in_loop
from drengine.common.read_limit import SlowSources
from drengine.host.azure_session import open_azure_session
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.present.read import Progress, ScanScope
from drengine.present.reading import TenantReading
from drengine.present.requests import RequestAccount
from drengine.present.session import create_limit, read_tenant
from drengine.protect.scan.result import ScanResult, judge_tenant


def scan_tenant(
    home: Home,
    sign_in: SignIn,
    scope: ScanScope,
    ignored: Collection[str] = (),
    progress: Progress = lambda *_: None,
    *,
    spent: Collection[str] = (),
    seconds: float = math.inf,
    slow: SlowSources | None = None,
) -> ScanResult:
    """Read what depends on which key, and judge it. For `spent`, see `judge_tenant`.

    After `seconds`, what was read is judged, and the rest is unchecked. Scans that share `slow`
    wait for a failing source only once.

    Raises:
        NotAuthorized: the credential is not signed in.
        LabMismatch: the session would mix a lab with Azure.
    """
    account, limit = RequestAccount(), create_limit(seconds)
    limit.slow = slow or limit.slow

    async def read() -> TenantReading:
        session = await open_azure_session(home, sign_in)
        return await read_tenant(home, session, scope, account, progress, limit=limit)

    tenant = run_in_loop(read())
    kinds = account.list_kinds()
    return judge_tenant(tenant, kinds, ignored, spent=spent, only_outages=scope.only_outages)
