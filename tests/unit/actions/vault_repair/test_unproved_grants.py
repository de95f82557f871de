"""No consumer gets access unnamed, and a grant without proof says why that matters."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest
from support.access_readings import healthy, with_reason, with_roles
from support.fake_vault import FakeVault
from support.gate_risks import TERMINAL
from support.snapshots import screen_text
from support.vault_readings import USE, VAULT_KID, deleted_vault, healthy_vault, with_settings

from drengine.actions.rules.vault_repair import vault_repair
from drengine.actions.vault_repair import diagnose_vault, vault_tasks
from drengine.cli.decisions.request_text import render_request
from drengine.engine.trust.approval import Asked
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reading import ConsumerAccess, RecordedAccess
from drengine.estate.access.unproved_grants import WHY_IT_MATTERS, list_unproved_consumers
from drengine.estate.azure_resources import KeyIdentity
from drengine.estate.consumers.kinds import STORAGE_ACCOUNT
from drengine.estate.recovery.purpose import DIAGNOSES_VAULT, REPAIRS_VAULT
from drengine.runs.decisions.offline import RequestFile

OWN, OTHER = (f"00000000-0000-0000-0000-00000000000{number}" for number in (1, 2))
MISSING_PERMISSIONS = "AzureKeyVaultMissingPermissions"
OWN_NAMES = [f"storage{number:02}" for number in range(15)]


def with_accounts(reading):
    """Add 15 storage accounts, and one in another subscription whose name sorts last."""

    def account(name, subscription):
        resource = replace(
            reading.consumers[0].resource,
            id=f"/subscriptions/{subscription}/resourceGroups/rg/providers/{STORAGE_ACCOUNT}/{name}",
            type=STORAGE_ACCOUNT,
            name=name,
            principals=(f"id-{name}",),
            identity=KeyIdentity(f"id-{name}"),
        )
        return ConsumerAccess(resource)

    accounts = [*(account(name, OWN) for name in OWN_NAMES), account("zrevoked", OTHER)]
    return replace(reading, consumers=(*reading.consumers, *accounts))


LOCKED_OUT = with_accounts(with_reason(healthy_vault(), MISSING_PERMISSIONS, key=VAULT_KID))
WITH_DEPLOYER = with_settings(LOCKED_OUT, policies={"deployer": USE})
WITHOUT_POLICIES = with_settings(LOCKED_OUT, policies={})
DELETED = with_accounts(deleted_vault())


def summarize(reading):
    ctx = FakeVault(approved=reading).given()
    return ctx, asyncio.run(diagnose_vault._summarize(ctx, reading))


@pytest.mark.parametrize(
    ("reading", "unproved"),
    [
        (WITH_DEPLOYER, ["zrevoked", *OWN_NAMES]),
        (WITHOUT_POLICIES, ["zrevoked"]),
        (DELETED, ["zrevoked", "shop", *OWN_NAMES]),
    ],
    ids=["a group may give access", "no group can", "the vault was deleted"],
)
def test_a_full_screen_names_everyone_and_first_the_grant_of_another_subscription(
    reading, unproved
):
    ctx, outputs = summarize(reading)
    findings = [row.to_json() for row in vault_repair({"vault-state": outputs["state"]}, ctx)]
    facts = {"vault-repairs": outputs["repairs"]}
    asked = Asked("r-1", "", "incident", True, "approve-access", 1, "", "", facts)
    request = RequestFile(asked, {"facts": facts, "findings": findings})
    screen = " ".join(screen_text(render_request(request, TERMINAL)).split())

    assert [name for name, _ in outputs["state"]["unproved_grants"]] == unproved
    assert outputs["repairs"]["consumers"][0] == "zrevoked"
    assert f"zrevoked (subscription {OTHER})" in screen
    assert WHY_IT_MATTERS in screen
    assert [name for name in ("shop", *OWN_NAMES) if name not in screen] == []


def test_the_only_lost_grant_of_the_vaults_own_subscription_gets_no_warning():
    _, outputs = summarize(with_settings(healthy_vault(), policies={}))

    assert "unproved_grants" not in outputs["state"]


def test_a_run_of_an_earlier_release_still_warns_of_the_names_that_it_stored():
    ctx, outputs = summarize(WITH_DEPLOYER)
    del outputs["state"]["unproved_grants"]

    warning, *_ = vault_repair({"vault-state": outputs["state"]}, ctx)

    assert "zrevoked" in warning.message


@pytest.mark.parametrize("is_recorded", [False, True])
def test_in_an_hsm_only_a_role_that_no_inventory_has_is_unproved(is_recorded):
    reading = with_accounts(with_roles(healthy()))
    roles = [replace(reading.recorded.roles[0], principal="id-zrevoked")] if is_recorded else []
    reading = replace(reading, recorded=RecordedAccess("2027-01-14", roles=tuple(roles)))

    unproved = list_unproved_consumers(reading, diagnose(reading))

    assert [consumer.name for consumer in unproved] == ([] if is_recorded else ["zrevoked"])


def test_the_code_task_keeps_no_grant_that_another_task_may_remove():
    ctx, outputs = summarize(WITHOUT_POLICIES)
    sent = {name: {"vault_policy": name} for name in ("own", "id-zrevoked")}
    steps = {DIAGNOSES_VAULT: outputs, REPAIRS_VAULT: {"sent": sent}}
    ctx.by_action.update({name: SimpleNamespace(outputs=row) for name, row in steps.items()})
    ctx.plan["key_vault"].update(stopped=[], gaps=[])

    check, code = vault_tasks.list_tasks(ctx, WITHOUT_POLICIES, [])

    assert OTHER in check.text
    assert "id-zrevoked" in check.command
    keeps, _, later = code.text.partition(". Add")
    assert ("shop" in keeps, "zrevoked" in keeps, "zrevoked" in later) == (True, False, True)
