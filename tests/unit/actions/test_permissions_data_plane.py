"""What a plan says of the roles inside an HSM and on the container, and when it says nothing."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from support.fake_reads import context

from drengine.actions import permissions
from drengine.actions.registry import REGISTRY
from drengine.common.errors import NotAuthorized
from drengine.estate.azure_resources import RoleAssignment
from drengine.estate.hsm.roles import (
    ADMINISTRATOR,
    BACKUP_USER,
    BUILT_IN,
    CRYPTO_USER,
    RESTORE_USER,
)
from drengine.lab.hsm import roles as lab_roles

ME = context(None).where.principal
TAKEOVER = ("hsm.grant_identities", "proof.keys", "recovery.backup")
REBUILD = ("hsm.create", "securitydomain.upload", "hsm.restore", "proof.keys")
CHECK = ("readiness.backup", "readiness.check_backup", "readiness.inventory")
URL = "https://backups.blob.core.windows.net/hsm"


def said(
    actions: tuple[str, ...],
    roles: Any = (),
    *,
    groups: Any = (),
    live: bool = True,
    listing: Any = (),
    **more: Any,
) -> list[str]:
    async def answer(value: Any) -> Any:
        if isinstance(value, Exception):
            raise value
        return await asyncio.Event().wait() if value == "never" else value

    if isinstance(roles, list):
        roles = [RoleAssignment("n", "/", role, who) for who, role in roles]
    hsms = [SimpleNamespace(name=name, uri=name) for name in ("old", "new") if live]
    cloud = SimpleNamespace(
        hsms=SimpleNamespace(all=lambda: answer(hsms)),
        hsm=lambda _: SimpleNamespace(role_assignments=lambda: answer(roles)),
        identity=SimpleNamespace(groups=lambda: answer(groups)),
        storage=SimpleNamespace(list_folders=lambda *_: answer(listing)),
    )
    inputs = {"source_hsm": "old", "target_hsm": "new", "container_url": URL}
    specs = [REGISTRY.specs[name] for name in actions]
    ctx = context(cloud, inputs=inputs, planned_actions=lambda: specs, **more)
    return [f"{one.message}. {one.advice}" for one in asyncio.run(permissions.access_findings(ctx))]


def test_a_missing_role_in_the_standby_is_named_with_the_command_that_grants_it():
    (found,) = said(TAKEOVER, [(ME, CRYPTO_USER), ("other", ADMINISTRATOR)])
    assert (
        "in new that allows backup/start/action, backup/status/action, roleAssignments/w" in found
    )
    assert found.endswith(f"--role 'Managed HSM Administrator' --assignee-object-id {ME}")


def test_roles_through_a_group_count():
    roles = [(ME, CRYPTO_USER), ("Admins", ADMINISTRATOR)]
    assert said(TAKEOVER, roles, groups=["admins"]) == []
    assert len(said(TAKEOVER, roles, groups=["others"])) == 1


def test_the_roles_that_the_daily_check_documents_are_enough_and_each_is_needed():
    assert said(CHECK, [(ME, role) for role in (CRYPTO_USER, BACKUP_USER, RESTORE_USER)]) == []
    (found,) = said(CHECK, [(ME, CRYPTO_USER), (ME, RESTORE_USER)])
    assert "--hsm-name old --scope / --role 'Managed HSM Backup User'" in found


@pytest.mark.parametrize(
    ("roles", "groups"),
    [
        ([(ME, CRYPTO_USER), (ME, "a-custom-role")], ()),
        ([(ME, CRYPTO_USER)], None),
        ([("a-group-that-the-token-lacks", ADMINISTRATOR)], ()),
        (NotAuthorized("Client address is not authorized", status=403), ()),
        ("never", ()),
    ],
)
def test_nothing_is_said_where_the_roles_are_not_known(roles, groups, monkeypatch):
    monkeypatch.setattr(
        permissions, "_DATA_PLANE_TIMEOUT_SECONDS", 0.01 if roles == "never" else 60
    )
    assert said(TAKEOVER, roles, groups=groups) == []


def test_a_principal_that_may_not_list_the_roles_is_told_which_to_get():
    text = "Not authorized to access Microsoft.KeyVault/managedHsm/roleAssignments/read/action"
    (found,) = said(TAKEOVER, NotAuthorized(text, status=403))
    assert "may not do Microsoft.KeyVault/managedHsm/roleAssignments/read/action in new" in found
    assert "'Managed HSM Administrator'" in found
    assert "'Managed HSM Crypto User'" in found


@pytest.mark.parametrize(
    ("actions", "plan"), [(REBUILD, {}), (("proof.keys",), {"deleted": {"name": "new"}})]
)
def test_an_hsm_that_is_not_there_is_judged_by_the_inventory(actions, plan):
    def with_role(role: str) -> list[str]:
        inventory = {"roles": [{"principal": ME, "role": role, "scope": "/"}]}
        return said(actions, live=False, plan=plan, inventory=inventory)

    assert with_role(CRYPTO_USER) == []
    (found,) = with_role(ADMINISTRATOR)
    assert found.startswith(f"by the inventory, principal {ME} has no role for all keys in new")
    assert said(actions, live=False, plan=plan) == []


def test_a_container_that_may_not_be_listed_is_named_and_a_firewall_is_not():
    def refused(code: str) -> list[str]:
        error = NotAuthorized("no", status=403, service_code=code)
        return said(("recovery.backup",), [(ME, ADMINISTRATOR)], listing=error)

    (found,) = refused("AuthorizationPermissionMismatch")
    assert found.endswith(f"blobs/read on {URL}. The role Storage Blob Data Reader allows it.")
    assert refused("AuthorizationFailure") == []


def test_the_table_of_roles_has_every_declared_action_as_the_recorded_definitions_do():
    declared = permissions._data_actions(REGISTRY.specs.values())
    for role, (name, allows) in BUILT_IN.items():
        recorded_name, recorded = lab_roles.BUILT_IN[role]
        assert (name, allows & declared) == (recorded_name, {a[1:] for a in recorded} & declared)
    assert declared <= {action for _, allows in BUILT_IN.values() for action in allows}
