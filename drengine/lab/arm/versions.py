"""Refuses requests whose API version isn't offered.

A cloud offers the versions that the settings name, or all that are public. Of Resource
Manager, Key Vault and SQL are checked; other providers take any version.
"""

from __future__ import annotations

import re
from typing import Final

from drengine.lab.azure_regions import NAMED_REGIONS
from drengine.lab.http_messages import LabFault, Request
from drengine.lab.settings import Settings

KEY_VAULT_VERSIONS: Final = (
    *("2015-06-01", "2016-10-01", "2018-02-14", "2019-09-01", "2021-10-01", "2022-07-01"),
    *("2023-02-01", "2023-07-01", "2024-11-01", "2025-05-01", "2026-02-01", "2026-05-15"),
    *("2026-12-01",),
)
SQL_VERSIONS: Final = ("2014-04-01", "2021-11-01", "2023-08-01", "2025-01-01")
_PREVIEW: Final = re.compile(r"20(1[5-9]|2[0-6])-(0[1-9]|1[0-2])-\d\d-preview")
"""Previews are many and short-lived, so any plausible preview version is accepted."""
_NEWER_ACTIONS: Final = re.compile(
    r"/(validateAzureKeyVaultEncryptionKey|reevaluateInaccessibleDatabaseState)$", re.IGNORECASE
)
"""Actions on managed instances that versions of SQL before 2024-11-01-preview do not have."""
_PROVIDER: Final = re.compile(
    r"(?P<namespace>Microsoft\.(KeyVault|Sql))/(?P<rest>(?!(un)?register$).+)", re.IGNORECASE
)


def require(settings: Settings, request: Request) -> None:
    """Refuse a Resource Manager request whose API version isn't offered.

    The lab offers the versions that the settings name, or else all public ones. Only Key Vault and
    SQL are checked; other providers accept any version.
    """
    # the last provider answers: .../managedHSMs/a/providers/Microsoft.Authorization/permissions
    provider = _PROVIDER.fullmatch(request.path.rpartition("/providers/")[2])
    version = request.query.get("api-version", "").lower()
    if provider is None or not version:
        return
    if provider["namespace"].lower() == "microsoft.sql":
        configured = _parse_versions(settings.sql_api_versions)
        offered = configured or SQL_VERSIONS
        lacks_action = version < "2024-11" and bool(_NEWER_ACTIONS.search(request.path))
    else:
        configured = _parse_versions(settings.keyvault_api_versions)
        offered = configured or KEY_VAULT_VERSIONS
        lacks_action = False
    is_preview = not configured and _PREVIEW.fullmatch(version) is not None
    if not lacks_action and (version in offered or is_preview):
        return
    kind = "/".join(provider["rest"].split("/")[::2])
    if settings.version_refusal != "NoRegisteredProviderFound":
        raise LabFault(
            404 if settings.version_refusal.endswith("404") else 400,
            "InvalidResourceType",
            f"The resource type could not be found in the namespace '{provider['namespace']}' for api"
            f" version '{version}'. The supported api-versions are"
            f" '{','.join(offered)}'.",
        )
    raise LabFault(
        400,
        "NoRegisteredProviderFound",
        f"No registered resource provider found for location '' and API version '{version}' for "
        f"type '{kind}'. The supported api-versions are "
        f"'{', '.join(offered)}'. The supported locations are "
        f"'{', '.join(NAMED_REGIONS)}'.",
    )


def require_known(settings: Settings, request: Request) -> None:
    """Raise a 400 if the settings exclude the API version of a request to an HSM."""
    version = request.query.get("api-version", "")
    offered = _parse_versions(settings.hsm_api_versions)
    if offered and version not in offered:
        raise LabFault(
            400,
            "BadParameter",
            f"The specified version ({version}) is not recognized. Consider using the latest "
            f"supported version ({offered[-1]}).",
        )


def _parse_versions(text: str) -> tuple[str, ...]:
    return tuple(version.strip() for version in text.split(",") if version.strip())
