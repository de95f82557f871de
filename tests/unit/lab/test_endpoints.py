"""Private endpoints, zone groups and records, as a client of Resource Manager sees them."""

import json
import re
from dataclasses import dataclass, replace
from typing import Any
from unittest.mock import Mock

import pytest

from drengine.lab import private_access, tokens
from drengine.lab.arm import network_api, scope
from drengine.lab.arm import resource as hsms
from drengine.lab.clock import LabHomeClock
from drengine.lab.dispatch import Dispatcher, RawRequest
from drengine.lab.faults import FaultBook
from drengine.lab.hsm import regions, securitydomain
from drengine.lab.routes import ROUTES
from drengine.lab.service import ARM_HOST, Lab
from drengine.lab.settings import Settings
from drengine.lab.spec import SubscriptionSpec
from drengine.lab.store import Store

HUBS = scope.subscription_id("s", "connectivity")
GROUP = f"/subscriptions/{HUBS}/resourceGroups/rg-hub-westeurope"
NETWORK = f"{GROUP}/providers/Microsoft.Network"
ZONE = f"{NETWORK}/privateDnsZones/privatelink.managedhsm.azure.net"
SUBNET = f"{NETWORK}/virtualNetworks/vnet-hub-westeurope/subnets/endpoints"
HSM = f"/subscriptions/s/resourceGroups/g/providers/{hsms.PROVIDER}/prod"
OLD, NEW = (f"{NETWORK}/privateEndpoints/{name}" for name in ("pe-prod-westeurope", "new"))
AUTOMATIC, MANUAL = "privateLinkServiceConnections", "manualPrivateLinkServiceConnections"
ZONES = {"properties": {"privateDnsZoneConfigs": [{"properties": {"privateDnsZoneId": ZONE}}]}}


@dataclass
class Arm:
    lab: Lab

    def send(self, method: str, path: str, body: object = None, **headers: str) -> Any:
        """Return status, headers and body of the response."""
        audience = f"https://{ARM_HOST}/"
        token = tokens.mint_token(
            tenant="t", object_id="a", app_id="a", audience=audience, kind="operator",
            lifetime_seconds=600,
        )  # fmt: skip
        sent = {name.replace("_", "-"): text for name, text in headers.items()}
        sent["authorization"] = f"Bearer {token}"
        target = path.removeprefix(f"https://{ARM_HOST}")
        raw = RawRequest(method, ARM_HOST, target, sent, json.dumps(body).encode() if body else b"")
        found = Dispatcher(self.lab, ROUTES).answer(raw)
        return found.status, found.headers, json.loads(found.body or "{}")

    def get(self, path: str) -> Any:
        return self.send("GET", path)[2]

    def refusal(self, method: str, path: str, body: object = None, **headers: str) -> str:
        status, _, found = self.send(method, path, body, **headers)
        return f"{status} {found.get('error', {}).get('code')}"

    def status(self, path: str, member: str = AUTOMATIC) -> Any:
        link = self.get(path)["properties"][member][0]["properties"]
        return link["privateLinkServiceConnectionState"]["status"]

    def wait(self) -> None:
        self.lab.clock.set(advance_ms=300_000)
        with self.lab.store.transaction() as tx:
            jobs = [one for one in tx.jobs() if one.name == network_api.DELETE]
        for job in jobs:
            network_api.finish_delete(self.lab, job.payload)

    def change(self, **settings: Any) -> None:
        self.lab.settings = replace(self.lab.settings, **settings)


@pytest.fixture
def arm(store: Store, clock: LabHomeClock) -> Arm:
    clock.set(speed=0)
    with store.transaction() as tx:
        tx.put(scope.META, scope.ESTATE, {"subscription": "s"})
        scope.add_subscription(tx, SubscriptionSpec("connectivity"))
        scope.add_groups(tx, ["g"], "westeurope")
        body = {"location": "westeurope", "properties": {"initialAdminObjectIds": ["a"]}}
        resource = hsms.new_resource(body, HSM, "t")
        document = hsms.create(tx, resource, who="a", reachable_ms=0, ready_ms=0)
        tx.put(hsms.HSM, HSM.lower(), {**document, "state": "Succeeded"})
        private_access.build_hub_and_spoke(tx, HSM, HUBS)
    unused, faults = Mock(), FaultBook(store)
    return Arm(Lab(unused, store, clock, Settings(), unused, unused, unused, faults, "t"))


def endpoint(member: str = AUTOMATIC, address: str = "", name: str = "c") -> dict[str, Any]:
    link = {"name": name, "properties": {"privateLinkServiceId": HSM, "groupIds": ["managedhsm"]}}
    fixed = {"privateIPAddress": address, "groupId": "managedhsm", "memberName": "default"}
    properties = {
        "subnet": {"id": SUBNET},
        member: [link],
        "ipConfigurations": [{"name": "ip", "properties": fixed}] if address else [],
    }
    return {"location": "westeurope", "properties": properties}


