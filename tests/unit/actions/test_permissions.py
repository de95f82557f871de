"""Which rights a runbook needs where, and which of them whoever is signed in lacks."""

import asyncio
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions.permissions import required_permissions
from drengine.actions.registry import CATALOGUE, REGISTRY
from drengine.actions.rehearsal.prove_rehearsal import observe_removal_rights
from drengine.actions.rules.rehearsal import removable
from drengine.common.errors import AzureError, NotAuthorized
from drengine.driver.rule_checks import planned_actions
from drengine.estate.azure_permissions import find_missing_actions
from drengine.estate.azure_resources import Permission
from drengine.host.runbooks.library import Library
from drengine.runbook.types.catalogue import ActionSpec
from drengine.runbook.types.findings import Severity
from drengine.runbook.types.plan import PlanPart

GROUP = "/subscriptions/s/resourceGroups/rg"
IDENTITY = f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/i"
INSTANCES = [f"/subscriptions/s/resourceGroups/{g}/providers/x/{i}" for g, i in ("pa", "pb", "qc")]
SQL = [Permission(("Microsoft.Sql/managedInstances/*",), ())]
ALL = [Permission(("*",), ())]
CREATE = ("Microsoft.KeyVault/managedHSMs/write",)
FIND_DELETED = ("Microsoft.KeyVault/deletedManagedHsms/read",)
PURGE = ("Microsoft.KeyVault/locations/deletedManagedHsms/purge/action",)
ATTACH = ("Microsoft.ManagedIdentity/userAssignedIdentities/assign/action",)
REPOINT = (
    "Microsoft.Sql/managedInstances/keys/write",
    "Microsoft.Sql/managedInstances/validateAzureKeyVaultEncryptionKey/action",
    "Microsoft.Sql/managedInstances/encryptionProtector/write",
    "Microsoft.Sql/managedInstances/reevaluateInaccessibleDatabaseState/action",
)
INPUTS = {"resource_group": "rg", "target_hsm": "new", "storage_identity": IDENTITY}
LIBRARY = Library(CATALOGUE)


def actions_of(name: str) -> list[ActionSpec]:
    """Return the actions of a shipped runbook, as the engine gives them to a fact."""

    def part_of(name: str) -> PlanPart:
        steps = LIBRARY.by_name(name).steps
        children = {step.id: part_of(step.runbook) for step in steps if step.runbook}
        return PlanPart(name, "", "", {}, children=children)

    return planned_actions(
        REGISTRY,
        LIBRARY.by_name(name),
        part_of(name),
        lambda one: LIBRARY.by_name(one.runbook_name),
    )


@pytest.mark.parametrize(
    ("allowed", "may"),
    [
        ([], False),
        ([Permission(("*",))], True),
        ([Permission(("Microsoft.KeyVault/managedHSMs/*",))], True),
        ([Permission(("microsoft.keyvault/managedhsms/WRITE",))], True),
        ([Permission(("*/read", "Microsoft.KeyVault/managedHSMs/read"))], False),
        ([Permission(("*",), ("Microsoft.KeyVault/*",))], False),
        ([Permission(("*",), ("Microsoft.KeyVault/*",)), Permission(("*/write",))], True),
        ([Permission(("Microsoft.KeyVault/managedHSM?/write",))], False),
        ([Permission(("Microsoft.KeyVault/[m]anagedHSMs/write",))], False),
        ([Permission(("Microsoft.KeyVault/managedHSMs/write/more",))], False),
    ],
)
def test_an_action_is_allowed_where_one_assignment_allows_it_and_does_not_except_it(allowed, may):
    assert (find_missing_actions(allowed, CREATE) == []) is may


@pytest.mark.parametrize(
    ("pattern", "may"),
    [
        ("userAssignedIdentities/*/assign/action", True),
        ("*/assign/action", True),
        ("userAssignedIdentities/*/read", False),
        ("userAssigned/*/assign/action", False),
        ("userAssignedIdentities/*/sign/action", False),
    ],
)
def test_a_wildcard_between_slashes_also_stands_for_no_segment(pattern, may):
    assert (
        find_missing_actions([Permission((f"Microsoft.ManagedIdentity/{pattern}",))], ATTACH) == []
    ) is may


CREATING = {GROUP: CREATE, "/subscriptions/s": FIND_DELETED, IDENTITY: ATTACH}
SWITCHING = dict.fromkeys(INSTANCES, REPOINT)


