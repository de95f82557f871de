"""Backups that a loss takes with it, that are archived, or that only the HSM can reach."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import CONTAINER, context

from drengine.actions.action import Absent
from drengine.actions.backups.restore_in_place import discover_backup_before_restore
from drengine.actions.backups.survival import survival_findings
from drengine.actions.discovery import discover_backup
from drengine.actions.inventory.take_inventory import _list_backups
from drengine.actions.lookup.storage import (
    folder_facts,
    is_blocked_by_firewall,
    observe_storage_access,
    with_writable_container,
)
from drengine.actions.registry import REGISTRY
from drengine.actions.rules.hsm import backup_fits, target_backed_up
from drengine.azure.subscription import parse_storage_account
from drengine.common.errors import AzureError, InputError, NotAuthorized
from drengine.common.secret import Secret
from drengine.estate.azure_resources import BlobItem
from drengine.estate.backup_folders import recorded_folders, secondary_url, with_reported
from drengine.estate.consumers.key_users import KeyUsers
from drengine.runbook.types.findings import STOPS, Severity

ACCOUNT = "/subscriptions/s/resourceGroups/rg/providers/Microsoft.Storage/storageAccounts/acct"
OLD, NEW = "mhsm-source-2026111010120000", "mhsm-source-2026111110120000"
FIREWALL, NO_ROLE = "AuthorizationFailure", "AuthorizationPermissionMismatch"
NO_NAME, PRIVATE = "dns", {"publicNetworkAccess": "Disabled"}
SECONDARY, OTHER = secondary_url(CONTAINER), "https://other.blob.core.windows.net/backups"
SAS = "sr=c&sp=crdwl&se=2099-01-01&sig=x"


class World:
    """A storage account with two backups, in a tenant without anything else."""

    def __init__(self, *, refusal: str = "", archived: Any = (), **account: Any) -> None:
        self.refusal, self.archived = refusal, archived
        self.account = {"id": ACCOUNT, "location": "westeurope", **account}
        ports = ("storage", "hsms", "subscription", "sql", "consumers")
        self.cloud: Any = SimpleNamespace(**dict.fromkeys(ports, self))

    async def storage_account(self, _: str) -> Any:
        return parse_storage_account(self.account)

    async def list_folders(self, _: Any, prefix: str) -> list[str]:
        if self.refusal == NO_NAME:
            raise AzureError("listing: the name doesn't resolve", transient=True)
        if self.refusal:
            raise NotAuthorized("listing: 403", status=403, service_code=self.refusal)
        return [one for one in (OLD, NEW) if one.startswith(prefix)]

    async def list_blobs(self, target: Any, prefix: str) -> list[BlobItem]:
        folders = await self.list_folders(target, prefix.rstrip("/"))
        return [BlobItem(f"{one}/b", 9, "e", archived=one in self.archived) for one in folders]

    async def refusal_of_sas(self, *_: Any, **__: Any) -> str:
        return ""

    async def instances(self, *_: Any) -> list[Any]:
        return []

    all = subscriptions = instances

    async def using(self, *_: Any) -> KeyUsers:
        return KeyUsers((), ())


def checked(world: World, **more: Any) -> list[Any]:
    backups = asyncio.run(_list_backups(world.cloud, "source", CONTAINER, {}))
    inventory = {"hsm": {"name": "source", "location": "West Europe"}, "backups": backups, **more}
    return asyncio.run(survival_findings(context(world.cloud, inventory=inventory)))


def encrypted(vault: str, source: str = "Microsoft.Keyvault") -> World:
    key = {"keyvaulturi": f"https://{vault}.managedhsm.azure.net"}
    return World(properties={"encryption": {"keySource": source, "keyvaultproperties": key}})


def test_backups_under_the_hsms_own_key_stop_a_recovery():
    (found,) = checked(encrypted("Source"))
    assert found.facts == {STOPS: True}
    assert "acct is encrypted with a key of source" in found.message
    assert checked(encrypted("source-dr")) == []
    assert checked(encrypted("source", "Microsoft.Storage")) == []


def test_an_encryption_scope_of_the_backup_account_is_a_warning():
    ids = (f"{ACCOUNT}/encryptionScopes/ours", f"{ACCOUNT}2/encryptionScopes/other")
    (found,) = checked(World(), consumers=[{"id": one} for one in ids])
    assert (found.severity, found.facts) == (Severity.WARN, None)
    assert "(ours)" in found.message


@pytest.mark.parametrize(
    ("sku", "location", "count"),
    [
        ("Standard_LRS", "westeurope", 1),
        ("Standard_ZRS", "westeurope", 1),
        ("Standard_LRS", "northeurope", 0),
        ("Standard_GRS", "westeurope", 1),
        ("Standard_RAGZRS", "westeurope", 0),
    ],
)
def test_backups_only_in_the_hsms_region_are_a_finding(sku, location, count):
    found = checked(World(sku={"name": sku}, location=location))
    assert [f"{sku} in westeurope" in one.message for one in found] == [True] * count


@pytest.mark.parametrize(
    ("sku", "rule"), [("Standard_GZRS", "backup-failover"), ("Standard_ZRS", "backup-storage")]
)
def test_backups_that_a_failover_brings_back_have_their_own_rule(sku, rule):
    (finding,) = checked(World(sku={"name": sku}, location="westeurope"))
    assert finding.rule == rule


def test_an_account_that_failed_over_into_the_hsms_region_is_lost_with_it():
    moved = {"primaryLocation": "westeurope"}
    world = World(sku={"name": "Standard_LRS"}, location="northeurope", properties=moved)
    assert [(note.rule, note.severity) for note in checked(world)] == [
        ("backup-storage", Severity.WARN)
    ]


def test_a_private_account_s_secondary_endpoint_is_reported_as_not_checked():
    private = {"publicNetworkAccess": "Disabled"}
    (note,) = checked(World(sku={"name": "Standard_RAGRS"}, properties=private))
    assert note.severity is Severity.INFO
    assert "blob_secondary" in note.advice


def test_the_newest_backup_in_the_archive_stops_a_recovery_and_an_older_one_is_reported():
    (newest,), (older,) = checked(World(archived=[OLD, NEW])), checked(World(archived=[OLD]))
    assert (newest.severity, newest.facts) == (Severity.WARN, {STOPS: True})
    assert (older.severity, older.facts) == (Severity.INFO, None)
    assert f"--account-name acct -c backups --prefix {OLD}/ " in older.advice


def planned(world: World, folder: str, **more: Any) -> dict[str, Any]:
    ctx = context(world.cloud, inventory={"backups": [{"folder": OLD}, {"folder": NEW}]})
    values = {"source_hsm": "source", "folder": folder, "container_url": CONTAINER, **more}
    if world.refusal:
        values["inventory"] = ctx.inputs["inventory"]
    return asyncio.run(discover_backup(replace(ctx, values=values, secret=lambda _: Secret(SAS))))


def judged(world: World, plan: dict[str, Any]) -> Any:
    ctx: Any = context(world.cloud, plan={"backup": plan})
    return backup_fits({"backup-folder": asyncio.run(folder_facts(ctx, plan["folder"]))}, ctx)


def test_a_plan_names_an_archived_backup_and_rehydrating_it_changes_no_fact_of_a_gate():
    cold, hot = World(archived=[NEW]), World()
    (found,) = judged(cold, planned(cold, "latest"))
    assert (found.severity, "1 blob in the archive tier" in found.message) == (Severity.WARN, True)
    assert found.advice.endswith("--tier Hot --rehydrate-priority High")
    before, after = (asyncio.run(folder_facts(context(one.cloud), NEW)) for one in (cold, hot))
    assert before == after


@pytest.mark.parametrize(("then", "now"), [(FIREWALL, FIREWALL), (FIREWALL, ""), ("", FIREWALL)])
def test_a_named_folder_behind_a_firewall_is_a_warning(then, now):
    found = judged(World(refusal=now), planned(World(refusal=then), OLD))
    assert {one.severity for one in found} == {Severity.WARN}
    assert found[0].message.startswith(f"{OLD} was not listed")
    assert found[-1].message.endswith(f"latest {NEW}")


def test_a_folder_that_was_not_listed_for_the_plan_blocks_once_it_is_seen_to_be_missing():
    (found,) = judged(World(), planned(World(refusal=FIREWALL), "mhsm-source-2026111210120000"))
    assert (found.severity, found.message.endswith("is empty or gone")) == (Severity.BLOCK, True)


def test_behind_a_firewall_the_folder_must_be_named_and_be_the_sources():
    with pytest.raises(NotAuthorized) as refused:
        planned(World(refusal=FIREWALL), "latest")
    assert refused.value.hint.endswith(f"backup=FOLDER. The inventory's newest is {NEW}.")
    with pytest.raises(InputError, match="is not a backup of source"):
        planned(World(refusal=FIREWALL), "mhsm-source-dr-2026111110120000")


@pytest.mark.parametrize(("code", "more"), [(NO_ROLE, {}), (FIREWALL, {"storage_sas": "env:S"})])
def test_a_missing_role_and_a_sas_behind_a_firewall_are_still_refused(code, more):
    with pytest.raises(NotAuthorized):
        planned(World(refusal=code), NEW, **more)


def test_a_restore_point_behind_a_firewall_counts_by_its_job_and_is_taken_again_without_one():
    backup, folder = REGISTRY.actions["hsm.backup"], "mhsm-target-2026111810120000"
    ctx: Any = context(World(refusal=FIREWALL).cloud, outputs={"step": {"folder": folder}})
    verified = asyncio.run(backup.verify(ctx))
    assert verified.outputs == {"folder": folder, "taken_ms": ctx.now_ms}
    rule = target_backed_up({"target-backup": asyncio.run(folder_facts(ctx, folder))}, ctx)
    assert [one.severity for one in (*verified.findings, *rule)] == [Severity.WARN] * 2
    lost = replace(ctx, outputs={"step": {}}, intent_at_ms=ctx.now_ms)
    assert isinstance(asyncio.run(backup.probe(lost)), Absent)
    assert not asyncio.run(backup.verify(lost)).findings[0].holds


def test_an_inventory_behind_a_firewall_warns_and_lists_no_backup():
    notes: dict[str, str] = {}
    cloud = World(refusal=FIREWALL).cloud
    assert asyncio.run(_list_backups(cloud, "source", CONTAINER, notes)) is None
    assert [f"the backups in {CONTAINER} were not listed" in one for one in notes] == [True]


@pytest.mark.parametrize(
    ("allowed", "sas", "count"), [(False, SAS, 1), (False, f"{SAS}&skoid=me", 0), (None, SAS, 0)]
)
def test_a_sas_of_an_account_key_is_refused_where_shared_keys_are_off(allowed, sas, count):
    world = World(properties={"allowSharedKeyAccess": allowed})
    ctx = context(world.cloud, inputs={"storage_sas": sas})
    problems = asyncio.run(observe_storage_access(ctx))["problems"]
    assert ["allowSharedKeyAccess" in one for one in problems] == [True] * count


@pytest.mark.parametrize(
    ("properties", "url", "lost_region", "expected"),
    [
        (PRIVATE, CONTAINER, "", True),
        (PRIVATE, CONTAINER, "northeurope", True),
        ({}, CONTAINER, "", False),
        (PRIVATE, CONTAINER, "West Europe", False),
        ({**PRIVATE, "statusOfPrimary": "unavailable"}, CONTAINER, "", False),
        ({**PRIVATE, "statusOfPrimary": "unavailable"}, SECONDARY, "westeurope", True),
    ],
)
def test_no_connection_to_a_private_account_counts_as_its_firewall_unless_its_region_is_lost(
    properties, url, lost_region, expected
):
    cloud, error = World(properties=properties).cloud, AzureError("timed out", transient=True)
    assert asyncio.run(is_blocked_by_firewall(cloud, url, error, lost_region)) is expected
    assert not asyncio.run(
        is_blocked_by_firewall(cloud, url, AzureError("busy", status=503, transient=True))
    )


def test_a_plan_without_a_connection_takes_a_private_accounts_folder_or_names_the_secondary():
    assert planned(World(refusal=NO_NAME, properties=PRIVATE), NEW)["unlisted"] is True
    with pytest.raises(AzureError) as refused:
        planned(World(refusal=NO_NAME), NEW)
    assert "container_url=https://acct-secondary.blob" in refused.value.hint


def test_a_plan_refuses_a_secondary_without_a_container_for_the_restore_point():
    with pytest.raises(InputError, match="read-only secondary") as refused:
        planned(World(), NEW, container_url=SECONDARY)
    assert "--input target_container_url=" in refused.value.hint


def test_a_given_sas_is_never_sent_to_the_other_container():
    inputs = {"storage_sas": "env:S", "target_container_url": OTHER}
    there = with_writable_container(context(None, inputs=inputs)).inputs
    assert (there["container_url"], there["storage_sas"]) == (OTHER, "mint:user-delegation")
    same = with_writable_container(
        context(None, inputs={**inputs, "target_container_url": f"{CONTAINER}/"})
    )
    assert same.inputs["storage_sas"] == "env:S"


def test_a_rollback_behind_a_firewall_needs_only_the_folders_name():
    values = {"source_hsm": "source", "container_url": CONTAINER}
    values["restored_at"] = "2026-11-12T00:00:00Z"
    ctx = context(World(refusal=FIREWALL).cloud, values={**values, "folder": NEW})
    found = asyncio.run(discover_backup_before_restore(ctx))
    assert (found["folder"], found["unlisted"]) == (NEW, True)
    with pytest.raises(NotAuthorized) as refused:
        asyncio.run(
            discover_backup_before_restore(replace(ctx, values={**values, "folder": "latest"}))
        )
    assert "--input backup=FOLDER" in refused.value.hint


def test_reported_folders_are_recorded_only_where_the_container_was_not_listed():
    listed = {"backups": [], "backup_container": {"url": CONTAINER, "listed": True}}
    assert with_reported(listed, CONTAINER, [NEW]) == listed
    unlisted = with_reported({"backups": []}, CONTAINER, [NEW, OLD])
    assert (unlisted["backups"], unlisted["backup_container"]["listed"]) == ([], False)
    assert recorded_folders(unlisted) == [OLD, NEW]
