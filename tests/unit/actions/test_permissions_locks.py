"""Which locks and deny assignments refuse a step, and what a plan says about them."""

import asyncio
import base64
import json
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.permissions import (
    operator_findings,
    refused_by,
    required_permissions,
    restriction_findings,
)
from drengine.actions.registry import CATALOGUE, REGISTRY
from drengine.azure.auth import AzureSession
from drengine.azure.subscription import parse_deny_assignment, parse_lock
from drengine.common.errors import NotAuthorized
from drengine.driver.rule_checks import check_rules
from drengine.estate.azure_permissions import EVERYONE
from drengine.estate.azure_resources import Permission
from drengine.estate.consumers.kinds import DISK_SET
from drengine.host.runbooks.library import Library
from drengine.runbook.types.findings import Severity, warn

SUBSCRIPTION = "/subscriptions/s"
GROUP = f"{SUBSCRIPTION}/resourceGroups/rg"
INSTANCE = f"{SUBSCRIPTION}/resourceGroups/sql/providers/Microsoft.Sql/managedInstances/mi"
IDENTITY = f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/i"
CREATE = "Microsoft.KeyVault/managedHSMs/write"
ASSIGN = "Microsoft.ManagedIdentity/userAssignedIdentities/assign/action"
KEYS = "Microsoft.Sql/managedInstances/keys/write"
PROTECTOR = "Microsoft.Sql/managedInstances/encryptionProtector/write"
CHECK = "Microsoft.Sql/managedInstances/reevaluateInaccessibleDatabaseState/action"
WANTED = {
    SUBSCRIPTION: ("Microsoft.KeyVault/deletedManagedHsms/read",),
    GROUP: (CREATE,),
    IDENTITY: (ASSIGN,),
    INSTANCE: (KEYS, PROTECTOR, CHECK),
}
LIBRARY = Library(CATALOGUE)


def lock(scope: str, level: str = "ReadOnly") -> Any:
    own = f"{scope}/providers/Microsoft.Authorization/locks/keep"
    return parse_lock({"id": own, "name": "keep", "properties": {"level": level}})


def deny(scope: str, **more: Any) -> Any:
    own = {
        "denyAssignmentName": "stack",
        "scope": scope,
        "permissions": [{"actions": ["*"], "notActions": ["*/read"]}],
        "principals": [{"id": EVERYONE}],
    }
    return parse_deny_assignment({"id": f"{scope}/d", "properties": own | more})


CASES = {
    "an instance": (lock(INSTANCE.upper()), [KEYS, PROTECTOR, CHECK]),
    "an id that az wrote": (lock(INSTANCE.replace("Sql/", "Sql//")), [KEYS, PROTECTOR, CHECK]),
    "the target's group": (lock(GROUP), [CREATE]),
    "the subscription": (lock(SUBSCRIPTION), [CREATE, KEYS, PROTECTOR, CHECK]),
    "only deletes": (lock(SUBSCRIPTION, "CanNotDelete"), []),
    "a name that begins alike": (lock(INSTANCE[:-1]), []),
    "a neighbour of the target": (lock(IDENTITY), []),
    "a database": (lock(f"{INSTANCE}/databases/db"), []),
    "the protector": (deny(f"{INSTANCE}/encryptionProtector/current"), [PROTECTOR]),
    "no child scopes": (deny(INSTANCE, doNotApplyToChildScopes=True), [CHECK]),
    "only the group itself": (deny(GROUP, doNotApplyToChildScopes=True), []),
    "a management group": (
        deny("/providers/Microsoft.Management/managementGroups/all"),
        [CREATE, ASSIGN, KEYS, PROTECTOR, CHECK],
    ),
    "this principal excluded": (deny(GROUP, excludePrincipals=[{"id": "ME"}]), []),
    "another excluded": (deny(GROUP, excludePrincipals=[{"id": "ann"}]), [CREATE, ASSIGN]),
    "another denied": (deny(GROUP, principals=[{"id": "ann"}]), []),
    "this principal denied": (deny(GROUP, principals=[{"id": "me"}]), [CREATE, ASSIGN]),
}


@pytest.mark.parametrize(("restriction", "actions"), CASES.values(), ids=CASES)
def test_a_restriction_refuses_the_actions_that_it_reaches(restriction, actions):
    assert [action for _, action in refused_by(restriction, WANTED, {"me"})] == actions


