"""Find the names of the principals that a gate's request mentions. Nothing is read from Azure.

The names go into the request's context, so that every display has them, also on a machine without
the kit. They aren't facts: a name that changes voids no approval.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Final

from drengine.engine.context import RunContext
from drengine.errors import DrError
from drengine.model.canonical import plain
from drengine.model.ids import GUID
from drengine.model.inventory import Inventory
from drengine.model.known import SignedEstate
from drengine.model.shapes.gate_context import KnownPrincipal

_MAX_NAMES: Final = 200
"""This keeps the request within a journal record. The others are left to the lookup command."""


def find_principal_names(active_run: RunContext, shown: object) -> list[KnownPrincipal]:
    """Return the known principals whose object id appears anywhere in `shown`."""
    mentioned = set(GUID.findall(json.dumps(plain(shown)).lower()))
    if not mentioned:
        return []
    names: dict[str, KnownPrincipal] = {}
    for known in _list_known_principals(active_run):
        if known["id"] in mentioned:
            names.setdefault(known["id"], known)
    return [*names.values()][:_MAX_NAMES]


def _list_known_principals(active_run: RunContext) -> Iterator[KnownPrincipal]:
    """Yield each principal that the plan knows, with the most reliable sources first."""
    plan = active_run.env.plan
    yield {"id": plan.cloud.principal.lower(), "kind": "operator", "name": ""}
    for name, principal in SignedEstate.of_plan(plan.summary).consumers.items():
        yield {"id": principal.lower(), "kind": "application", "name": name}
    inputs = active_run.chain.state.first_record["inputs"]
    name_of = active_run.runbook.name_of
    try:
        inventory = json.loads(
            active_run.env.store.get_object(inputs[name_of("inventory")]["sha256"])
        )
        backup_identity = str(inputs.get(name_of("storage_identity")) or "")
        recorded = [*principals_in_inventory(inventory, backup_identity)]
    except (DrError, LookupError, TypeError, ValueError, AttributeError):
        return  # there is no usable inventory, and a missing name must not stop a gate
    yield from recorded


def principals_in_inventory(inventory: Inventory, backup_identity: str) -> Iterator[KnownPrincipal]:
    """Yield the identities of an inventory's HSM and of its consumers.

    `backup_identity` is the resource id of the identity with which the run accesses the backups.
    """
    for identity, principal in inventory["hsm"].get("identity_principals", {}).items():
        is_for_backups = identity.lower() == backup_identity.lower()
        yield {
            "id": principal.lower(),
            "kind": "backup-identity" if is_for_backups else "hsm-identity",
            "name": identity.rpartition("/")[2],
        }
    for consumer in (*(inventory.get("instances") or ()), *(inventory.get("consumers") or ())):
        for principal in consumer.get("principals") or ():
            yield {"id": principal.lower(), "kind": "consumer", "name": consumer["name"]}
