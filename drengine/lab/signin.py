"""Sign in the lab's operator: `python -m drengine.lab.signin`, in the lab's environment.

This writes the same profile as `az login --service-principal`. It uses the Azure CLI's core
library, so the CLI itself need not be installed. It fails unless the environment names a lab.
"""

from __future__ import annotations

import os
import sys
from typing import Any


def sign_in() -> None:
    """Write the operator's profile into AZURE_CONFIG_DIR, in the environment of a lab.

    A token is really fetched. The subscription is written directly, because the library can list
    subscriptions only if another, larger package is installed.
    """
    from azure.cli.core import _profile, get_default_cli  # noqa: PLC0415 - heavy

    home, config = os.environ["DRENGINE_LAB"], os.environ["AZURE_CONFIG_DIR"]
    if not config.startswith(home):
        raise KeyError("AZURE_CONFIG_DIR is not inside the lab home")
    client, tenant = os.environ["AZURE_CLIENT_ID"], os.environ["AZURE_TENANT_ID"]
    context = get_default_cli()
    profile = _profile.Profile(cli_ctx=context)
    identity = _profile._create_identity_instance(  # noqa: SLF001 - the only way in
        context, context.cloud.endpoints.active_directory, tenant_id=tenant
    )
    secret = {"client_secret": os.environ["AZURE_CLIENT_SECRET"]}
    scope = context.cloud.endpoints.active_directory_resource_id.rstrip("/") + "//.default"
    identity.login_with_service_principal(client, secret, scopes=[scope])
    profile._set_subscriptions([_account(client, tenant)])  # noqa: SLF001 - the only way in


def _account(client: str, tenant: str) -> dict[str, Any]:
    """Return the lab's subscription as an entry of the Azure CLI's profile."""
    return {
        "id": os.environ["AZURE_SUBSCRIPTION_ID"],
        "name": "drengine lab",
        "state": "Enabled",
        "user": {"name": client, "type": "servicePrincipal"},
        "isDefault": False,
        "tenantId": tenant,
        "environmentName": "AzureCloud",
        "homeTenantId": tenant,
        "managedByTenants": [],
    }


if __name__ == "__main__":
    # The library's file locks import Redis's client if it is installed. That takes a third of this
    # program's time, and they don't use it. None in `sys.modules` makes an import fail.
    sys.modules.setdefault("redis", None)  # type: ignore[arg-type]
    sign_in()
    sys.exit(0)