def test_a_lock_without_a_level_is_no_restriction():
    assert lock(GROUP, "NotSpecified") is None


class Azure:
    """A cloud whose operator has every role, except on the scopes in `closed`."""

    def __init__(self, locks: Any = (), denials: Any = (), groups: Any = (), closed: Any = ()):
        self._locks, self._denials, self._groups, self._closed = locks, denials, groups, closed
        self.subscription = self.identity = self.sql = self
        self.listed: list[str] = []
        self.sign_in: Any = ()

    async def permissions(self, scope: str) -> list[Permission]:
        return [] if scope.startswith(tuple(self._closed)) else [Permission(("*",))]

    async def locks(self, subscription: str) -> Any:
        self.listed.append(subscription)
        if isinstance(self._locks, Exception):
            raise self._locks
        return self._locks

    async def deny_assignments(self, _: str) -> Any:
        return self._denials

    async def warnings(self) -> Any:
        return self.sign_in

    async def groups(self) -> Any:
        return self._groups

    async def instances(self) -> Any:
        return ()

    def judge(self, rule: str, runbook: str, **plan: Any) -> Any:
        steps = LIBRARY.by_name(runbook).steps
        specs = [REGISTRY.specs[step.action] for step in steps if step.action]
        ctx = context(self, plan=plan, steps=steps, planned_actions=lambda: specs)
        return asyncio.run(check_rules(REGISTRY, ctx, [rule]))


def test_a_plan_names_the_lock_of_one_instance_among_many_from_one_list():
    azure = Azure([lock(f"{INSTANCE}7")])
    groups = [{"members": [{"id": f"{INSTANCE}{number}"}]} for number in range(100)]
    (finding,) = azure.judge("rights", "sqlmi-repoint-group", groups=groups)
    assert finding.severity is Severity.WARN
    assert finding.message.startswith(f"the ReadOnly lock 'keep' on {INSTANCE}7 refuses {KEYS}")
    assert f"az lock delete --ids {lock(f'{INSTANCE}7').id} " in finding.advice
    assert azure.listed == ["s"]


@pytest.mark.parametrize(
    ("runbook", "severity"),
    [
        ("mhsm-rehearsal", Severity.BLOCK),
        ("mhsm-practice", Severity.BLOCK),
        ("mhsm-standby-build", Severity.WARN),
        ("mhsm-full-recovery", Severity.WARN),
    ],
)
def test_a_delete_lock_refuses_only_a_runbook_that_must_remove_its_hsm(runbook, severity):
    (finding,) = Azure([lock(SUBSCRIPTION, "CanNotDelete")]).judge("removable", runbook)
    assert finding.severity is severity
    assert "CanNotDelete lock 'keep' on /subscriptions/s refuses" in finding.message


@pytest.mark.parametrize(
    ("groups", "severity"), [(["OPS"], Severity.OK), ([], Severity.BLOCK), (None, Severity.WARN)]
)
def test_a_deny_assignment_that_excludes_a_group_depends_on_the_membership(groups, severity):
    azure = Azure(denials=[deny(GROUP, excludePrincipals=[{"id": "ops"}])], groups=groups)
    (finding,) = azure.judge("removable", "mhsm-rehearsal")
    assert finding.severity is severity


@pytest.mark.parametrize("rule", ["rights", "removable"])
def test_locks_that_cannot_be_read_are_only_a_warning(rule):
    (finding,) = Azure(NotAuthorized("no Reader", status=403)).judge(rule, "mhsm-rehearsal")
    assert finding.severity is Severity.WARN
    assert finding.message.endswith("is not known in s: no Reader")


APPS = f"{SUBSCRIPTION}/resourceGroups/apps"
DISKS = f"{APPS}/providers/Microsoft.Compute/diskEncryptionSets/des"
ACCOUNT = f"{APPS}/providers/microsoft.storage/storageaccounts/files"
SERVER = f"{APPS}/providers/Microsoft.Sql/servers/db"


