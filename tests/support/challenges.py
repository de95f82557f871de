"""The Key Vault SDKs remember each host's tenant, but labs reuse host names in other tenants."""

import sys


def forget_challenges() -> None:
    """Empty the caches of authentication challenges in the SDKs that this process has loaded."""
    for package in ("administration._internal", "keys._shared", "securitydomain._internal"):
        if cache := sys.modules.get(f"azure.keyvault.{package}.http_challenge_cache"):
            cache.clear()
