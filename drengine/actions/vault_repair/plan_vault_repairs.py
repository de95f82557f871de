"""Turn the diagnosis of a vault into the requests that its gate shows. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from typing import cast

from drengine.actions.access.approved import find_approval
from drengine.actions.access.plan_repairs import to_request
from drengine.actions.shapes.vault_repair import VaultChange, VaultRepairs
from drengine.common.canonical_json import canonical
from drengine.common.text import format_names
from drengine.estate.access.chain import AccessCause, CauseKind, Diagnosis, GrantRole
from drengine.estate.access.diagnose import diagnose
from drengine.estate.access.reading import AccessReading, ConsumerAccess, key_name
from drengine.estate.access.role import list_key_names
from drengine.estate.access.unproved_grants import list_unproved_consumers
from drengine.estate.azure_resources import KEY_USE, Consumer
from drengine.estate.consumers.kinds import shows_identity


def to_change(reading: AccessReading, cause: AccessCause) -> VaultChange | None:
    """Return the request that removes a cause; None if only people can."""
    vault, repair = reading.vault, cause.repair
    if vault is None:
        return None
    if vault.deleted and cause.kind is CauseKind.VAULT_DELETED:
        return {"undelete": vault.deleted.deletion_date}
    if not isinstance(repair, GrantRole):
        return cast("VaultChange", to_request(reading, repair)) if repair else None
    if repair.scope == vault.id:
        policy: VaultChange = {"vault_policy": repair.principal}
        is_usual = repair.permissions == KEY_USE
        return policy if is_usual else {**policy, "permissions": list(repair.permissions)}
    return {"vault_grant": [repair.principal, repair.scope]}


def plan_repairs(reading: AccessReading, diagnosis: Diagnosis) -> VaultRepairs:
    """Return the fact `vault-repairs` of a first reading."""
    down = [row.resource.name for row in reading.consumers if row.inaccessible]
    empty: VaultRepairs = {"vault": reading.host, "causes": [], "changes": [], "consumers": down}
    repairs = add_repairs(empty, reading, [*diagnosis.causes, *diagnosis.possible_causes])
    # A full screen counts the end of each list, so the doubtful grants begin it.
    unproved = list_unproved_consumers(reading, diagnosis)
    names = dict.fromkeys([*(consumer.name for consumer in unproved), *repairs["consumers"]])
    changes = [*repairs["changes"], *_list_roles_after_undelete(reading)]
    return {**repairs, "changes": _put_first(unproved, reading, changes), "consumers": [*names]}


def _put_first(
    consumers: Sequence[Consumer], reading: AccessReading, changes: Sequence[VaultChange]
) -> list[VaultChange]:
    """Return the requests with the grants last, and among them those of some consumers first."""
    principals = {access.resource.id: access.principal for access in reading.consumers}
    first = dict.fromkeys(principals[consumer.id] for consumer in consumers)
    ranks = {principal: rank for rank, principal in enumerate(first)}
    grants = [change for change in changes if find_grantee(change)]
    grants.sort(key=lambda grant: ranks.get(find_grantee(grant), len(ranks)))
    return [*(change for change in changes if not find_grantee(change)), *grants]


def find_grantee(change: VaultChange) -> str:
    """Return the principal to which a request gives access; empty if it is no grant."""
    return change["vault_grant"][0] if "vault_grant" in change else change.get("vault_policy", "")


def add_repairs(
    planned: VaultRepairs, reading: AccessReading, causes: Sequence[AccessCause]
) -> VaultRepairs:
    """Return the fact with further causes, their requests, and who gains from them."""
    changes = [*planned["changes"], *filter(None, (to_change(reading, cause) for cause in causes))]
    # Only the newest deletion can be undone, and the other requests follow that.
    undeletes = [change for change in changes if "undelete" in change]
    others = [change for change in changes if "undelete" not in change]
    gaining = {consumer.name for consumer in _list_consumers_of(reading, causes)}
    return {
        "vault": planned["vault"],
        "causes": list(dict.fromkeys([*planned["causes"], *(cause.text for cause in causes)])),
        "changes": [*undeletes[-1:], *others],
        "consumers": sorted({*planned["consumers"], *gaining}),
    }


def list_gaining(whole: AccessReading, causes: Sequence[AccessCause]) -> list[Consumer]:
    """Return all who gain from repairs that were planned for only some of a reading's consumers."""
    repaired = {cause.id for cause in causes if to_change(whole, cause)}
    diagnosis = diagnose(whole)
    shared = [
        cause for cause in (*diagnosis.causes, *diagnosis.possible_causes) if cause.id in repaired
    ]
    return list({user.id: user for user in _list_consumers_of(whole, shared)}.values())


