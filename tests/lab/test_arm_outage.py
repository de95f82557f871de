"""What Resource Manager responds while the estate's region is lost."""

from collections.abc import Iterator
from typing import Any

import pytest

from drengine.common.errors import DrError
from drengine.lab import commands

pytestmark = pytest.mark.slow

HSMS = "Microsoft.KeyVault/managedHSMs"
IDENTITIES = "Microsoft.ManagedIdentity/userAssignedIdentities"
INSTANCES = "Microsoft.Sql/managedInstances"
VERSIONS = {"Microsoft.ManagedIdentity": "2024-11-30", "Microsoft.Sql": "2025-01-01"}


def lose_region(start_lab: Any, **settings: Any) -> Iterator[Any]:
    for lab in start_lab(settings=settings):
        commands.disaster(lab.home, "region-lost")
        yield lab


@pytest.fixture(scope="module")
def failing(start_lab: Any) -> Iterator[Any]:
    yield from lose_region(start_lab)


@pytest.fixture(scope="module")
def hanging(start_lab: Any) -> Iterator[Any]:
    """A lab with the other value of each setting."""
    yield from lose_region(
        start_lab,
        lost_region_reads="hang",
        lost_region_hang=0.05,
        lost_region_lists="omit",
        lost_region_groups="read-only",
        lost_region_identities="unassignable",
    )


def path(lab: Any, resource: str, group: str = "contoso-dr") -> str:
    scope = f"/subscriptions/{lab.status['subscription']}"
    if group:
        scope += f"/resourceGroups/{group}"
    return f"{scope}/providers/{resource}" if resource else scope


def send(lab: Any, method: str, arm_path: str, body: Any = None) -> tuple[int, Any]:
    version = VERSIONS.get(arm_path.rpartition("/providers/")[2].partition("/")[0], "2023-07-01")
    url = f"https://management.azure.com{arm_path}?api-version={version}"
    status, _, document = lab.call(method, url, body)
    return status, document


def create_hsm(lab: Any, name: str, group: str, identity: str) -> tuple[int, Any]:
    body = {
        "location": "northeurope",
        "identity": {"type": "UserAssigned", "userAssignedIdentities": {identity: {}}},
        "properties": {"initialAdminObjectIds": [lab.status["object_id"]]},
    }
    return send(lab, "PUT", path(lab, f"{HSMS}/{name}", group), body)


@pytest.mark.parametrize(
    "resource",
    [
        f"{HSMS}/contoso--hsm",
        f"{HSMS}/contoso--hsm/regions",
        f"{INSTANCES}/sqlmi-a/databases",
        f"{IDENTITIES}/contoso-dr-identity",
        "Microsoft.Storage/storageAccounts/contoso-backups",
        "Microsoft.Sql/locations/westeurope/instanceFailoverGroups",
    ],
)
def test_a_read_of_the_lost_region_fails_or_hangs(
    failing: Any, hanging: Any, resource: str
) -> None:
    status, document = send(failing, "GET", path(failing, resource))
    assert (status, document["error"]["code"]) == (503, "ServiceUnavailable")
    with pytest.raises(ConnectionError):
        send(hanging, "GET", path(hanging, resource))


@pytest.mark.parametrize(
    "resource",
    [
        "",
        f"{INSTANCES}/sqlmi-b",
        "Microsoft.Authorization/permissions",
        f"{HSMS}/contoso--hsm/providers/Microsoft.Authorization/locks",
    ],
)
def test_other_regions_and_global_providers_respond(failing: Any, resource: str) -> None:
    assert send(failing, "GET", path(failing, resource))[0] == 200


@pytest.mark.parametrize("kind", [HSMS, INSTANCES, "Microsoft.KeyVault/deletedManagedHSMs"])
def test_a_list_that_needs_the_lost_region_fails(failing: Any, kind: str) -> None:
    status, document = send(failing, "GET", path(failing, kind, group=""))
    assert (status, document["error"]["code"]) == (502, "ProviderError")


def test_a_region_returns_in_parts_and_can_go_again(own_lab: Any) -> None:
    def read_statuses() -> list[int]:
        names = (
            f"{INSTANCES}/sqlmi-a",
            f"{HSMS}/contoso--hsm",
            f"{IDENTITIES}/contoso-dr-identity",
        )
        return [send(own_lab, "GET", path(own_lab, name))[0] for name in names]

    for kind, target, statuses in (
        ("region-lost", "westeurope", [503, 503, 503]),
        ("region-back", "westeurope:sql", [200, 503, 503]),
        ("region-back", ":other,vault", [200, 503, 200]),
        ("region-lost", "westeurope:sql", [503, 503, 200]),
        ("region-back", "westeurope", [200, 200, 200]),
        ("region-lost", "westeurope:hsm", [200, 503, 200]),
    ):
        commands.disaster(own_lab.home, kind, target)
        assert read_statuses() == statuses, (kind, target)
    with pytest.raises(DrError, match="sql, hsm, vault, other"):
        commands.disaster(own_lab.home, "region-back", "westeurope:disks")


def test_a_list_can_omit_the_lost_region_instead(hanging: Any) -> None:
    _, document = send(hanging, "GET", path(hanging, INSTANCES, group=""))
    assert [instance["name"] for instance in document["value"]] == ["sqlmi-b"]


def test_the_lost_regions_group_and_identity_are_usable_by_default(failing: Any) -> None:
    identity = path(failing, f"{IDENTITIES}/contoso-dr-identity")
    assert create_hsm(failing, "new--hsm", "contoso-dr", identity)[0] == 202


def test_the_lost_regions_group_and_identity_can_be_refused(hanging: Any) -> None:
    lost_identity = path(hanging, f"{IDENTITIES}/contoso-dr-identity")
    identity = path(hanging, f"{IDENTITIES}/north", "north")
    assert send(hanging, "PUT", path(hanging, "", "north"), {"location": "northeurope"})[0] == 201
    assert send(hanging, "PUT", identity, {"location": "northeurope"})[0] == 201

    assert create_hsm(hanging, "new--hsm", "contoso-dr", identity)[0] == 503
    assert create_hsm(hanging, "new--hsm", "north", lost_identity)[0] == 503
    assert create_hsm(hanging, "new--hsm", "north", identity)[0] == 202


def test_a_regional_identity_is_refused_in_another_region(failing: Any) -> None:
    identity = path(failing, f"{IDENTITIES}/isolated")
    body = {"location": "uksouth", "properties": {"isolationScope": "Regional"}}
    assert send(failing, "PUT", identity, body)[1]["properties"]["isolationScope"] == "Regional"

    status, document = create_hsm(failing, "other--hsm", "contoso-dr", identity)
    assert (status, document["error"]["code"]) == (400, "FailedIdentityOperation")