def test_an_endpoint_shows_its_address_once_its_operation_has_ended(arm: Arm) -> None:
    status, headers, body = arm.send("PUT", NEW, endpoint())
    poll = headers["azure-asyncoperation"]
    assert (status, body["properties"]["customDnsConfigs"]) == (201, [])
    assert arm.get(poll) == {"status": "InProgress"}
    group = f"{NEW}/privateDnsZoneGroups/default"
    assert arm.refusal("PUT", group, ZONES) == "409 AnotherOperationInProgress"
    arm.wait()
    assert arm.get(poll) == {"status": "Succeeded"}
    own = arm.get(NEW)["properties"]
    assert own["customDnsConfigs"][0]["ipAddresses"] == ["10.100.0.5"]
    card = arm.get(own["networkInterfaces"][0]["id"])["properties"]["ipConfigurations"][0]
    assert card["properties"]["privateIPAddress"] == "10.100.0.5"


def test_a_zone_group_writes_its_record_and_deleting_the_endpoint_removes_it(arm: Arm) -> None:
    arm.send("PUT", NEW, endpoint(address="10.100.0.77"))
    arm.wait()
    assert "azure-asyncoperation" in arm.send("PUT", f"{NEW}/privateDnsZoneGroups/a", ZONES)[1]
    assert arm.get(f"{ZONE}/A/prod")["properties"]["aRecords"] == [{"ipv4Address": "10.100.0.77"}]
    second = arm.refusal("PUT", f"{NEW}/privateDnsZoneGroups/b", ZONES)
    assert second == "400 MoreThanOnePrivateDnsZoneGroupPerPrivateEndpointNotAllowed"
    status, headers, _ = arm.send("DELETE", NEW)
    assert (status, arm.send("GET", headers["location"])[0]) == (202, 202)
    assert arm.get(NEW)["properties"]["provisioningState"] == "Deleting"
    arm.wait()
    assert arm.send("GET", headers["location"])[0] == 204
    assert [arm.send("GET", one)[0] for one in (NEW, f"{ZONE}/A/prod")] == [404, 404]
    assert len(arm.get(f"{HSM}/privateEndpointConnections")["value"]) == 1


@pytest.mark.parametrize(
    ("path", "body", "refusal"),
    [
        (NEW, endpoint(address="10.100.0.4"), "400 PrivateIPAddressIsAllocated"),
        (NEW, endpoint(address="10.100.0.1"), "400 PrivateIPAddressInReservedRange"),
        (NEW, endpoint(address="10.7.0.9"), "400 PrivateIPAddressNotInSubnet"),
        (NEW, {**endpoint(), "location": "uksouth"}, "400 InvalidResourceReference"),
        (
            "/subscriptions/s/resourceGroups/g/providers/Microsoft.Network/privateEndpoints/e",
            endpoint(),
            "400 InvalidResourceReference",
        ),
        (OLD, endpoint(), "400 CannotChangePrivateLinkConnectionOnPrivateEndpoint"),
        (f"{NEW}/privateDnsZoneGroups/default", ZONES, "404 ParentResourceNotFound"),
    ],
)
def test_what_azure_refuses_is_refused(arm: Arm, path: str, body: object, refusal: str) -> None:
    assert arm.refusal("PUT", path, body) == refusal


@pytest.mark.parametrize(
    ("lacks", "path", "body"),
    [
        ("*/subnets/join/action", NEW, endpoint(MANUAL)),
        ("*/PrivateEndpointConnectionsApproval/action", NEW, endpoint()),
        ("*/privateDnsZones/join/action", f"{OLD}/privateDnsZoneGroups/default", ZONES),
    ],
)
def test_each_linked_scope_needs_its_permission(
    arm: Arm, lacks: str, path: str, body: object
) -> None:
    arm.change(operator_lacks=lacks)
    assert arm.refusal("PUT", path, body) == "403 LinkedAuthorizationFailed"


def test_a_manual_connection_needs_no_permission_on_the_hsm_and_is_pending(arm: Arm) -> None:
    arm.change(operator_lacks="*/PrivateEndpointConnectionsApproval/action")
    arm.send("PUT", NEW, endpoint(MANUAL))
    arm.wait()
    assert arm.status(NEW, MANUAL) == "Pending"
    arm.change(operator_lacks="")
    state = {"privateLinkServiceConnectionState": {"status": "Approved"}}
    arm.send("PUT", f"{HSM}/privateEndpointConnections/c", {"properties": state})
    assert arm.status(NEW, MANUAL) == "Approved"


