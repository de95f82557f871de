"""Turn a diagnosis into what a triage stores, and its gate signs. Pure."""

from collections import Counter
from collections.abc import Sequence
from typing import Any, cast

from drengine.actions.access.approved import ATTRIBUTE_CHANGES, DELETED, GONE
from drengine.actions.shapes.consumer_facts import AccessRepair, KeyAttributeChange, PlannedRepairs
from drengine.estate.access.chain import (
    AccessCause,
    AccessChain,
    AccessChange,
    CauseKind,
    ChangeKey,
    Diagnosis,
    GrantRole,
    Link,
    LinkState,
    RecoverKey,
    RestoreEndpoint,
)
from drengine.estate.access.reading import AccessReading, KeyRead, key_name
from drengine.estate.consumers.key_users import key_and_version
from drengine.estate.consumers.kinds import MANAGED_INSTANCE
from drengine.estate.hsm.roles import CRYPTO_SERVICE_USER
from drengine.estate.signed_estate import RecordedRole, SignedEstate, has_signed_settings


def to_request(reading: AccessReading, repair: AccessChange) -> AccessRepair:
    """Return a repair as facts and the journal have it."""
    match repair:
        case RecoverKey(name):
            return {"recover": name}
        case GrantRole(principal, scope):
            return {"grant": [principal, scope]}
        case RestoreEndpoint(endpoint, zone):
            return {"endpoint": endpoint.id, "zone": zone}
        case ChangeKey(kid, attributes, operations):
            if not operations:
                return {"change": kid, "attributes": cast("KeyAttributeChange", dict(attributes))}
            permitted = reading.find_key(kid).operations or ()
            added = {"wrapKey", "unwrapKey"}.difference(permitted)
            return {"change": kid, "operations": sorted(added)}


def is_basic(cause: AccessCause) -> bool:
    """Whether a run repairs a managed instance's cause without the input `repair`."""
    return cause.link is not Link.NETWORK and cause.kind is not CauseKind.KEY_OPERATIONS


def add_repairs(
    planned: PlannedRepairs,
    reading: AccessReading,
    causes: Sequence[AccessCause],
    signed: SignedEstate,
) -> PlannedRepairs:
    """Return the fact `planned-repairs` with the repairs of further causes, and who gains."""
    consumers = {consumer.name for cause in causes for consumer in cause.consumers}
    parties, unknown = [], []
    for cause in causes:
        repair = cause.repair
        if isinstance(repair, GrantRole):
            role = RecordedRole(CRYPTO_SERVICE_USER, repair.scope, repair.principal)
            parties.append(role.known_as if has_signed_settings(signed.known) else role.principal)
            consumers.update(_find_holders(reading, repair, signed))
            if reading.recorded.taken_at and not repair.is_known:
                unknown.append(repair.principal)
        elif isinstance(repair, RestoreEndpoint):
            parties += [repair.endpoint.subnet, *repair.endpoint.zones, *repair.endpoint.records]
        if repair and not isinstance(repair, GrantRole):
            consumers.update(_find_named_users(reading, cause, signed))
    requests = [to_request(reading, cause.repair) for cause in causes if cause.repair]
    return {
        **planned,
        "changes": [*planned.get("changes", ()), *requests],
        "consumers": sorted({*planned.get("consumers", ()), *consumers}),
        "unsigned": sorted({*planned.get("unsigned", ()), *signed.new_among(parties)}),
        "unknown": sorted({*planned.get("unknown", ()), *unknown}),
    }


def _find_holders(reading: AccessReading, grant: GrantRole, signed: SignedEstate) -> list[str]:
    """Return who uses the identity that gets a role, even if its own link is only unread."""
    users = [
        (access.resource.name, access.principal)
        for access in reading.consumers
        if grant.scope.lower() in ("/keys", f"/keys/{key_name(access.key_in_use).lower()}")
    ]
    users += signed.named_principals.items()
    return [name for name, principal in users if principal.lower() == grant.principal.lower()]


