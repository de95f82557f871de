"""An HSM gets its source's audit log, Azure roles, locks, identities and retention."""

import asyncio
import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import CONTAINER, context, ours

from drengine.actions.follow_up.manual_tasks import PEOPLE_WORK
from drengine.actions.follow_up.restore_resources import survey
from drengine.actions.hsm.create import CREATE, new_hsm
from drengine.actions.inventory.read_settings import read_backup_account, read_extensions
from drengine.actions.registry import REGISTRY
from drengine.azure.subscription import parse_storage_account
from drengine.common.canonical_json import sha256_hex
from drengine.common.errors import AzureError
from drengine.driver.rule_checks import check_rules
from drengine.estate.azure_resources import Permission
from drengine.estate.complete_inventory import with_earlier
from drengine.estate.recovery.follow_up import item_id
from drengine.estate.recovery.missing_resources import Next
from drengine.runbook.types.findings import Severity
from drengine.runs.plans.follow_up import _with_earlier_safeguards
from drengine.runs.plans.make_plan import load_runbook, with_recorded_retention

GROUP = "/subscriptions/s/resourceGroups/rg"
HSM = f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs/target"
WORKSPACE = f"{GROUP}/providers/Microsoft.OperationalInsights/workspaces/central"
IDENTITIES = f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities"
LOGS = f"{HSM}/providers/Microsoft.Insights/diagnosticSettings"
ROLES = f"{HSM}/providers/Microsoft.Authorization/roleAssignments"
LOCKS = f"{HSM}/providers/Microsoft.Authorization/locks"
READER = "/providers/Microsoft.Authorization/roleDefinitions/acdd72a7-3385-48ef-bd42-f606fba81ae7"
TEAM = "11111111-2222-4333-8444-555555555555"
AUDIT = {"workspaceId": WORKSPACE, "logs": [{"category": "AuditEvent", "enabled": True}]}
ROLE = {"roleDefinitionId": READER, "principalId": TEAM, "principalType": "Group"}
CONDITION = {"condition": "@Resource[name] StringEquals 'a'", "conditionVersion": "2.0"}
KEEP = {"level": "CanNotDelete"}
RECORDED = {
    "diagnostic_settings": [{"name": "audit", "properties": AUDIT}],
    "azure_roles": [{"properties": ROLE | CONDITION}],
    "locks": [{"name": "keep", "properties": KEEP}],
}
REFUSED = AzureError("refused", status=403)


class Azure:
    """Properties by resource id. A list has all of a type, as if the others were inherited."""

    def __init__(self, held: Any = None, lacks: str = "", unreadable: str = "-") -> None:
        self.held, self.lacks, self.unreadable = held or {}, lacks, unreadable
        self.resources = self.subscription = self.hsms = self

    async def get(self, _: str, name: str = "") -> Any:
        return ours(id=HSM) if name else {"properties": {"roleName": "Reader"}}

    async def children(self, path: str) -> Any:
        if path.endswith(self.unreadable):
            raise REFUSED
        kind = path.rpartition("/providers/")[2]
        return [
            {"id": key, "name": key.rpartition("/")[2], "properties": own}
            for key, own in self.held.items()
            if f"/{kind}/" in key
        ]

    async def principal_of(self, identity: str) -> str | None:
        return None if identity.endswith("/gone") else "principal"

    async def create_hsm(self, new: Any) -> Any:
        return new

    async def permissions(self, scope: str) -> Any:
        return [Permission(("*",), ("*" if scope.endswith("/foreign") else self.lacks,))]

    async def locks(self, _: str) -> Any:
        return []

    deny_assignments = locks


def changes(kind: str, azure: Azure, **members: Any) -> Any:
    return asyncio.run(survey(context(azure, inventory=RECORDED | members), kind)).changes


def recorded(azure: Any) -> tuple[Any, list[str]]:
    notes: dict[str, str] = {}
    return asyncio.run(read_extensions(azure, HSM, notes)), list(notes)


def test_the_inventory_has_the_hsms_own_and_neither_inherited_nor_temporary_ones():
    schedule = {"originRoleAssignmentId": f"{ROLES}/pim", "endDateTime": "2026-12-01T08:00:00Z"}
    held = {
        f"{LOGS}/audit": {**AUDIT, "metrics": [{"category": "AllMetrics", "enabled": False}]},
        f"{ROLES}/a": {**ROLE, **CONDITION, "createdBy": "someone"},
        f"{ROLES}/pim": ROLE,
        f"{HSM}/providers/Microsoft.Authorization/roleAssignmentScheduleInstances/x": schedule,
        f"{GROUP}/providers/Microsoft.Authorization/roleAssignments/b": ROLE,
        f"{LOCKS}/keep": KEEP,
        f"{GROUP}/providers/Microsoft.Authorization/locks/group": KEEP,
    }
    assert recorded(Azure(held)) == ({**RECORDED, "is_locked_above": True}, [])


