"""Derive custom roles for the operator and the daily job from what their actions declare."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from drengine.actions.inventory.canaries import needs_signing
from drengine.actions.permissions import Needed, needed
from drengine.app.kit.kit import Kit
from drengine.app.kit.runbooks import Runbooks
from drengine.app.library import catalogue
from drengine.app.recover import ways
from drengine.kit.config import Config
from drengine.model.catalogue import ActionSpec
from drengine.model.ids import group_of, part_of_id
from drengine.model.inventory import Inventory

_WAYS: Final = (ways.UNDELETE, ways.TAKE_OVER, ways.CATCH_UP, ways.REBUILD, ways.FAIL_OVER)
_OF_OPERATOR: Final = (*_WAYS, ways.TRIAGE, "consumers-repoint", "mhsm-protect-again")
_OF_JOB: Final = ("mhsm-backup-readiness",)
_JOB_ROLE_ID: Final = "5f0c7a52-93d1-4b6e-8c47-d2e1a90b3f68"
"""Fixed, so that `update` creates the role or replaces it. Each `create` would add another."""


def _specs(kit: Kit, runbooks: Iterable[str]) -> list[ActionSpec]:
    in_use = map(Runbooks(kit).usable, runbooks)
    # Cleaning up after a cancelled run would need the permission to purge every HSM.
    actions = {step.action for one in in_use for step in one.steps() if not step.clean_up}
    return [spec for name, spec in catalogue().actions.items() if name in actions]


def operator_needs(kit: Kit, inventory: Inventory) -> Needed:
    """Return the permissions that the ways to recover this estate need, by scope."""
    config, specs = kit.content.config, _specs(kit, _OF_OPERATOR)
    instances, consumers, standbys = (
        [str(one["id"]) for one in listed or ()]
        for listed in (
            inventory.get("instances"),
            inventory.get("consumers"),
            inventory.get("standbys"),
        )
    )
    found: Needed = {}
    for hsm in (config.hsm, *standbys):
        place = {"resource_group": group_of(hsm), "storage_identity": config.storage_identity}
        found |= needed(specs, place, part_of_id(hsm, "subscriptions"), instances, consumers)
    failover = [action for spec in specs for action in spec.permissions.instance_groups]
    for group in {group_of(one["id"]) for one in inventory.get("failover_groups") or ()}:
        found[group] = (*found.get(group, ()), *failover)
    return found


def operator_role(config: Config, needs: Needed) -> dict[str, Any]:
    """Return the file for `az role definition create`.

    It has no data action: assigned to a resource group, that would open every blob in it.
    """
    changes = {one for some in needs.values() for one in some if not one.endswith("/read")}
    subscriptions = {part_of_id(scope, "subscriptions").lower() for scope in needs}
    return {
        "Name": f"drengine-operator-{config.hsm_name}",
        "IsCustom": True,
        "Description": f"Recovers {config.hsm_name}, and switches the users of its keys.",
        "Actions": ["*/read", *sorted(changes)],
        "NotActions": [],
        "AssignableScopes": [f"/subscriptions/{one}" for one in sorted(subscriptions)],
    }


def job_role(kit: Kit, inventory: Inventory) -> dict[str, Any]:
    """Return the file for `az keyvault role definition update`. Outside the HSM the job reads."""
    actions = {one for spec in _specs(kit, _OF_JOB) for one in spec.permissions.inside_hsm}
    if not kit.content.config.check.get("check_restore", True):  # this role also allows a restore
        actions = {one for one in actions if not one.startswith("restore/")}
    if not needs_signing(inventory):
        actions.discard("keys/sign/action")
    actions.add("roleDefinitions/read/action")  # without it, every custom role is a gap
    return {
        "name": _JOB_ROLE_ID,
        "roleName": "drengine-daily-job",
        "description": "Takes backups and inventories.",
        "actions": [],
        "notActions": [],
        "dataActions": [f"Microsoft.KeyVault/managedHsm/{one}" for one in sorted(actions)],
        "notDataActions": [],
    }
