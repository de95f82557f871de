"""Every action, fact and discovery is registered, and describes itself completely."""

import importlib
import pkgutil
from dataclasses import asdict, replace
from fnmatch import fnmatchcase

import pytest

import drengine.actions
from drengine.actions.registry import CATALOGUE, MODULES
from drengine.runbook.types.catalogue import COMMANDS, NO_PERMISSIONS, Irreversible, Repeat
from drengine.runbook.types.known_inputs import KNOWN_DISCOVERIES

SPECS = {name: spec for name, spec in CATALOGUE.actions.items() if name not in CATALOGUE.others}


def test_every_module_that_exports_something_is_listed():
    found = pkgutil.walk_packages(drengine.actions.__path__, "drengine.actions.")
    modules = {importlib.import_module(each.name) for each in found}
    exporting = {one for one in modules if vars(one).keys() & {"ACTIONS", "FACTS", "DISCOVERIES"}}
    assert exporting == set(MODULES)


def test_no_name_is_defined_twice():
    for names in (
        [each.spec.name for module in MODULES for each in getattr(module, "ACTIONS", ())],
        [each.name for module in MODULES for each in getattr(module, "FACTS", ())],
        [each.source for module in MODULES for each in getattr(module, "DISCOVERIES", ())],
    ):
        assert sorted(names) == sorted(set(names))


def test_every_discovery_has_a_name_under_which_its_result_is_read():
    assert CATALOGUE.discoveries.keys() == KNOWN_DISCOVERIES.keys()


def test_every_parameter_has_a_type():
    parameters = {name: spec.parameters for name, spec in SPECS.items()}
    every = (*parameters.items(), *CATALOGUE.discoveries.items())
    assert [(name, one.name) for name, each in every for one in each if one.type is None] == []


def test_every_action_that_changes_azure_declares_its_permissions():
    changing = [spec for name, spec in SPECS.items() if spec.changes and name not in COMMANDS]
    assert [spec.name for spec in changing if spec.permissions == NO_PERMISSIONS] == []


OPERATOR = (
    # Managed HSM contributor
    "Microsoft.KeyVault/managedHSMs/*",
    "Microsoft.KeyVault/deletedManagedHsms/read",
    "Microsoft.KeyVault/locations/deletedManagedHsms/purge/action",
    # SQL Managed Instance Contributor
    "Microsoft.Sql/managedInstances/*",
    "Microsoft.Sql/locations/instanceFailoverGroups/*",
    # Managed Identity Operator
    "Microsoft.ManagedIdentity/userAssignedIdentities/*/action",
    # SQL Server Contributor, Storage Account Contributor, Disk Encryption Set Operator
    "Microsoft.Sql/servers/*",
    "Microsoft.Storage/storageAccounts/*",
    "Microsoft.Compute/diskEncryptionSets/write",
)
"""What the built-in roles allow that the guide asks for."""


def test_the_documented_roles_pass_the_permission_check():
    checked = {
        action
        for spec in SPECS.values()
        for scope, actions in asdict(spec.permissions).items()
        if scope not in ("inside_hsm", "other", "optional")
        for action in actions
    }
    assert {one for one in checked if not any(fnmatchcase(one, ok) for ok in OPERATOR)} == set()


ADMINISTRATOR = """
    securitydomain/download/action securitydomain/upload/action securitydomain/upload/read
    securitydomain/transferkey/read roleAssignments/read/action roleAssignments/delete/action roleAssignments/write/action
    securitydomain/download/read backup/start/action backup/status/action
    restore/start/action restore/status/action
"""
CRYPTO_USER = """
    keys/read/action keys/write/action keys/create keys/delete keys/encrypt/action
    keys/decrypt/action keys/wrap/action keys/unwrap/action keys/sign/action
"""
"""Source: "Local RBAC built-in roles for Managed HSM"."""


def test_only_reading_or_recovering_a_deleted_key_needs_more_than_administrator_and_crypto_user():
    allowed = {*ADMINISTRATOR.split(), *CRYPTO_USER.split()}
    more = {name: set(spec.permissions.inside_hsm) - allowed for name, spec in SPECS.items()}
    assert {name: each for name, each in more.items() if each} == {
        "sql.key_access": {"keys/deletedKeys/read/action"},
        "sql.restore_access": {"keys/deletedKeys/read/action", "keys/deletedKeys/recover/action"},
    }


@pytest.mark.parametrize(
    ("action", "parameters", "known", "is_irreversible"),
    [
        ("hsm.create", {"purge_protection": True}, {}, True),
        ("hsm.create", {"purge_protection": False}, {}, False),
        ("hsm.create", {}, {"unknown": ["purge_protection"]}, True),
        ("hsm.create", {"purge_protection": False}, {"unknown": ["sku"]}, False),
        ("sqlmi.fail_over", {}, {}, False),
        ("sqlmi.fail_over", {"data_loss": True}, {}, True),
        ("hsm.restore", {}, {}, True),
        ("hsm.restore", {}, {"is_disposable": True}, False),
        ("securitydomain.upload", {}, {"is_disposable": True}, False),
        ("hsm.protect", {}, {"is_disposable": True}, True),
        ("living.restore", {}, {"is_disposable": True}, True),
        ("standby.refresh", {}, {"is_disposable": True}, True),
        ("key.delete", {}, {}, True),
    ],
)
def test_an_action_knows_when_it_cannot_be_undone(action, parameters, known, is_irreversible):
    assert SPECS[action].irreversible.applies(parameters, **known) is is_irreversible


def test_what_must_never_be_repeated_is_irreversible_unless_it_is_a_command():
    never = [spec for spec in SPECS.values() if spec.repeat is Repeat.NEVER]
    assert {spec.name for spec in never if not spec.irreversible} == {"command"}


def test_only_the_two_creating_actions_name_an_hsm_that_they_create():
    created = {name: spec.creates for name, spec in SPECS.items() if spec.creates}
    assert created == {"hsm.create": ("target_hsm",), "practice.create": ("source_hsm",)}


@pytest.mark.parametrize("when", ["purge_protektion", "sku"])
def test_a_condition_that_is_no_bool_parameter_is_refused(when):
    with pytest.raises(ValueError, match=f"no bool parameter '{when}'"):
        replace(SPECS["hsm.create"], irreversible=Irreversible("it stays", when=when))


def test_needs_that_are_a_plain_tuple_are_refused():
    with pytest.raises(TypeError, match="must be a Needs"):
        replace(SPECS["hsm.create"], needs=("target_hsm",))