def _find_named_users(
    reading: AccessReading, cause: AccessCause, signed: SignedEstate
) -> list[str]:
    """Return who else may gain from a repair, although no link of theirs is known to be broken."""
    if cause.link is Link.NETWORK:
        return list(signed.named_principals)  # their networks aren't known
    key = cause.subject.partition("/")[0].lower()
    roles = reading.roles_on(key)
    names = [
        name
        for name, principal in signed.named_principals.items()
        if reading.roles.unread or principal.lower() in (*roles.operations, *roles.unsure)
    ]
    for access in reading.consumers:
        used = reading.find_key(access.key_in_use)
        if used.unread and key_name(used.uri).lower() == key and not access.has_validated():
            names.append(access.resource.name)
    return names


def summarize(reading: AccessReading, diagnosis: Diagnosis, operator: str) -> dict[str, Any]:
    """Return the state of the HSM, its instances and its keys, for the output `access`."""
    state, purged_at = GONE, ""
    if reading.hsm:
        state = reading.hsm.activation_status
    elif reading.deleted_hsm:
        state, purged_at = DELETED, reading.deleted_hsm.scheduled_purge_date
    hsm = {
        "name": reading.key_store_name,
        "host": reading.host,
        "state": state,
        "purged_at": purged_at,
        "lets_in": all(cause.kind is not CauseKind.FIREWALL for cause in diagnosis.causes),
    }
    if reading.why_hsm_unknown:
        hsm["unknown"] = reading.why_hsm_unknown
    instances = [chain for chain in diagnosis.chains if chain.consumer.type == MANAGED_INSTANCE]
    unread = filter(None, (reading.roles.unread, *(key.unread for key in reading.keys)))
    keys = [{**_summarize_key(key, diagnosis), "reader": operator} for key in reading.keys]
    return {
        "hsm": hsm,
        "instances": [_summarize_instance(chain) for chain in instances],
        "keys": keys,
        "unread": next((reason.text for reason in unread), ""),
    }


def _summarize_instance(chain: AccessChain) -> dict[str, Any]:
    role = chain.links[Link.ROLE]
    repairs = [cause.repair for cause in role.causes if role.state is LinkState.BROKEN]
    databases = (*chain.access.inaccessible, *chain.access.unrelated)
    return {
        "id": chain.consumer.id,
        "name": chain.consumer.name,
        "resource_group": chain.consumer.resource_group,
        "principal": chain.access.principal,
        "reasons": dict(Counter(database.reason_code for database in databases)),
        "lacks": sorted({repair.scope for repair in repairs if isinstance(repair, GrantRole)}),
    }


def _summarize_key(key: KeyRead, diagnosis: Diagnosis) -> dict[str, Any]:
    """Return a version's first `problem`. `newer` is a version that instances should switch to."""
    name, version = key_and_version(key.uri)
    subjects = (name, f"{name}/{key.version.version if key.version else version}".lower())
    causes = [
        cause
        for cause in diagnosis.causes
        if cause.link is Link.KEY and cause.subject.lower() in subjects
    ]
    kinds = {consumer.type for cause in causes for consumer in cause.consumers}
    newest = key.newest.version if key.newest and MANAGED_INSTANCE in kinds else ""
    return {
        "kid": key.version.kid if key.version else key.uri,
        "name": f"{key_name(key.uri)}/{version}".rstrip("/"),
        "problem": _name_problem(causes[0]) if causes else "",
        "purged_at": key.purge_date or "",
        "validity_seconds": (key.newest.validity_seconds or 0) if key.newest else 0,
        "is_aes": key.is_aes,
        "newer": newest if version and newest.lower() != version else "",
    }


def _name_problem(cause: AccessCause) -> str:
    if not isinstance(cause.repair, ChangeKey):
        return DELETED if cause.repair else GONE
    for problem, change in ATTRIBUTE_CHANGES.items():
        if change.keys() & cause.repair.attributes.keys():
            return problem
    return "lacks an operation"
