"""Who passes the firewall of a HSM, and that of a vault."""

from typing import Any

import pytest

from drengine.lab.hsm.network import Origin, require_access
from drengine.lab.http_messages import LabFault
from drengine.lab.store import Store

NETWORK = "/subscriptions/s/resourcegroups/g/providers/microsoft.network/virtualnetworks/v"
RULES = {
    "defaultAction": "Deny",
    "bypass": "AzureServices",
    "virtualNetworkRules": [{"id": f"{NETWORK}/subnets/sql"}],
}


def passes(store: Store, origin: Origin, **hsm: str) -> bool:
    found: dict[str, Any] = {"arm_id": "/a", **hsm}
    with store.transaction() as tx:
        tx.put(
            hsm.get("arm_kind", "arm.hsm"),
            "/a",
            {"resource": {"properties": {"networkAcls": RULES}}},
        )
        try:
            require_access(tx, found, origin)
        except LabFault:
            return False
    return True


@pytest.mark.parametrize(
    ("trusted", "private", "expected"),
    [(True, False, True), (False, False, False), (False, True, True)],
)
def test_instances_pass_as_trusted_service_or_by_a_private_endpoint(
    store: Store, *, trusted: bool, private: bool, expected: bool
) -> None:
    origin = Origin("192.0.2.1", network=NETWORK, private=private, trusted=trusted)
    assert passes(store, origin) is expected


def test_rules_for_virtual_networks_count_for_vaults_only(store: Store) -> None:
    origin = Origin("192.0.2.1", network=NETWORK)
    assert passes(store, origin, arm_kind="arm.vault")
    assert not passes(store, origin)