def test_a_kind_that_cannot_be_read_is_recorded_as_unknown_and_reported():
    assert recorded(Azure(unreadable="/locks")) == (
        {"diagnostic_settings": [], "azure_roles": [], "locks": None},
        ["the HSM's locks are not recorded: refused"],
    )


def test_the_inventory_has_region_redundancy_and_key_of_the_backup_account():
    async def storage_account(name: str) -> Any:
        key = {"keyvaulturi": "https://v", "keyname": "k"}
        own = {"encryption": {"keySource": "Microsoft.Keyvault", "keyvaultproperties": key}}
        doc = {"id": name, "location": "westeurope", "sku": {"name": "Standard_GRS"}}
        return parse_storage_account({**doc, "properties": own})

    cloud: Any = SimpleNamespace(subscription=SimpleNamespace(storage_account=storage_account))
    found = asyncio.run(read_backup_account(cloud, CONTAINER, {}))["backup_account"]
    assert list(found.values()) == ["acct", "westeurope", "Standard_GRS", "https://v", "k"]


@pytest.mark.parametrize(
    ("kind", "parent", "body", "named"),
    [
        ("diagnostics", LOGS, AUDIT, f"sends AuditEvent to {WORKSPACE}"),
        (
            "azure-roles",
            ROLES,
            ROLE | CONDITION | {"roleDefinitionId": f"/subscriptions/s{READER}"},
            f"Reader on the HSM for {TEAM} (Group), with the condition @Resource",
        ),
        ("locks", LOCKS, KEEP, "CanNotDelete lock keep"),
    ],
)
def test_a_missing_one_is_created_on_the_target_once(kind, parent, body, named):
    (change,) = changes(kind, Azure())
    assert (change.next, change.id.rpartition("/")[0]) == (Next.PUT, parent)
    assert change.body == {"properties": body}
    assert named in change.title
    (again,) = changes(kind, Azure({change.id: body}))
    assert (again.id, again.next) == (change.id, Next.NOTHING)


@pytest.mark.parametrize(
    ("kind", "held", "expected"),
    [
        (
            "diagnostics",
            {f"{LOGS}/policy": AUDIT | {"logs": [{"categoryGroup": "allLogs", "enabled": True}]}},
            Next.NOTHING,
        ),
        ("diagnostics", {f"{LOGS}/other": AUDIT | {"workspaceId": f"{WORKSPACE}2"}}, Next.PUT),
        ("diagnostics", {f"{LOGS}/audit": AUDIT | {"workspaceId": f"{WORKSPACE}2"}}, Next.PEOPLE),
        ("diagnostics", {f"{LOGS}/audit": AUDIT | {"logs": []}}, Next.PEOPLE),
        ("azure-roles", {f"{ROLES}/other": ROLE | CONDITION}, Next.NOTHING),
        ("azure-roles", {f"{ROLES}/other": ROLE}, Next.PEOPLE),
        ("locks", {f"{LOCKS}/other": {"level": "ReadOnly"}}, Next.NOTHING),
    ],
)
def test_an_equal_one_counts_under_any_name_and_a_different_one_is_kept(kind, held, expected):
    assert [one.next for one in changes(kind, Azure(held))] == [expected]


def test_a_read_only_lock_is_a_manual_task_because_it_would_block_the_other_tasks():
    locks = [{"name": "freeze", "properties": {"level": "ReadOnly"}}]
    (change,) = changes("locks", Azure({f"{LOCKS}/keep": KEEP}), locks=locks)
    assert change.next is Next.PEOPLE
    assert change.commands == (
        f"az lock create -n freeze --lock-type ReadOnly --resource {HSM} --subscription s",
    )


@pytest.mark.parametrize(
    "entry",
    [
        {"name": "../../../other", "properties": AUDIT},
        {"name": "audit", "properties": AUDIT | {"workspaceId": "central"}},
        {"name": "audit"},
        "audit",
    ],
)
def test_an_invalid_entry_is_reported_and_never_sent(entry):
    (change,) = changes("diagnostics", Azure(), diagnostic_settings=[entry])
    assert (change.next, change.body, change.commands) == (Next.PEOPLE, {}, ())


def test_what_cannot_be_read_is_not_created():
    (change,) = changes("locks", Azure(unreadable="/locks"))
    assert (change.next, change.why) == (Next.PEOPLE, "it can't be read: refused")


