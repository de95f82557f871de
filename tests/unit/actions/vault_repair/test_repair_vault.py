"""A vault's repair sends what its gate has shown, once, and nothing else."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
from support.access_readings import NOW, with_key, with_reason, with_version
from support.fake_vault import FakeVault
from support.vault_readings import (
    USE,
    VAULT,
    VAULT_KID,
    deleted_vault,
    healthy_vault,
    with_azure_roles,
    with_failure,
    with_settings,
    with_unread_key,
    with_vault,
)

from drengine.actions.action import Absent, Busy, Present
from drengine.actions.hsm.grants import ROLE_SETTLE_MS
from drengine.actions.vault_repair import repair_vault
from drengine.common.errors import AzureError, NotAuthorized, Waiting
from drengine.driver.azure_failures import new_role_patience
from drengine.estate.access.reading import Barrier
from drengine.runbook.types.findings import Severity

(REPAIR,) = repair_vault.ACTIONS
POLICY = "/subscriptions/s/providers/Microsoft.Authorization/policyAssignments/tags"

WITH_OPERATOR = with_settings(healthy_vault(), policies={"own": USE, "me": {"keys": ["all"]}})
DISABLED = with_version(WITH_OPERATOR, enabled=False)
KEY_DELETED = with_key(WITH_OPERATOR, version=None, newest=None, purge_date="2027-04-01T00:00:00Z")
ONLY_SIGNS = with_key(WITH_OPERATOR, operations=("sign",))
NO_POLICY = with_settings(healthy_vault(), policies={})
NO_ROLE = with_azure_roles(healthy_vault())


@pytest.fixture(autouse=True)
def _read_the_fake(monkeypatch):
    monkeypatch.setattr(repair_vault, "read_chains", lambda ctx: ctx.cloud.vaults.read_chains())
    monkeypatch.setattr(repair_vault, "with_validations", AsyncMock(side_effect=lambda _, it: it))


async def send_batch(vault):
    """Send the next batch, and return the step's context after that."""
    ctx = vault.given(before=await REPAIR.before(vault.given()))
    await REPAIR.start(ctx)
    return ctx


@pytest.mark.parametrize(
    ("broken", "request_sent"),
    [
        (deleted_vault(), ("undelete", VAULT)),
        (NO_POLICY, ("policy", VAULT, "own")),
        (NO_ROLE, ("role", f"{VAULT}/keys/tde", "own")),
        (KEY_DELETED, ("recover", "tde")),
        (DISABLED, ("change", VAULT_KID, {"enabled": True})),
        (ONLY_SIGNS, ("operations", "tde", "a" * 32, ["sign", "wrapKey", "unwrapKey"])),
    ],
)
async def test_an_approved_cause_gets_one_request_and_counts_once_it_is_gone(broken, request_sent):
    vault = FakeVault(approved=broken)
    assert isinstance(await REPAIR.probe(vault.given()), Absent)
    ctx = await send_batch(vault)
    in_doubt = replace(ctx, is_in_doubt=True)
    assert vault.sent == [request_sent]
    assert (await REPAIR.verify(ctx)).findings[0].severity is Severity.BLOCK
    assert isinstance(await REPAIR.probe(in_doubt), Absent)

    vault.reading = WITH_OPERATOR
    verified = await REPAIR.verify(ctx)
    assert (verified.findings[0].severity, verified.more) == (Severity.OK, False)
    assert isinstance(await REPAIR.probe(in_doubt), Present)


async def test_a_cause_that_the_gate_did_not_show_is_not_sent_and_changes_the_gates_fact():
    vault = FakeVault(approved=NO_POLICY, now=DISABLED)
    verified = await REPAIR.verify(await send_batch(vault))
    assert vault.sent == []
    assert verified.more
    assert verified.outputs["repairs"]["changes"] == [
        {"vault_policy": "own"},
        {"change": VAULT_KID, "attributes": {"enabled": True}},
    ]


async def test_what_is_taken_away_again_after_its_repair_is_not_given_twice():
    vault = FakeVault(approved=NO_POLICY)
    ctx = await send_batch(vault)
    vault.reading = healthy_vault()
    later = vault.given(outputs={"step": (await REPAIR.verify(ctx)).outputs})
    vault.reading = NO_POLICY
    assert isinstance(await REPAIR.probe(later), Present)
    assert (await REPAIR.before(later))["causes"] == {}


async def test_an_expired_key_is_extended_first_and_only_until_the_approved_date():
    expired = with_version(DISABLED, exp=NOW - 1)
    a_day_later = replace(expired, read_ms=1000 * (NOW + 86_400))
    vault = FakeVault(approved=expired, now=a_day_later)
    await send_batch(vault)
    assert vault.sent == [("change", VAULT_KID, {"exp": NOW + 100 * 86_400})]