def test_after_an_undelete_an_endpoint_stays_disconnected_until_it_is_replaced(arm: Arm) -> None:
    name = OLD.rpartition("/")[2]
    with arm.lab.store.transaction() as tx:
        hsms.soft_delete(tx, tx.get(hsms.HSM, HSM.lower()) or {})
        hsms.recover(tx, "prod")
    assert arm.status(OLD) == "Disconnected"
    state = {"properties": {"privateLinkServiceConnectionState": {"status": "Approved"}}}
    assert arm.send("PUT", f"{HSM}/privateEndpointConnections/{name}", state)[0] == 404
    again = endpoint(name=name, address="10.100.0.4")
    assert arm.refusal("PUT", OLD, again) == "400 PrivateEndpointCannotBeUpdatedInDisconnectedState"
    assert arm.refusal("PUT", NEW, again) == "400 PrivateIPAddressIsAllocated"
    arm.send("DELETE", OLD)
    arm.wait()
    assert (arm.send("PUT", OLD, again)[0], arm.status(OLD)) == (201, "Approved")


def test_an_endpoint_fails_while_its_hsm_is_updating_and_can_be_put_again(arm: Arm) -> None:
    arm.send("PATCH", HSM, {"tags": {"a": "b"}})
    poll = arm.send("PUT", NEW, endpoint())[1]["azure-asyncoperation"]
    arm.wait()
    assert arm.get(poll)["error"]["code"] == "ConflictError"
    assert arm.get(NEW)["properties"]["provisioningState"] == "Failed"
    arm.change(put_while_busy=202)
    assert (arm.send("PUT", NEW, endpoint())[0], arm.status(NEW)) == (200, "Approved")


def test_a_record_is_written_only_if_its_precondition_holds(arm: Arm) -> None:
    record, path = {"properties": {"aRecords": [{"ipv4Address": "10.1.1.1"}]}}, f"{ZONE}/A/other"
    status, _, created = arm.send("PUT", path, record, if_none_match="*")
    assert status == 201
    assert arm.refusal("PUT", path, record, if_none_match="*") == "412 PreconditionFailed"
    assert arm.send("PUT", path, record, if_match=created["etag"])[0] == 200
    assert arm.refusal("PUT", path, record, if_match=created["etag"]) == "412 PreconditionFailed"


def test_a_lost_region_takes_networks_and_endpoints_but_not_zones(arm: Arm) -> None:
    with arm.lab.store.transaction() as tx:
        tx.put(regions.OUTAGE, "westeurope", {})
    assert [arm.send("GET", one)[0] for one in (SUBNET, OLD, f"{ZONE}/A/prod")] == [503, 503, 200]
    assert arm.refusal("PUT", NEW, endpoint()) == "503 ServiceUnavailable"


def test_the_required_tag_and_locks_apply_to_endpoints(arm: Arm) -> None:
    arm.change(policy_requires_tag="cost", policy_denies_open_hsms=True)
    assert arm.refusal("PUT", NEW, endpoint()) == "403 RequestDisallowedByPolicy"
    assert arm.send("PUT", NEW, {**endpoint(), "tags": {"cost": "7"}})[0] == 201
    lock = {"properties": {"level": "CanNotDelete"}}
    arm.send("PUT", f"{GROUP}/providers/Microsoft.Authorization/locks/keep", lock)
    assert arm.refusal("DELETE", OLD) == "409 ScopeLocked"


TAGS = {"tags": {"cost": "7"}}
UNDELETE = {"tenantId": "t", "createMode": "Recover"}


@pytest.mark.parametrize(
    ("method", "path", "body", "denying"),
    [
        ("PUT", HSM, {"properties": UNDELETE}, ["require-tag", "hsm-purge-protection"]),
        ("PUT", HSM, {**TAGS, "properties": {**UNDELETE, "enablePurgeProtection": True}}, []),
        ("PATCH", HSM, TAGS, []),
        ("PATCH", HSM, {"tags": {}}, ["require-tag"]),
        ("PATCH", HSM, {"properties": {"enablePurgeProtection": True}}, ["require-tag"]),
        (
            "PATCH",
            HSM,
            {**TAGS, "properties": {"networkAcls": {"defaultAction": "Allow"}}},
            ["hsm-private", "hsm-purge-protection"],
        ),
        (
            "PUT",
            f"{GROUP}/providers/Microsoft.Sql/managedInstances/a/databases/b",
            {"location": "x"},
            ["require-tag"],
        ),
        ("PUT", f"{ZONE}/A/other", {"properties": {}}, []),
    ],
)
def test_policies_judge_a_put_by_its_body_and_a_patch_by_its_result(
    arm, method, path, body, denying
):
    arm.change(
        policy_requires_tag="cost", policy_denies_open_hsms=True, policy_denies_purgeable_hsms=True
    )
    response = json.dumps(arm.send(method, path, body)[2])
    assert re.findall(r"policyAssignments/([\w-]+)", response) == denying