def test_the_closing_task_has_the_recorded_workspace_until_the_setting_exists():
    task = {"who": "Ann", "do": "log", "command": "WORKSPACE_ID", "check": "diagnostic-settings"}

    def left(azure: Azure) -> Any:
        ctx = context(azure, inventory=RECORDED, values={"work": [task]})
        return asyncio.run(PEOPLE_WORK.verify(ctx)).outputs["work_left"]

    (line,) = left(Azure())
    assert f"create -n audit --resource {HSM} --workspace {WORKSPACE} --logs" in line
    assert left(Azure({f"{LOGS}/audit": AUDIT})) == []


ACCOUNT = f"{GROUP}/providers/Microsoft.Storage/storageAccounts/logs"
HUB_RULE = f"{GROUP}/providers/Microsoft.EventHub/namespaces/logs/authorizationRules/send"
TO_ACCOUNT = {"storageAccountId": ACCOUNT, "logs": AUDIT["logs"]}
TO_HUB = {"eventHubAuthorizationRuleId": HUB_RULE, "eventHubName": "hsm", "logs": AUDIT["logs"]}


def log_changes(azure: Azure, properties: Any, region: str = "westeurope") -> Any:
    """Compare one setting of an HSM in `region` with the target, which is in northeurope."""
    settings = [{"name": "audit", "properties": properties}]
    source = {"name": "source", "location": region}
    return changes("diagnostics", azure, hsm=source, diagnostic_settings=settings)


@pytest.mark.parametrize(
    ("properties", "options"),
    [
        (TO_ACCOUNT, "--storage-account STORAGE_ACCOUNT_ID"),
        (TO_HUB, "--event-hub-rule EVENT_HUB_RULE_ID --event-hub EVENT_HUB_NAME"),
    ],
)
def test_a_log_destination_in_another_region_is_a_task_for_a_new_destination(properties, options):
    (change,) = log_changes(Azure(), properties)
    assert change.next is Next.PEOPLE
    assert change.why.endswith("in westeurope; choose a destination in northeurope")
    assert options in change.commands[0]
    assert [one.next for one in log_changes(Azure(), properties, "North Europe")] == [Next.PUT]


@pytest.mark.parametrize(
    ("present", "region", "expected"),
    [
        (TO_ACCOUNT | {"storageAccountId": f"{ACCOUNT}2"}, "westeurope", Next.NOTHING),
        (TO_ACCOUNT | {"storageAccountId": f"{ACCOUNT}2"}, "northeurope", Next.PUT),
        (TO_ACCOUNT | {"logs": []}, "westeurope", Next.PEOPLE),
        (AUDIT, "westeurope", Next.PEOPLE),
    ],
)
def test_across_regions_any_destination_of_the_kind_counts(present, region, expected):
    (change,) = log_changes(Azure({f"{LOGS}/own": present}), TO_ACCOUNT, region)
    assert change.next is expected


def test_the_task_for_another_region_does_not_overwrite_a_setting():
    (change,) = log_changes(Azure({f"{LOGS}/audit": AUDIT}), TO_ACCOUNT)
    assert "create -n audit-northeurope " in change.commands[0]


def test_the_workspace_gets_the_log_although_the_storage_account_cannot():
    workspace, account = log_changes(Azure(), AUDIT | TO_ACCOUNT)
    assert (workspace.next, workspace.body) == (Next.PUT, {"properties": AUDIT})
    assert (account.next, account.id) == (Next.PEOPLE, f"{LOGS}/audit-northeurope")


def test_a_setting_from_before_an_earlier_loss_keeps_its_region():
    settings = [{"name": "audit", "properties": TO_ACCOUNT}]
    first = {"hsm": {"location": "westeurope"}, "diagnostic_settings": settings}
    merged = with_earlier({"hsm": {"name": "source", "location": "northeurope"}}, first)
    assert [one.next for one in changes("diagnostics", Azure(), **merged)] == [Next.PEOPLE]


def test_the_task_for_roles_of_deleted_principals_leaves_them_all_out():
    roles = [{"properties": ROLE | {"principalId": f"{TEAM[:-1]}{n}"}} for n in range(3)]
    first, second, third = changes("azure-roles", Azure(), azure_roles=roles)
    refused = dict.fromkeys((first.id, second.id), "answered 400 PrincipalNotFound: not there")
    plan = {"recovery": {"run": "r-1"}, "changes": {"accepted": [{"id": "locks-0"}]}}
    outputs = {"azure-roles": {"given_up": refused}}
    ctx = context(Azure(), inventory={"azure_roles": roles}, plan=plan, outputs=outputs)
    task, _, untried = asyncio.run(survey(ctx, "azure-roles")).changes
    ids = ",".join(sorted(item_id("azure-roles", change) for change in (first, second)))
    assert task.why.startswith("the principal no longer exists")
    assert f"--input recovery=r-1 --input accept_missing={ids},locks-0 " in task.commands[0]
    assert untried == third