@pytest.mark.parametrize("meanwhile", [healthy_vault(), deleted_vault(at="2027-01-16T07:00:00Z")])
async def test_a_vault_that_was_recovered_or_deleted_again_meanwhile_gets_no_undelete(meanwhile):
    vault = FakeVault(approved=deleted_vault(at="2027-01-15T07:00:00Z"))
    ctx = vault.given(before=await REPAIR.before(vault.given()))
    vault.reading = meanwhile
    await REPAIR.start(ctx)
    assert vault.sent == []


async def test_a_vault_whose_state_is_unknown_gets_no_undelete():
    vault = FakeVault(approved=deleted_vault())
    ctx = vault.given(before=await REPAIR.before(vault.given()))
    vault.reading = with_vault(deleted_vault(), deleted=None, why_unknown="no response")
    with pytest.raises(AzureError) as caught:
        await REPAIR.start(ctx)
    assert (caught.value.transient, vault.sent) == (True, [])


@pytest.mark.parametrize(("message", "count"), [(f"denied by '{POLICY}'", 1), ("no role", 0)])
async def test_only_a_policys_refusal_gets_the_command_for_an_exemption(message, count):
    vault = FakeVault(approved=deleted_vault())
    vault.recover_vault = AsyncMock(side_effect=AzureError(message, status=403))
    with pytest.raises(AzureError) as caught:
        await send_batch(vault)
    assert len(caught.value.commands) == count
    for line in caught.value.commands:
        assert line.startswith("az policy exemption create")
        assert f"--policy-assignment {POLICY}" in line
        assert line in caught.value.hint


@pytest.mark.parametrize(
    ("broken", "advised"),
    [
        (deleted_vault(), "Microsoft.KeyVault/vaults/write"),
        (NO_POLICY, "Microsoft.KeyVault/vaults/accessPolicies/write"),
        (NO_ROLE, "Microsoft.Authorization/roleAssignments/write"),
        (with_version(healthy_vault(), enabled=False), "get, list, update"),
        (with_settings(KEY_DELETED, policies={"own": USE}), "get, list, recover"),
    ],
)
async def test_an_operator_who_may_only_read_waits_for_the_missing_permission(broken, advised):
    vault = FakeVault(approved=broken)
    vault.allowed = ("*/read",)
    with pytest.raises(Waiting) as wait:
        await REPAIR.probe(vault.given())
    assert advised in wait.value.hint


async def test_a_vault_whose_resource_group_was_deleted_waits_for_that_group():
    deleted = replace(deleted_vault().vault.deleted, lacks_group=True)
    vault = FakeVault(approved=with_vault(deleted_vault(), deleted=deleted))
    with pytest.raises(Waiting) as wait:
        await REPAIR.probe(vault.given())
    assert "az group create -n rg " in wait.value.hint


async def test_unreadable_permissions_do_not_delay_an_undelete():
    vault = FakeVault(approved=deleted_vault())
    vault.permissions = AsyncMock(side_effect=AzureError("refused", status=403))
    await send_batch(vault)
    assert vault.sent == [("undelete", VAULT)]


@pytest.mark.parametrize("barrier", list(Barrier))
async def test_the_operations_of_a_key_that_cannot_be_read_are_never_replaced(barrier):
    unread = with_unread_key(WITH_OPERATOR, barrier)
    vault = FakeVault(approved=with_reason(unread, "AkvKeyOperationNotAllowed", VAULT_KID))
    await send_batch(vault)
    assert vault.sent == []


async def test_a_refusal_after_a_change_is_awaited_and_then_the_key_must_be_read():
    unread = with_unread_key(healthy_vault(), Barrier.ROLE)
    refused = with_failure(unread, "AzureKeyVaultMissingPermissions")
    vault = FakeVault(approved=NO_POLICY, now=refused)
    assert isinstance(await REPAIR.probe(vault.given(intent_at_ms=1000, now_ms=2000)), Busy)
    with pytest.raises(Waiting) as wait:
        await REPAIR.probe(vault.given(intent_at_ms=1000, now_ms=1000 + ROLE_SETTLE_MS))
    assert "get, list, update" in wait.value.hint


async def test_the_refusal_for_a_certificates_key_is_not_taken_for_a_slow_role():
    vault = FakeVault(approved=KEY_DELETED)
    refusal = NotAuthorized("no", status=403, service_code="KeyManagedByKeyVault")
    vault.recover_key = AsyncMock(side_effect=refusal)
    with pytest.raises(AzureError) as raised:
        await send_batch(vault)
    assert new_role_patience(raised.value, Mock(), changed_ms=0, now_ms=1) == {}
