"""Scan a tenant: read it, and judge it."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from drengine.host.azure_session import open_azure_session
from drengine.host.home import Home
from drengine.host.sign_in import SignIn
from drengine.present.read import Progress, ScanScope
from drengine.present.reading import TenantReading
from drengine.present.requests import RequestAccount
from drengine.present.session import read_tenant
from drengine.protect.scan.result import ScanResult, judge_tenant


def scan_tenant(
    home: Home,
    sign_in: SignIn,
    scope: ScanScope,
    ignored: Collection[str] = (),
    progress: Progress = lambda *_: None,
) -> ScanResult:
    """Read what depends on which key, and judge it.

    Raises:
        NotAuthorized: the credential is not signed in.
        LabMismatch: the session would mix a lab with Azure.
    """
    account = RequestAccount()

    async def read() -> TenantReading:
        session = await open_azure_session(home, sign_in)
        return await read_tenant(home, session, scope, account, progress)

    tenant = asyncio.run(read())
    return judge_tenant(tenant, account.list_kinds(), ignored)
