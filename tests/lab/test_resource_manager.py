"""Groups, containers and HSMs as Resource Manager's documents and recordings show them."""

import time
from typing import Any

import pytest

from drengine.lab import commands

pytestmark = pytest.mark.expensive

ARM = "https://management.azure.com"
NEWEST = "api-version=2026-05-15"


def group(lab: Any, name: str = "") -> str:
    status = lab.status
    found = name or status["resource_group"]
    return f"{ARM}/subscriptions/{status['subscription']}/resourceGroups/{found}"


def hsm(lab: Any, name: str = "", place: str = "") -> str:
    found = name or lab.status["source_hsm"]["name"]
    return f"{group(lab, place)}/providers/Microsoft.KeyVault/managedHSMs/{found}?{NEWEST}"


def settled(lab: Any, answer: Any) -> tuple[int, Any]:
    """Follow the newest address of an operation until it ends."""
    status, headers, content = answer
    assert status == 202, content
    seen = {headers["location"]}
    until = time.monotonic() + 60
    while status == 202:
        assert time.monotonic() < until
        status, headers, content = lab.call("GET", headers["location"])
        if status == 202:
            assert headers["location"] not in seen
            seen.add(headers["location"])
        time.sleep(0.05)
    return status, content


def new_hsm(lab: Any) -> dict[str, Any]:
    properties = {
        "tenantId": lab.status["tenant"],
        "initialAdminObjectIds": [lab.status["object_id"]],
    }
    sku = {"family": "B", "name": "Standard_B1v2"}
    return {"location": "northeurope", "sku": sku, "properties": properties}


def test_service_tags_of_the_firewall_are_kept(own_lab: Any) -> None:
    tags = [{"tag": "AzureBackup"}]
    change = {"properties": {"networkAcls": {"defaultAction": "Allow", "serviceTags": tags}}}
    settled(own_lab, own_lab.call("PATCH", hsm(own_lab), change))
    shown = own_lab.call("GET", hsm(own_lab))[2]["properties"]["networkAcls"]
    assert shown["serviceTags"] == tags
    older = hsm(own_lab).replace("2026-05-15", "2026-02-01")
    assert "serviceTags" not in own_lab.call("GET", older)[2]["properties"]["networkAcls"]


def test_a_deleted_group_leaves_its_hsm_to_be_recovered(own_lab: Any) -> None:
    place = group(own_lab, "short-lived")
    own_lab.call("PUT", f"{place}?api-version=2024-11-01", {"location": "northeurope"})
    made = hsm(own_lab, "brief--hsm", "short-lived")
    assert settled(own_lab, own_lab.call("PUT", made, new_hsm(own_lab)))[0] == 200
    url = f"{place}?api-version=2024-11-01"
    assert settled(own_lab, own_lab.call("DELETE", url)) == (200, b"")
    assert own_lab.call("GET", url)[0] == 404
    assert own_lab.call("GET", made)[0] == 404
    own_lab.call("PUT", url, {"location": "northeurope"})
    back: dict[str, Any] = {"location": "northeurope", "properties": {"createMode": "recover"}}
    assert own_lab.call("PUT", made, {**new_hsm(own_lab), **back})[0] == 409
    back["properties"]["createMode"] = "Recover"
    status, _, refused = own_lab.call("PUT", made, back)
    assert (status, refused["error"]["code"]) == (400, "BadRequest")
    back["properties"]["tenantId"] = own_lab.status["tenant"]
    assert settled(own_lab, own_lab.call("PUT", made, back))[0] == 200
    assert own_lab.call("GET", made)[0] == 200


def test_a_backup_to_an_immutable_container_fails(own_lab: Any) -> None:
    storage = own_lab.status["storage"]
    account, container = storage["account"], storage["container"]
    place = (
        f"{group(own_lab)}/providers/Microsoft.Storage/storageAccounts/{account}"
        f"/blobServices/default/containers/{container}/immutabilityPolicies/default"
    )
    policy = {"properties": {"immutabilityPeriodSinceCreationInDays": 3}}
    assert own_lab.call("PUT", f"{place}?api-version=2025-06-01", policy)[0] == 200
    uri = f"https://{account}.blob.core.windows.net/{container}"
    head = own_lab.call(
        "GET", f"{uri}?restype=container", token=own_lab.token("https://storage.azure.com")
    )
    assert head[1]["x-ms-has-immutability-policy"] == "true"
    host = f"https://{own_lab.status['source_hsm']['name']}.managedhsm.azure.net"
    wanted = {"storageResourceUri": uri, "useManagedIdentity": True}
    status, headers, _ = own_lab.call("POST", f"{host}/backup?api-version=2025-07-01", wanted)
    assert status == 202
    commands.set_clock(own_lab.home, advance_seconds=60)
    own_lab.wait_for_due_jobs()
    ended = own_lab.call("GET", headers["azure-asyncoperation"])[2]
    assert (ended["status"], ended["error"]["code"]) == ("Failed", "ContainerImmutableStorage")


def test_whether_an_immutable_copy_can_be_restored_is_a_setting(start_lab: Any) -> None:
    for own_lab in start_lab(settings={"restore_from_immutable": "refuse"}):
        storage, backup = own_lab.status["storage"], own_lab.status["backup"]
        place = (
            f"{group(own_lab)}/providers/Microsoft.Storage/storageAccounts/{storage['account']}"
            f"/blobServices/default/containers/{storage['container']}/immutabilityPolicies/default"
        )
        host = f"https://{own_lab.status['source_hsm']['name']}.managedhsm.azure.net"
        uri = f"https://{storage['account']}.blob.core.windows.net/{storage['container']}"
        parameters = {"storageResourceUri": uri, "useManagedIdentity": True}
        wanted = {"sasTokenParameters": parameters, "folder": backup["folder"]}
        ended = []
        for days in (0, 3):
            if days:
                policy = {"properties": {"immutabilityPeriodSinceCreationInDays": days}}
                assert own_lab.call("PUT", f"{place}?api-version=2025-06-01", policy)[0] == 200
            url = f"{host}/keys/sqlmi-tde/restore?api-version=7.5"
            status, headers, refused = own_lab.call("PUT", url, wanted)
            assert status == 202, refused
            commands.set_clock(own_lab.home, advance_seconds=60)
            own_lab.wait_for_due_jobs()
            ended.append(own_lab.call("GET", headers["azure-asyncoperation"])[2]["status"])
        assert ended == ["Succeeded", "Failed"]


def test_a_role_of_resource_manager_takes_ten_minutes(own_lab: Any) -> None:
    commands.set_clock(own_lab.home, speed=1.0)
    storage, someone = own_lab.status["storage"], "11111111-2222-4333-8444-555555555555"
    scope = f"{group(own_lab)}/providers/Microsoft.Storage/storageAccounts/{storage['account']}"
    role = "/providers/Microsoft.Authorization/roleDefinitions/ba92f5b4-2d11-453d-a403-e96b0029c9fe"
    name = "aaaaaaaa-2222-4333-8444-555555555555"
    url = f"{scope}/providers/Microsoft.Authorization/roleAssignments/{name}?api-version=2022-04-01"
    wanted = {"properties": {"roleDefinitionId": role, "principalId": someone}}
    assert own_lab.call("PUT", url, wanted)[0] == 201
    uri = f"https://{storage['account']}.blob.core.windows.net/{storage['container']}"
    token = own_lab.token("https://storage.azure.com", someone)

    def status() -> int:
        return int(own_lab.call("GET", f"{uri}?restype=container", token=token)[0])

    assert status() == 403
    commands.set_clock(own_lab.home, advance_seconds=601)
    assert status() == 200
