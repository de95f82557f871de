"""An HSM is created or undeleted only in the tenant of its subscription."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.hsm.create import CREATE
from drengine.actions.hsm.tenant import require_own_tenant
from drengine.actions.hsm.undelete import RECOVER_DELETED
from drengine.common.errors import GuardError, NotAuthorized
from drengine.runbook.types.findings import Severity

SIGNED_IN = "t"
OTHER_GROUP = "/subscriptions/other/resourceGroups/rg"


def azure(**tenants: str) -> Any:
    """Return a cloud in which only these subscriptions can be read."""

    async def tenant_of(subscription: str) -> str:
        if subscription not in tenants:
            raise NotAuthorized("AuthorizationFailed", status=403)
        return tenants[subscription]

    return SimpleNamespace(subscription=SimpleNamespace(tenant_of=tenant_of))


@pytest.mark.parametrize("action", [CREATE, RECOVER_DELETED])
def test_no_request_is_prepared_in_a_delegated_subscription(action):
    with pytest.raises(GuardError) as refusal:
        asyncio.run(action.before(context(azure(s="customer"))))
    assert refusal.value.hint.endswith("az login --tenant customer")


def test_the_subscription_counts_more_than_the_inventory():
    ctx = context(azure(s=SIGNED_IN.upper()), inventory={"hsm": {"tenant": "former"}})
    assert asyncio.run(require_own_tenant(ctx, "rg")) == ()


@pytest.mark.parametrize(
    ("action", "place"),
    [
        (CREATE, {"inputs": {"resource_group": OTHER_GROUP}}),
        (RECOVER_DELETED, {"plan": {"deleted": {"resource_group": OTHER_GROUP}}}),
    ],
)
def test_the_subscription_is_that_of_the_hsm_and_not_that_of_the_session(action, place):
    with pytest.raises(GuardError, match="customer"):
        asyncio.run(action.before(context(azure(s=SIGNED_IN, other="customer"), **place)))


def test_the_inventory_decides_if_the_subscription_cannot_be_read():
    same = context(azure(), inventory={"hsm": {"tenant": SIGNED_IN}})
    assert asyncio.run(require_own_tenant(same, "rg")) == ()
    with pytest.raises(GuardError) as refusal:
        asyncio.run(
            require_own_tenant(context(azure(), inventory={"hsm": {"tenant": "customer"}}), "rg")
        )
    assert refusal.value.hint.endswith("az login --tenant customer")


def test_an_unknown_tenant_only_warns():
    findings = asyncio.run(require_own_tenant(context(azure()), "rg"))
    assert [finding.severity for finding in findings] == [Severity.WARN]