@pytest.mark.parametrize(("assignment", "status"), [("require-tag", 201), ("hsm-private", 403)])
def test_an_exemption_lifts_only_its_own_policy(arm: Arm, assignment: str, status: int) -> None:
    arm.change(policy_requires_tag="cost")
    subscription, provider = GROUP.partition("/resourceGroups")[0], "Microsoft.Authorization"
    waived = f"{subscription}/providers/{provider}/policyAssignments/{assignment}"
    exemption = {"properties": {"policyAssignmentId": waived, "exemptionCategory": "Waiver"}}
    assert arm.send("PUT", f"{GROUP}/providers/{provider}/policyExemptions/dr", exemption)[0] == 201
    assert arm.send("PUT", NEW, endpoint())[0] == status


def test_a_lock_on_its_hsm_makes_the_deletion_of_an_endpoint_fail(arm: Arm) -> None:
    lock = f"{HSM}/providers/Microsoft.Authorization/locks/keep"
    arm.send("PUT", lock, {"properties": {"level": "CanNotDelete"}})
    operation = arm.send("DELETE", OLD)[1]["azure-asyncoperation"]
    arm.wait()
    assert (arm.get(operation)["error"]["code"], arm.status(OLD)) == ("ScopeLocked", "Approved")
    arm.send("DELETE", lock)
    arm.send("DELETE", OLD)
    arm.wait()
    assert arm.send("GET", OLD)[0] == 404


def test_a_subnet_lists_its_used_addresses_and_refuses_an_endpoint_when_full(arm: Arm) -> None:
    small = f"{SUBNET}-small"
    arm.send("PUT", small, {"properties": {"addressPrefix": "10.0.9.0/29"}})
    body = endpoint()
    body["properties"]["subnet"] = {"id": small}
    results = [arm.refusal("PUT", f"{NEW}{number}", body) for number in range(4)]
    assert results == ["201 None", "201 None", "201 None", "400 SubnetIsFull"]
    assert len(arm.get(small)["properties"]["ipConfigurations"]) == 3


@pytest.mark.parametrize(
    ("member", "destination", "elsewhere"),
    [
        ("storageAccountId", "Storage/storageAccounts/logs", "400 BadRequest"),
        (
            "eventHubAuthorizationRuleId",
            "EventHub/namespaces/logs/authorizationRules/send",
            "400 BadRequest",
        ),
        ("workspaceId", "OperationalInsights/workspaces/logs", "200 None"),
    ],
)
def test_only_a_workspace_may_be_in_another_region_than_the_hsm_that_logs_to_it(
    arm: Arm, member: str, destination: str, elsewhere: str
) -> None:
    with arm.lab.store.transaction() as tx:
        scope.add_groups(tx, ["north"], "northeurope")

    def send_to(group: str) -> str:
        place = f"/subscriptions/s/resourceGroups/{group}/providers/Microsoft.{destination}"
        setting = f"{HSM}/providers/Microsoft.Insights/diagnosticSettings/audit"
        return arm.refusal("PUT", setting, {"properties": {member: place}})

    assert (send_to("g"), send_to("north")) == ("200 None", elsewhere)


@pytest.mark.parametrize(
    ("where", "found"),
    [
        ("privatednszones' | where name == 'privatelink.managedhsm.azure.net'", [ZONE]),
        ("privatednszones' | where name == 'privatelink.vaultcore.azure.net'", []),
        ("privateendpoints'", [OLD]),
    ],
)
def test_resource_graph_lists_zones_and_endpoints_that_the_operator_can_read(
    arm: Arm, where: str, found: list[str]
) -> None:
    query = f"resources | where type == 'microsoft.network/{where} | project id | order by id asc"
    request = ("POST", "/providers/Microsoft.ResourceGraph/resources", {"query": query})
    assert [row["id"] for row in arm.send(*request)[2]["data"]] == found
    with arm.lab.store.transaction() as tx:
        tx.put(scope.SUBSCRIPTION, HUBS, {"id": HUBS, "name": "connectivity", "readable": False})
    assert arm.send(*request)[2]["data"] == []


def test_activating_an_hsm_that_accepts_every_address_is_logged(arm: Arm) -> None:
    arm.send("PATCH", HSM, {"properties": {"publicNetworkAccess": "Enabled", "networkAcls": {}}})
    with arm.lab.store.transaction() as tx:
        assert "hsm.open-with-keys prod" not in tx.count_effects()
        hsm = {**(tx.get("hsm", "prod") or {}), "phase": "confirming", "fingerprint": "f"}
        tx.put("hsm", "prod", hsm)
    securitydomain.finish(arm.lab, {"hsm": "prod", "expect": "confirming"})
    with arm.lab.store.transaction() as tx:
        assert tx.count_effects()["hsm.open-with-keys prod"] == 1
