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

_RECOVERY_OPTIONS: Final = (
    ways.UNDELETE,
    ways.TAKE_OVER,
    ways.CATCH_UP,
    ways.REBUILD,
    ways.FAIL_OVER,
)
_OPERATOR_RUNBOOKS: Final = (
    *_RECOVERY_OPTIONS,
    ways.TRIAGE,
    "consumers-repoint",
    "mhsm-protect-again",
)
_JOB_RUNBOOKS: Final = ("mhsm-backup-readiness",)
_JOB_ROLE_ID: Final = "5f0c7a52-93d1-4b6e-8c47-d2e1a90b3f68"
"""Fixed, so that `update` creates the role or replaces it. Each `create` would add another."""


def _action_specs(kit: Kit, runbooks: Iterable[str]) -> list[ActionSpec]:
    """Return the specs of the actions that these runbooks and their children use."""
    in_use = map(Runbooks(kit).usable, runbooks)
    # Cleaning up after a cancelled run would need the permission to purge every HSM.
    actions = {step.action for runbook in in_use for step in runbook.steps() if not step.clean_up}
    return [spec for name, spec in catalogue().actions.items() if name in actions]


def operator_needs(kit: Kit, inventory: Inventory) -> Needed:
    """Return the permissions that this estate's recovery options need, by scope."""
    config = kit.content.config
    specs = _action_specs(kit, _OPERATOR_RUNBOOKS)
    instances = [str(instance["id"]) for instance in inventory.get("instances") or ()]
    consumers = [str(consumer["id"]) for consumer in inventory.get("consumers") or ()]
    standbys = [str(standby["id"]) for standby in inventory.get("standbys") or ()]
    needs: Needed = {}
    for hsm in (config.hsm, *standbys):
        inputs = {"resource_group": group_of(hsm), "storage_identity": config.storage_identity}
        needs |= needed(specs, inputs, part_of_id(hsm, "subscriptions"), instances, consumers)

    failover_actions = [action for spec in specs for action in spec.permissions.instance_groups]
    failover_groups = inventory.get("failover_groups") or ()
    for scope in {group_of(failover_group["id"]) for failover_group in failover_groups}:
        needs[scope] = (*needs.get(scope, ()), *failover_actions)
    return needs


def operator_role(config: Config, needs: Needed) -> dict[str, Any]:
    """Return the operator's role definition, for `az role definition create`.

    The role has no data action: assigned to a resource group, that would open every blob in it.
    """
    changing_actions = {
        action for actions in needs.values() for action in actions if not action.endswith("/read")
    }
    subscriptions = {part_of_id(scope, "subscriptions").lower() for scope in needs}
    return {
        "Name": f"drengine-operator-{config.hsm_name}",
        "IsCustom": True,
        "Description": f"Recovers {config.hsm_name}, and switches the users of its keys.",
        "Actions": ["*/read", *sorted(changing_actions)],
        "NotActions": [],
        "AssignableScopes": [
            f"/subscriptions/{subscription}" for subscription in sorted(subscriptions)
        ],
    }


def job_role(kit: Kit, inventory: Inventory) -> dict[str, Any]:
    """Return the daily job's role inside the HSM, for `az keyvault role definition update`.

    Outside the HSM, the job needs no custom role, because it only reads there.
    """
    actions = {
        action
        for spec in _action_specs(kit, _JOB_RUNBOOKS)
        for action in spec.permissions.inside_hsm
    }
    if not kit.content.config.check.get("check_restore", True):  # this role also allows a restore
        actions = {action for action in actions if not action.startswith("restore/")}
    if not needs_signing(inventory):
        actions.discard("keys/sign/action")
    actions.add("roleDefinitions/read/action")  # without it, every custom role is a gap
    return {
        "name": _JOB_ROLE_ID,
        "roleName": "drengine-daily-job",
        "description": "Takes backups and inventories.",
        "actions": [],
        "notActions": [],
        "dataActions": [f"Microsoft.KeyVault/managedHsm/{action}" for action in sorted(actions)],
        "notDataActions": [],
    }
