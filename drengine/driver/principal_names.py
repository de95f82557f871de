"""Find the names of the principals that a gate's request mentions.

The names go into the request's context, so that every display has them, also on a machine without
the kit. They aren't facts: a name that changes voids no approval.
"""

import json
from collections.abc import Iterable, Iterator
from typing import Any, Final

from drengine.actions.access.approved import IDENTITIES
from drengine.actions.lookup.cached_reads import CachedReads
from drengine.actions.shapes.hsm_facts import BackupIdentity
from drengine.common.azure_ids import GUID
from drengine.common.canonical_json import JsonObject, plain
from drengine.common.errors import DrError
from drengine.driver.context import RunContext, read_step_facts
from drengine.engine.state.records import expand_excerpts
from drengine.estate.inventory import Inventory
from drengine.estate.signed_estate import SignedEstate
from drengine.runbook.types.gate_context import KnownPrincipal
from drengine.runbook.types.plan import Plan
from drengine.runbook.types.unsigned_values import FACTS_WITH_ROLES

_BACKUP_IDENTITY: Final = "backup-identity"
_MAX_NAMES: Final = 200
"""This keeps the request within a journal record. The others are left to the lookup command."""


async def read_backup_identity(
    active_run: RunContext, step_id: str, facts: JsonObject, reads: CachedReads
) -> list[KnownPrincipal]:
    """Return the backup identity if a gate lists an HSM's role assignments, where it usually is.

    It is read from Azure, because an inventory may lack it. If that fails, as it does in a lost
    region, the result is empty, and `find_principal_names` uses the inventory.
    """
    if not any(facts.get(name, {}).get("roles") for name in FACTS_WITH_ROLES):
        return []
    fact = await read_step_facts(active_run, step_id, (_BACKUP_IDENTITY,), reads)
    identity: BackupIdentity = fact[_BACKUP_IDENTITY]
    if not identity.get("principal"):
        return []
    principal = identity["principal"].lower()
    return [{"id": principal, "kind": "backup-identity", "name": identity["name"]}]


def find_principal_names(
    active_run: RunContext, shown: object, others: Iterable[KnownPrincipal]
) -> list[KnownPrincipal]:
    """Return those of the plan's principals and `others` whose id appears anywhere in `shown`."""
    mentioned = set(GUID.findall(json.dumps(plain(shown)).lower()))
    if not mentioned:
        return []
    names: dict[str, KnownPrincipal] = {}
    # The first name of a principal counts, so the most reliable sources come first.
    for known in (
        *_list_planned(active_run.env.plan),
        *others,
        *_list_recorded(active_run),
        *_list_diagnosed(active_run),
    ):
        if known["id"] in mentioned:
            names.setdefault(known["id"], known)
    return [*names.values()][:_MAX_NAMES]


def _list_planned(plan: Plan) -> Iterator[KnownPrincipal]:
    """Yield the operator, and the consumers that the kit's owners have signed."""
    yield {"id": plan.cloud.principal.lower(), "kind": "operator", "name": ""}
    for name, principal in SignedEstate.of_plan(plan.summary).named_principals.items():
        yield {"id": principal.lower(), "kind": "application", "name": name}


def _list_recorded(active_run: RunContext) -> list[KnownPrincipal]:
    """Return the identities in the run's inventory; empty if it has no usable one."""
    inputs = active_run.chain.state.first_record["inputs"]
    reference: Any = inputs.get(active_run.runbook.name_of("inventory"))
    if not reference:
        return []
    try:
        inventory = json.loads(active_run.env.store.get_object(reference["sha256"]))
        return [*list_consumer_identities(inventory), *_list_managed_identities(inventory)]
    except DrError, LookupError, TypeError, ValueError, AttributeError:
        return []  # a missing name must not stop a gate; the steps that need the file report it


def _list_diagnosed(active_run: RunContext) -> Iterator[KnownPrincipal]:
    """Yield the consumers' identities as a triage has read them from Azure."""
    for step in active_run.chain.state.steps.values():
        rows = expand_excerpts(step.outputs.get(IDENTITIES, []), active_run.env.store.get_object)
        for principal, name in rows:
            yield {"id": principal.lower(), "kind": "diagnosed", "name": name}


def list_consumer_identities(inventory: Inventory) -> Iterator[KnownPrincipal]:
    """Yield the identities of an inventory's managed instances and other consumers."""
    for consumer in (*(inventory.get("instances") or ()), *(inventory.get("consumers") or ())):
        for principal in consumer.get("principals") or ():
            yield {"id": principal.lower(), "kind": "consumer", "name": consumer["name"]}


def _list_managed_identities(inventory: Inventory) -> Iterator[KnownPrincipal]:
    """Yield the identities that an inventory records for the HSM and for its backups."""
    for identity in (inventory.get("locations") or {}).get("identities") or ():
        if principal := identity.get("principal"):
            name = identity["id"].rpartition("/")[2]
            yield {"id": principal.lower(), "kind": "managed-identity", "name": name}
