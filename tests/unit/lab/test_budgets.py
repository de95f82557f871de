"""Resource Manager lets a principal read 250 times at once, and 25 times a second after that."""

from types import SimpleNamespace
from typing import Any

import pytest

from drengine.lab.arm import request_checks
from drengine.lab.http_messages import LabFault


def request(method: str = "GET", who: str = "operator", path: str = "/subscriptions/a") -> Any:
    return SimpleNamespace(method=method, principal=SimpleNamespace(object_id=who), path=path)


def test_each_subscription_has_its_own_budget() -> None:
    found = request_checks.Budgets(lambda: 0)
    for _ in range(250):
        found.take(request())
    other = request(path="/subscriptions/b/providers/Microsoft.Sql/servers")
    found.take(other)
    assert found.headers(other) == {"x-ms-ratelimit-remaining-subscription-reads": "249"}
    with pytest.raises(LabFault):
        found.take(request(path="/subscriptions/A/resourceGroups"))


def test_resource_graph_takes_fifteen_queries_in_five_seconds() -> None:
    lab_ms = 0
    found = request_checks.Budgets(lambda: lab_ms)
    query = request("POST", path="/providers/Microsoft.ResourceGraph/resources")
    for _ in range(15):
        found.take(query)
    lab_ms = 2_000
    with pytest.raises(LabFault) as refusal:
        found.take(query)
    assert (refusal.value.status, refusal.value.headers["retry-after"]) == (429, "3")
    lab_ms = 5_000
    found.take(query)
    assert found.headers(query)["x-ms-user-quota-remaining"] == "14"


def test_a_read_beyond_the_budget_is_refused_until_the_next_second() -> None:
    lab_ms = 100_000
    found = request_checks.Budgets(lambda: lab_ms)
    for _ in range(250):
        found.take(request())
    with pytest.raises(LabFault) as refusal:
        found.take(request())
    assert (refusal.value.status, refusal.value.headers["retry-after"]) == (429, "1")
    lab_ms += 1_000
    for _ in range(25):
        found.take(request())
    with pytest.raises(LabFault):
        found.take(request())


def test_writes_and_other_principals_have_budgets_of_their_own() -> None:
    found = request_checks.Budgets(lambda: 0)
    for _ in range(250):
        found.take(request())
    found.take(request(who="another"))
    for _ in range(200):
        found.take(request("PUT"))
    with pytest.raises(LabFault):
        found.take(request("POST"))