def test_each_consumer_needs_the_permissions_of_its_own_type():
    specs = [spec for name, spec in REGISTRY.specs.items() if name.startswith("consumer.")]
    found = required_permissions(specs, {}, "s", (), [DISKS, ACCOUNT, SERVER])
    assert {scope: set(actions) for scope, actions in found.items()} == {
        DISKS: {"Microsoft.Compute/diskEncryptionSets/write"},
        ACCOUNT: {"Microsoft.Storage/storageAccounts/write"},
        SERVER: {
            "Microsoft.Sql/servers/keys/write",
            "Microsoft.Sql/servers/encryptionProtector/write",
            "Microsoft.Sql/servers/encryptionProtector/revalidate/action",
        },
    }


def test_the_daily_check_warns_of_locks_and_only_mentions_deny_assignments():
    azure = Azure([lock(DISKS), lock(SUBSCRIPTION, "CanNotDelete")], [deny(INSTANCE)], closed=["/"])
    plan = {"groups": [{"members": [{"id": INSTANCE}]}]}
    ctx = context(azure, inventory={"consumers": [{"id": DISKS}]}, plan=plan)
    locked, denied = asyncio.run(restriction_findings(ctx))
    assert (locked.severity, denied.severity) == (Severity.WARN, Severity.INFO)
    assert locked.message.startswith(f"in a recovery, the ReadOnly lock 'keep' on {DISKS} refuses")
    assert denied.message.startswith(f"in a recovery, the deny assignment 'stack' on {INSTANCE}")


def test_a_lock_on_the_group_of_the_hsm_is_only_mentioned_because_a_rebuild_can_go_elsewhere():
    ctx = context(Azure([lock(GROUP)]), plan={"groups": []})
    (found,) = asyncio.run(restriction_findings(ctx, f"{GROUP}/providers/x/hsm"))
    assert found.severity is Severity.INFO
    assert found.message.endswith(f"refuses {CREATE} on rg")


def test_the_daily_check_mentions_in_one_line_what_its_own_principal_lacks_for_a_recovery():
    def found(azure: Azure) -> Any:
        ctx = context(azure, plan={"groups": [{"members": [{"id": INSTANCE}]}]})
        return asyncio.run(operator_findings(ctx, f"{GROUP}/providers/x/hsm"))

    assert found(Azure()) == []
    narrow = Azure(closed=[f"{SUBSCRIPTION}/resourceGroups"])
    narrow.sign_in = (warn("sign-in-mfa", "no MFA"),)
    mfa, lacking = found(narrow)
    assert (mfa.rule, mfa.severity, lacking.severity) == ("sign-in-mfa", *[Severity.INFO] * 2)
    assert "which runs this check, could not run a recovery" in lacking.message
    assert f"{CREATE} on rg" in lacking.message
    assert "Microsoft.Sql/managedInstances/keys/write" in lacking.message


def disks_on(hsm: str) -> dict[str, Any]:
    key_uri = f"https://{hsm}.managedhsm.azure.net/keys/disks/1"
    return {"switched": [{"id": DISKS, "type": DISK_SET, "key_uri": key_uri}]}


def test_disks_that_keep_their_address_need_no_permission():
    consumers = disks_on("target")
    (finding,) = Azure(closed=[APPS]).judge("rights", "consumer-repoint-one", consumers=consumers)
    assert finding.severity is Severity.OK


def test_a_plan_names_the_role_that_is_missing_on_a_consumer():
    consumers = disks_on("source")
    (finding,) = Azure(closed=[APPS]).judge("rights", "consumer-repoint-one", consumers=consumers)
    assert finding.message.endswith("may not do Microsoft.Compute/diskEncryptionSets/write on des")
    assert "Disk Encryption Set Operator for Managed Disks" in finding.advice


@pytest.mark.parametrize(
    ("claims", "groups"),
    [
        ({"groups": ["a", "b"]}, ["a", "b"]),
        ({}, []),
        ({"hasgroups": True}, None),
        ({"_claim_names": {"groups": "src1"}}, None),
    ],
)
def test_the_groups_come_from_the_token_unless_there_are_too_many(claims, groups):
    async def get_token_info(_: str) -> Any:
        payload = base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip("=")
        return SimpleNamespace(token=f"e30.{payload}.")

    session: Any = SimpleNamespace(
        credential=SimpleNamespace(get_token_info=get_token_info),
        endpoints=SimpleNamespace(resource_manager_scope="arm"),
    )
    assert asyncio.run(AzureSession.groups(session)) == groups