@pytest.mark.parametrize(
    ("runbook", "expected"),
    [
        ("sqlmi-repoint", SWITCHING),
        ("mhsm-full-recovery", CREATING | SWITCHING),
        ("mhsm-failback", CREATING | SWITCHING),
        ("mhsm-rehearsal", CREATING),
        (
            "mhsm-practice",
            CREATING
            | {GROUP: (*CREATE, "Microsoft.KeyVault/managedHSMs/delete")}
            | dict.fromkeys(
                INSTANCES, (*REPOINT, "Microsoft.Sql/managedInstances/databases/write")
            ),
        ),
        ("mhsm-standby-build", CREATING | dict.fromkeys(INSTANCES, REPOINT[:1])),
        (
            "mhsm-standby-takeover",
            {f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs/new": CREATE} | SWITCHING,
        ),
    ],
)
def test_a_runbook_needs_the_permissions_of_its_steps_and_children(runbook, expected):
    by_scope = required_permissions(actions_of(runbook), INPUTS, "s", INSTANCES)
    assert {scope: sorted(actions) for scope, actions in by_scope.items()} == {
        scope: sorted(actions) for scope, actions in expected.items()
    }


def test_an_hsm_in_another_subscription_is_looked_for_there():
    group = "/subscriptions/other/resourceGroups/rg"
    found = required_permissions(actions_of("mhsm-rehearsal"), {"resource_group": group}, "s", ())
    assert found == {group: CREATE, "/subscriptions/other": FIND_DELETED}


class Asked:
    """A subscription that answers by scope, and keeps what it was asked."""

    def __init__(self, answers: Mapping[str, Any], otherwise: Any = ()) -> None:
        self.answers, self.otherwise, self.scopes = answers, otherwise, []

    async def permissions(self, scope: str) -> Sequence[Permission]:
        self.scopes.append(scope)
        answer = self.answers.get(scope, self.otherwise)
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def locks(self, _: str) -> Sequence[Any]:
        return ()

    deny_assignments = locks

    def seen(self, **plan: Any) -> dict[str, Any]:
        inputs = {"storage_identity": IDENTITY, "protects_sql": True}
        given = context(
            SimpleNamespace(subscription=self),
            inventory={"instances": [{"id": each, "name": "mi"} for each in INSTANCES]},
            inputs=inputs,
            plan=plan,
            planned_actions=lambda: actions_of("mhsm-full-recovery"),
        )
        return asyncio.run(REGISTRY.observers["operator-rights"](given))


def test_each_group_is_asked_once_where_that_will_do():
    asked = Asked({}, ALL)
    seen = asked.seen()
    assert (seen["scopes"], seen["lacking"], seen["unread"]) == (6, [], [])
    p, q = (f"/subscriptions/s/resourceGroups/{name}" for name in "pq")
    assert asked.scopes == ["/subscriptions/s", p, q, GROUP]


def test_a_right_on_the_resource_itself_is_found_and_one_that_is_nowhere_is_lacking():
    asked = Asked({"/subscriptions/s": ALL, GROUP: ALL, INSTANCES[0]: SQL})
    seen = asked.seen()
    assert sorted(asked.scopes[4:]) == sorted(INSTANCES)
    assert seen["lacking"] == sorted([each, action] for each in INSTANCES[1:] for action in REPOINT)


def test_the_planned_instances_come_before_those_of_the_inventory():
    asked = Asked({}, ALL)
    seen = asked.seen(groups=[{"members": [{"id": INSTANCES[0]}]}])
    assert seen["scopes"] == 4


def test_rights_on_instances_that_are_written_off_are_not_asked_for():
    assert Asked({}, ALL).seen(groups=[])["scopes"] == 3


def test_rights_that_cannot_be_read_are_not_known_and_hold_nothing_up():
    for error in (
        NotAuthorized("no right", status=403),
        AzureError("later", status=503, transient=True),
    ):
        seen = Asked({"/subscriptions/s": ALL, GROUP: ALL}, error).seen()
        assert seen["lacking"] == []
        assert seen["unread"] == sorted([each, error.message] for each in INSTANCES)


def removal_rights(answers: Mapping[str, Any]) -> dict[str, Any]:
    cloud = SimpleNamespace(subscription=Asked(answers, ()))
    return asyncio.run(observe_removal_rights(context(cloud)))


def test_who_may_not_list_the_instances_could_not_remove_a_copy():
    """Azure filters the list of instances, so only the permissions show that."""
    only_hsms = [Permission(("Microsoft.KeyVault/*",))]
    lacking = removal_rights({"/subscriptions/s": only_hsms, GROUP: ALL})["lacking"]
    assert lacking == [["/subscriptions/s", "Microsoft.Sql/managedInstances/read"]]


def test_the_right_to_purge_is_looked_for_on_the_subscription():
    contributor = [Permission(("Microsoft.KeyVault/managedHSMs/*",))]
    reader = [Permission(("*/read",))]
    lacking = removal_rights({"/subscriptions/s": reader, GROUP: ALL})["lacking"]
    assert lacking == [["/subscriptions/s", PURGE[0]]]
    assert removal_rights({"/subscriptions/s": ALL, GROUP: contributor})["lacking"] == []


def test_no_copy_is_made_that_could_not_be_removed_again():
    (finding,) = removable({"removal-rights": removal_rights({GROUP: ALL})}, context(None))
    assert finding.severity is Severity.BLOCK
    assert "purge/action on /subscriptions/s" in finding.message
    for answers, severity in (
        ({GROUP: ALL, "/subscriptions/s": ALL}, Severity.OK),
        ({GROUP: ALL, "/subscriptions/s": NotAuthorized("no", status=403)}, Severity.WARN),
    ):
        (finding,) = removable({"removal-rights": removal_rights(answers)}, context(None))
        assert finding.severity is severity


def test_roles_on_resource_groups_alone_do_not_find_deleted_hsms():
    seen = Asked({"/subscriptions/s": ()}, ALL).seen()
    assert seen["lacking"] == [["/subscriptions/s", *FIND_DELETED]]
