"""What Resource Manager refuses before a service sees it: API versions and SKUs."""

import pytest

from drengine.lab.arm import addresses, hsm, request_checks
from drengine.lab.http_messages import LabFault, Request
from drengine.lab.settings import Settings

HSM = "/subscriptions/s/resourceGroups/g/providers/Microsoft.KeyVault/managedHSMs/a--b"
SQL = "/subscriptions/s/providers/Microsoft.Sql/managedInstances"


def request(path: str, version: str) -> Request:
    return Request(
        method="GET",
        host="management.azure.com",
        path=path,
        query={"api-version": version} if version else {},
        raw_target=path,
        headers={},
        body=b"",
        principal=None,
    )


def refusal(settings: Settings, path: str, version: str) -> str:
    """The code with which a version is refused; empty if it is accepted."""
    try:
        request_checks.require_offered_version(settings, request(path, version))
    except LabFault as fault:
        return fault.code
    return ""


@pytest.mark.parametrize(
    ("path", "version"),
    [
        (HSM, "2026-05-15"),
        (HSM, "2023-07-01"),
        (HSM, "2026-04-01-preview"),
        (SQL, "2025-01-01"),
        (HSM, ""),
        (f"{HSM}/providers/Microsoft.Authorization/permissions", "2022-04-01"),
        ("/subscriptions/s/providers/Microsoft.Network/virtualNetworks", "1999-01-01"),
    ],
)
def test_public_versions_are_offered(path: str, version: str) -> None:
    assert refusal(Settings(), path, version) == ""


def test_an_unknown_version_is_refused_with_those_that_work() -> None:
    with pytest.raises(LabFault) as caught:
        request_checks.require_offered_version(Settings(), request(HSM, "2027-01-01"))
    assert (caught.value.status, caught.value.code) == (400, "NoRegisteredProviderFound")
    assert "API version '2027-01-01' for type 'managedHSMs'" in caught.value.message
    assert "2026-02-01, 2026-05-15, 2026-12-01'" in caught.value.message


def test_a_cloud_can_lag_behind() -> None:
    behind = Settings(keyvault_api_versions="2025-05-01, 2026-02-01")
    assert refusal(behind, HSM, "2026-02-01") == refusal(behind, SQL, "2025-01-01") == ""
    with pytest.raises(LabFault, match="supported api-versions are '2025-05-01, 2026-02-01'"):
        request_checks.require_offered_version(behind, request(HSM, "2026-05-15"))


@pytest.mark.parametrize(
    "action", ["validateAzureKeyVaultEncryptionKey", "reevaluateInaccessibleDatabaseState"]
)
def test_an_older_version_of_sql_cannot_ask_an_instance_to_try_its_key(action: str) -> None:
    assert refusal(Settings(), f"{SQL}/{action}", "2025-01-01") == ""
    assert refusal(Settings(), f"{SQL}/{action}", "2023-08-01") == "NoRegisteredProviderFound"


def test_a_cloud_may_refuse_a_version_as_if_it_were_the_type() -> None:
    for refusal, status in (("InvalidResourceType", 400), ("InvalidResourceType with 404", 404)):
        behind = Settings(sql_api_versions="2021-11-01", version_refusal=refusal)  # type: ignore[arg-type]
        with pytest.raises(LabFault, match="supported api-versions are '2021-11-01'") as caught:
            request_checks.require_offered_version(behind, request(SQL, "2025-01-01"))
        assert (caught.value.status, caught.value.code) == (status, "InvalidResourceType")


def test_a_hsm_may_know_old_versions_only() -> None:
    request_checks.require_known_hsm_version(Settings(), request("/keys", "2026-04-01"))
    old = Settings(hsm_api_versions="7.4,7.5")
    request_checks.require_known_hsm_version(old, request("/keys", "7.5"))
    with pytest.raises(LabFault, match=r"400 BadParameter: The specified version \(2026-04-01\)"):
        request_checks.require_known_hsm_version(old, request("/keys", "2026-04-01"))


@pytest.mark.parametrize(
    ("family", "name", "version", "fits"),
    [
        ("B", "Standard_B1", "2023-07-01", True),
        ("C", "Custom_C42", "2026-02-01", True),
        ("B", "Custom_C42", "2026-02-01", False),
        ("B", "Standard_B5v2", "2026-05-15", True),
        ("B", "Standard_B5v2", "2026-02-01", False),
        ("B", "Standard_B99v2", "2026-05-15", False),
    ],
)
def test_a_sku_is_known_by_its_version_and_family(
    family: str, name: str, version: str, *, fits: bool
) -> None:
    if fits:
        hsm.require_sku({"family": family, "name": name}, version)
        return
    with pytest.raises(LabFault, match="400 BadRequest: The Managed HSM SKU is invalid"):
        hsm.require_sku({"family": family, "name": name}, version)


def test_an_address_is_signed_again_and_not_longer_each_time() -> None:
    plain = "https://management.azure.com/operation?api-version=2026-05-15"
    first = addresses.sign(plain, 5600, 1_000)
    second = addresses.sign(first, 5600, 2_000)
    assert len(first) == len(second) == 5600
    assert first != second
    assert second.startswith(f"{plain}&t=")
    assert addresses.sign(first, 0, 3_000) == plain