def _list_consumers_of(reading: AccessReading, causes: Iterable[AccessCause]) -> Iterator[Consumer]:
    for cause in causes:
        if cause.kind is CauseKind.VAULT_DELETED:  # the others get no role back
            yield from (row.resource for row in reading.consumers_by_key if row.can_be_granted)
        elif cause.kind is not CauseKind.GROUP_DELETED:
            yield from cause.consumers
        if isinstance(cause.repair, GrantRole):  # several consumers may share an identity
            principal = cause.repair.principal
            yield from (
                row.resource for row in reading.consumers_by_key if row.principal == principal
            )


def _list_roles_after_undelete(reading: AccessReading) -> Iterator[VaultChange]:
    """Yield the roles that are needed if a deleted vault turns out to use Azure roles."""
    if reading.vault is None or reading.vault.deleted is None:
        return
    grants = {
        (access.principal, key)
        for access in reading.consumers_by_key
        if access.can_be_granted
        for key in list_key_names(reading, access)
    }
    for principal, key in sorted(grants):
        yield {"vault_grant": [principal, f"{reading.vault.id}/keys/{key}"]}


def find_approved(approved: Sequence[VaultChange], change: VaultChange) -> VaultChange | None:
    """Return a request with the dates that were approved; None if no approval covers it."""
    if "change" in change:
        of_keys = [shown for shown in approved if "change" in shown]
        return cast("VaultChange | None", find_approval(of_keys, change))
    # An open run's plan may lack `list` for Event Hubs. What was approved is sent.
    usual = {name: value for name, value in change.items() if name != "permissions"}
    if usual != change and usual in approved:
        return cast("VaultChange", usual)
    # Azure spells the id of a deleted vault and of a live one in different letter cases.
    is_shown = canonical(change).lower() in (canonical(shown).lower() for shown in approved)
    return change if is_shown else None


def changes_grants(changes: Iterable[VaultChange]) -> bool:
    """Whether some requests restore a policy or a role, or the vault, which has lost its roles."""
    return any(change.keys() & {"undelete", "vault_policy", "vault_grant"} for change in changes)


def list_permissions(change: VaultChange) -> tuple[str, ...]:
    """Return the key permissions that a request adds to an access policy."""
    return tuple(change.get("permissions", KEY_USE))


def list_unproved(diagnosis: Diagnosis) -> list[AccessCause]:
    """Return the missing grants that a group may make needless."""
    return [cause for cause in diagnosis.possible_causes if isinstance(cause.repair, GrantRole)]


def list_without_grant(reading: AccessReading) -> list[ConsumerAccess]:
    """Return the resources that have no grant of their own, and to which no run gives one."""

    def has_grant(access: ConsumerAccess) -> bool:
        key, principals = key_name(access.key_in_use), access.resource.principals
        return any(reading.vault and reading.vault.grants(holder, key) for holder in principals)

    others = (row for row in reading.consumers if not (row.can_be_granted or row.unread))
    # A consumer of a known service that has lost its identity has a cause of its own.
    others = (row for row in others if row.is_federated or not shows_identity(row.resource))
    return [access for access in others if not has_grant(access)]


def describe_changes(changes: Sequence[VaultChange], reading: AccessReading) -> list[str]:
    """Return what some requests have restored, as noun phrases."""
    policies = {change["vault_policy"] for change in changes if "vault_policy" in change}
    roles = {change["vault_grant"][0] for change in changes if "vault_grant" in change}
    phrases = ["the vault"] if any("undelete" in change for change in changes) else []
    keys = {change.get("recover") or key_name(change.get("change", "")) for change in changes}
    phrases += [f"the key {key}" for key in sorted(keys - {""})]
    for principals, singular, plural in (
        (policies, "access policy", "access policies"),
        (roles, "role", "roles"),
    ):
        users = (row for row in reading.consumers_by_key if row.principal in principals)
        names = sorted({row.resource.name for row in users})
        if names:
            phrases.append(f"the {plural if names[1:] else singular} of {format_names(names)}")
    return phrases


def identify_grant(change: VaultChange) -> str:
    """Return the id of the cause that a grant removes; empty for any other request."""
    if "vault_policy" in change:
        return f"{CauseKind.NO_ROLE}:{change['vault_policy']}:policy".lower()
    if "vault_grant" in change:
        principal, scope = change["vault_grant"]
        return f"{CauseKind.NO_ROLE}:{principal}:/keys/{key_name(scope)}".lower()
    return ""


def is_applied(reading: AccessReading, cause_id: str, change: VaultChange, left: Diagnosis) -> bool:
    """Whether a request has taken effect. A grant is read directly, because SQL notices it late."""
    vault = reading.vault
    if vault is None or vault.live is None:
        return False
    if "vault_policy" in change:
        return vault.live.policy_allows(change["vault_policy"], list_permissions(change))
    if "vault_grant" in change:
        principal, scope = change["vault_grant"]
        return not vault.live.uses_roles or vault.grants(principal, key_name(scope))
    return all(cause.id != cause_id or cause.is_past for cause in left.causes)