def planned(azure: Azure, identity: str, **inputs: Any) -> Any:
    ids = [f"{IDENTITIES}/{name}" for name in ("backup", "foreign", "gone", "second")]
    hsm = {"name": "source", "identities": ids, "soft_delete_days": 30}
    ctx = context(azure, inventory={**RECORDED, "hsm": hsm}, inputs=inputs)
    values = {"inventory": ctx.inputs["inventory"], "identity": f"{IDENTITIES}/{identity}"}
    like = asyncio.run(REGISTRY.discoverers["hsm.like_source"](replace(ctx, values=values)))
    place = {"name": "target", "resource_group": "rg", "location": "westeurope"}
    return replace(ctx, plan={"like": like}, values={**place, "identity": values["identity"]})


def shown(ctx: Any) -> list[tuple[bool, str]]:
    findings = asyncio.run(check_rules(REGISTRY, ctx, ["like-source"]))
    assert all(one.holds for one in findings)
    return [
        (x.severity is Severity.WARN, x.message.replace(f"{IDENTITIES}/", "")) for x in findings
    ]


def test_the_first_gate_shows_what_the_new_hsm_gets_and_what_it_does_not():
    assign = "Microsoft.ManagedIdentity/userAssignedIdentities/assign/action"
    log = f"the diagnostic setting audit, which sends AuditEvent to {WORKSPACE}"
    assert shown(planned(Azure(), "backup")) == [
        (False, "target gets a soft-delete retention of 30 days, like its source"),
        (False, "target gets its source's identity second"),
        (True, f"target doesn't get its source's identity foreign: {assign} is missing on it"),
        (True, "target doesn't get its source's identity gone: it no longer exists"),
        (False, f"before the security domain is uploaded, target gets {log}"),
    ]


def test_another_retention_and_a_missing_permission_on_the_workspace_only_warn():
    action = "Microsoft.OperationalInsights/workspaces/sharedKeys/action"
    first, *_, last = shown(planned(Azure(lacks=action), "backup", soft_delete_days=90))
    assert first == (True, "target gets a soft-delete retention of 90 days, and its source had 30")
    assert last[0]
    assert last[1].endswith("/workspaces/central")
    assert f"lacks the permission {action} on /subscriptions/" in last[1]


def test_a_new_storage_identity_is_the_only_one_so_that_backups_use_it():
    assert planned(Azure(), "new").plan["like"]["identities"] == []


def test_an_identity_that_was_deleted_after_the_plan_does_not_stop_the_creation():
    ctx = planned(Azure(), "backup")
    further = [f"{IDENTITIES}/gone", f"{IDENTITIES}/second"]
    ctx = replace(ctx, values={**ctx.values, "further_identities": further})
    sent: Any = asyncio.run(CREATE.start(ctx))
    assert sent.identities == (f"{IDENTITIES}/backup", f"{IDENTITIES}/second")


def test_a_step_without_a_retention_takes_the_sources():
    assert new_hsm(planned(Azure(), "backup")).soft_delete_days == 30


@pytest.mark.parametrize(
    ("days", "given", "expected"), [(30, {}, 30), (30, {"soft_delete_days": 90}, 90), (3, {}, None)]
)
def test_a_plan_takes_a_valid_recorded_retention_unless_one_is_given(
    tmp_path, days, given, expected
):
    file = tmp_path / "inventory.json"
    doc = {"schema": "drengine/inventory/v1", "keys": [], "hsm": {"soft_delete_days": days}}
    file.write_text(json.dumps(doc))
    store: Any = SimpleNamespace(put_object=sha256_hex, get_object=lambda _: file.read_bytes())
    runbook, _ = load_runbook("mhsm-full-recovery")
    inputs = with_recorded_retention(store, runbook, {"inventory": str(file), **given})
    assert inputs.get("soft_delete_days") == expected


def test_the_hsm_gets_the_tags_of_an_earlier_inventory_except_those_of_drengine():
    earlier = {"hsm": {"tags": {"cost-center": "1", "team": "a", "drengine-run": "r-1"}}}
    merged = with_earlier({"hsm": {"tags": {"team": "b"}}}, earlier)
    assert merged["hsm"]["tags"] == {"cost-center": "1", "team": "b"}


@pytest.mark.parametrize("order", [1, -1])
def test_a_second_outage_does_not_make_an_opened_firewall_the_one_to_restore(order):
    rules = {"defaultAction": "Deny", "ipRules": [{"value": "203.0.113.10/32"}]}
    opened = {"hsm": {"public_access": "Enabled", "network": rules}}
    closed = {"hsm": {"public_access": "Disabled", "network": {"defaultAction": "Deny"}}}
    merged = _with_earlier_safeguards(*[opened, closed][::order])
    assert merged["hsm"] == {**closed["hsm"], "regions": []}
