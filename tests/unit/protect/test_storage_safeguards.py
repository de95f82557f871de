"""Which safeguards the accounts of the backups and the kit lack."""

import asyncio
import re
from types import SimpleNamespace

import pytest

from drengine.common.errors import NotAuthorized
from drengine.estate.azure_resources import StorageAccount
from drengine.protect.storage_safeguards import read_safeguards
from drengine.runbook.types.findings import Severity

GROUP = "/subscriptions/s/resourceGroups/prod"
HSM_ID = f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs/hsm"
INSIDE = f"{GROUP}/providers/Microsoft.Storage/storageAccounts/inside"
OUTSIDE = f"{GROUP}-backups/providers/Microsoft.Storage/storageAccounts/outside"
ON = {"enabled": True, "days": 365}
PROTECTED = {
    "deleteRetentionPolicy": ON,
    "containerDeleteRetentionPolicy": ON,
    "isVersioningEnabled": True,
}
UNVERSIONED = {**PROTECTED, "isVersioningEnabled": False}
REFUSED = NotAuthorized("no permission", status=403)


def url_of(account_id):
    return f"https://{account_id.rpartition('/')[2]}.blob.core.windows.net/backups"


def read(account_id, *, locks=(), settings=PROTECTED, account=None, addresses=None):
    async def storage_account(name):
        return StorageAccount(account_id, shuts_out=False) if account_id.endswith(name) else None

    async def get(resource):
        if resource == account_id:
            return {"id": account_id, "kind": "StorageV2", **(account or {})}
        if settings is REFUSED:
            raise REFUSED
        return {"properties": settings}

    async def children(_):
        if locks is REFUSED:
            raise REFUSED
        return [{"id": f"{scope}/providers/Microsoft.Authorization/locks/keep"} for scope in locks]

    cloud = SimpleNamespace(
        subscription=SimpleNamespace(storage_account=storage_account),
        resources=SimpleNamespace(get=get, children=children),
    )
    return asyncio.run(read_safeguards(cloud, HSM_ID, addresses or [url_of(account_id)]))


@pytest.mark.parametrize(
    ("account_id", "locks", "needs_lock"),
    [
        (INSIDE, [], True),
        (INSIDE, [HSM_ID], True),
        (INSIDE, [INSIDE.removesuffix("side")], True),
        (INSIDE, [INSIDE.upper()], False),
        (INSIDE, [GROUP], False),
        (INSIDE, ["/subscriptions/s"], False),
        (OUTSIDE, [], False),
    ],
)
def test_an_account_in_the_hsms_group_needs_a_lock_on_it_or_above(account_id, locks, needs_lock):
    rules = [risk.rule for risk in read(account_id, locks=locks).risks]
    assert rules == (["storage-lock"] if needs_lock else [])


@pytest.mark.parametrize(
    ("account", "settings", "enabled"),
    [
        ({}, PROTECTED, []),
        ({}, {}, ["delete-retention", "container-delete-retention", "versioning"]),
        ({}, {**PROTECTED, "deleteRetentionPolicy": {"enabled": False}}, ["delete-retention"]),
        ({}, UNVERSIONED, ["versioning"]),
        ({"properties": {"isHnsEnabled": True}}, UNVERSIONED, []),
        ({"kind": "Storage"}, UNVERSIONED, []),
    ],
)
def test_the_command_turns_on_only_what_is_off_and_azure_offers(account, settings, enabled):
    commands = " ".join(
        risk.command for risk in read(OUTSIDE, account=account, settings=settings).risks
    )
    assert re.findall(r"--enable-(\S+) true", commands) == enabled


@pytest.mark.parametrize(
    "failure", [{"locks": REFUSED}, {"settings": REFUSED}, {"addresses": [url_of("/unlisted")]}]
)
def test_what_is_unread_is_a_note_and_not_missing(failure):
    findings = read(INSIDE, **{"locks": [INSIDE], **failure}).list_findings()
    assert [finding.severity for finding in findings] == [Severity.INFO]


def test_an_account_is_reported_once_with_its_lock_last_and_a_folder_is_skipped():
    addresses = [url_of(INSIDE), url_of(INSIDE).replace("/backups", "/kit"), "/mnt/kit"]
    findings = read(INSIDE, settings={}, addresses=addresses).list_findings()
    assert [finding.rule for finding in findings] == ["storage-soft-delete", "storage-lock"]
