"""The rough lab: which kinds a seed chooses, and what each does to a response."""

import json
from typing import Any

import pytest

from drengine.lab.http_messages import LabFault, Request, json_response
from drengine.lab.rough import Roughness, with_delays
from drengine.lab.rough_kinds import Rough, choose_kinds
from drengine.lab.service import ARM_HOST, arm_routes
from drengine.lab.service_documents import POSTGRES
from drengine.lab.settings import Settings, find_setting_error

INSTANCE = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Sql/managedInstances/a"
KEY = "https://hsm.managedhsm.azure.net/keys/tde/1"
TIDY = {"id": INSTANCE, "location": "westeurope", "uri": KEY, "tags": {"of": INSTANCE}}
(ROUTE,) = arm_routes(("GET", ".*", lambda _: json_response(200, {})))


def request(path: str, method: str = "GET", body: bytes = b"", **query: str) -> Request:
    return Request(method, ARM_HOST, path, query, f"{path}?v=1", {"user-agent": "az"}, body, None)


def rewritten(kinds: str, sent: Request, document: object, seed: int = 0) -> Any:
    roughness = Roughness(Settings(rough=seed, rough_kinds=kinds))
    return json.loads(roughness.rewrite(ROUTE, sent, json_response(200, document)).body)


def test_without_a_seed_nothing_is_rough_and_twenty_seeds_choose_every_kind():
    assert choose_kinds(None, "") == ()
    assert {kind for seed in range(20) for kind in choose_kinds(seed, "")} == set(Rough)


def test_named_kinds_replace_the_seeds_and_an_unknown_one_is_refused():
    assert choose_kinds(7, "Port, delays") == (Rough.PORT, Rough.DELAYS)
    assert "letter-case" in find_setting_error("rough_kinds", "case")


@pytest.mark.parametrize(
    ("kind", "member", "untidy"),
    [
        ("letter-case", "id", INSTANCE.replace("/rg/", "/RG/")),
        ("region-names", "location", "West Europe"),
        ("port", "uri", "https://hsm.managedhsm.azure.net:443/keys/tde/1"),
    ],
)
def test_a_kind_respells_only_its_own_values(kind, member, untidy):
    bodies = [rewritten(kind, request(INSTANCE), TIDY, seed) for seed in range(20)]
    assert {body[member] for body in bodies} >= {TIDY[member], untidy}
    assert all(body | {member: TIDY[member]} == TIDY for body in bodies)


def test_a_flexible_server_gets_the_shapes_of_recorded_ones():
    identity = {"type": "UserAssigned", "userAssignedIdentities": {"/id": {"principalId": "own"}}}
    properties = {"state": "Ready", "dataEncryption": {"primaryKeyURI": KEY}}
    server = {"id": "/pg", "type": POSTGRES, "identity": identity, "properties": properties}
    graph = request("/providers/Microsoft.ResourceGraph/resources", "POST")

    assert not rewritten("zero-ids", request("/pg"), server)["identity"]["tenantId"].strip("0-")
    assert rewritten("omitted-key", request("/pg"), server)["properties"] == {"state": "Ready"}
    assert rewritten("omitted-key", graph, {"data": [server]}) == {"data": [server]}
    roughness = Roughness(Settings(rough_kinds="empty-identities"))
    reads = [roughness.rewrite(ROUTE, request("/pg"), json_response(200, server)) for _ in "12"]
    entries = [json.loads(read.body)["identity"]["userAssignedIdentities"]["/id"] for read in reads]
    assert entries == [{}, {"principalId": "own"}]


def test_a_reason_code_becomes_a_number():
    member = "inaccessibilityReasonErrorCode"
    body = rewritten("reason-numbers", request(INSTANCE), {member: "AkvKeyDeleted"})
    assert body[member].isdigit()


def test_an_empty_first_page_leads_to_the_entries():
    page = {"value": [TIDY]}
    first = rewritten("empty-pages", request("/list"), page)
    assert first == {"value": [], "nextLink": f"https://{ARM_HOST}:443/list?v=1&later-page=1"}
    assert rewritten("empty-pages", request("/list", **{"later-page": "1"}), page) == page


def test_a_silent_log_is_empty_and_a_late_one_keeps_a_longer_delay():
    log = request("/subscriptions/s/providers/Microsoft.Insights/eventtypes/management/values")
    assert rewritten("silent-log", log, {"value": [TIDY]}) == {"value": []}
    late = with_delays(Settings(rough_kinds="late-log,delays", propagation=900))
    assert (late.activity_log_lag, late.activation_lag, late.propagation) == (1200, 240, 900)


def test_an_unknown_code_comes_once_and_a_refused_read_always():
    roughness = Roughness(Settings(rough=4, rough_kinds="unknown-code,refused-inaccessible-list"))
    revalidation = request(f"{INSTANCE}/reevaluateInaccessibleDatabaseState", "POST")
    with pytest.raises(LabFault, match="RoughLabError4"):
        roughness.require_accepted(ROUTE, revalidation)
    roughness.require_accepted(ROUTE, revalidation)
    for _ in range(2):
        with pytest.raises(LabFault, match="refuses this read"):
            roughness.require_accepted(ROUTE, request(f"{INSTANCE}/inaccessibleManagedDatabases"))
