"""Compare a recorded inventory with a present one.

A member that an inventory lacks is unknown, so a caller that has read only the HSM's resource, or
only its keys, passes an inventory with those members. A value that the present inventory has kept
from an earlier one is unknown, too. The two may be inventories of different HSMs, as after a
takeover; the remedies are for the present one.

The guards of a restore use the raw result, so an accepted finding never lets them pass.
"""

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from drengine.common.addresses import NamedKeyStore
from drengine.common.azure_ids import region_key
from drengine.common.times import instant_ms, is_same_time
from drengine.estate.complete_inventory import is_kept, kept_resources
from drengine.estate.differences import fixes
from drengine.estate.differences.check_snapshot import (
    SAFEGUARD_MEMBERS,
    STANDBY,
    Protected,
    Resource,
    group_resource,
    protected_in,
)
from drengine.estate.differences.keys import (
    KeyComparison,
    VersionId,
    compare_keys,
    public_digest,
    why_unusable,
)
from drengine.estate.differences.records import Comparison, Difference, Fix, Kind, Topic, Unknown
from drengine.estate.differences.roles import Role, compare_roles
from drengine.estate.differences.serving import (
    SERVING,
    Replication,
    judge_replication,
    region_states,
    worst_state,
)
from drengine.estate.inventory import FailoverGroupEntry, HsmEntry, Inventory

USABLE: Final = "is usable"
EXISTS: Final = "exists"
"""The value of a difference on the side that has a thing which the other side lacks."""

UNSEEN: Final = "unseen"
"""Stands for the resources that neither inventory lists, and that a failed read may hide."""

_Results = Iterator[Difference | Unknown]


def compare_estate(recorded: Inventory, present: Inventory, now_ms: int) -> Comparison:
    """Return how `present` differs from `recorded`, and what could not be compared.

    Parameters:
        now_ms: the time at which the present keys must be usable.
    """
    results = [
        *_compare_keys(recorded, present, now_ms),
        *_compare_roles(recorded, present),
        *compare_hsm(recorded, present),
        *_compare_replication(recorded, present),
        *_compare_resources(recorded, present),
    ]
    return Comparison(
        tuple(result for result in results if isinstance(result, Difference)),
        tuple(result for result in results if isinstance(result, Unknown)),
    )


def _hsm_name(inventory: Inventory) -> str:
    return (inventory.get("hsm") or {}).get("name", "")


def _compare_keys(recorded: Inventory, present: Inventory, now_ms: int) -> _Results:
    if recorded.get("keys") is None or present.get("keys") is None:
        yield Unknown(Topic.KEYS)
        return
    hsm = _hsm_name(present)
    keys = compare_keys(recorded["keys"], present["keys"])
    for version in keys.missing:
        fix = fixes.recover_key(hsm, version[0])
        yield _key_difference(Kind.KEY_MISSING, version, EXISTS, "", fix)
    for version in keys.extra:
        yield _key_difference(Kind.KEY_EXTRA, version, "", EXISTS)
    for version in keys.other_material:
        digests = public_digest(keys.recorded[version]), public_digest(keys.present[version])
        yield _key_difference(Kind.KEY_MATERIAL, version, *digests)
    for version in sorted(keys.unread_material):
        yield Unknown(Topic.PUBLIC_KEY, "/".join(version))
    recorded_ms = instant_ms(recorded.get("taken_at")) or now_ms
    yield from _compare_usability(keys, hsm, recorded_ms, now_ms)
    yield from _compare_attributes(keys, hsm)


def _compare_usability(keys: KeyComparison, hsm: str, recorded_ms: int, now_ms: int) -> _Results:
    for version in keys.became_unusable(recorded_ms, now_ms):
        key = keys.present[version]
        fix = fixes.make_usable(hsm, version, key, now_ms)
        yield _key_difference(Kind.KEY_UNUSABLE, version, USABLE, why_unusable(key, now_ms), fix)
    for version in keys.became_usable(recorded_ms, now_ms):
        key = keys.recorded[version]
        fix = fixes.make_unusable(hsm, version, key, recorded_ms)
        why = why_unusable(key, recorded_ms)
        yield _key_difference(Kind.KEY_USABLE_AGAIN, version, why, USABLE, fix)


def _compare_attributes(keys: KeyComparison, hsm: str) -> _Results:
    for version, attributes in keys.changed.items():
        old, new = keys.recorded[version], keys.present[version]
        for name in attributes:
            fix = Fix()
            values = str(old[name]), str(new[name])
            if name == "key_ops":
                fix = fixes.allow_operations(hsm, version, old["key_ops"])
                values = " ".join(sorted(old["key_ops"])), " ".join(sorted(new["key_ops"]))
            yield Difference(Kind.KEY_ATTRIBUTE, "/".join(version), *values, fix, name, version)


def _key_difference(
    kind: Kind, version: VersionId, recorded: str, present: str, fix: Fix | None = None
) -> Difference:
    return Difference(kind, "/".join(version), recorded, present, fix or Fix(), version=version)


def _compare_roles(recorded: Inventory, present: Inventory) -> _Results:
    if recorded.get("roles") is None or present.get("roles") is None:
        yield Unknown(Topic.ROLES)
        return
    hsm = _hsm_name(present)
    roles = compare_roles(recorded["roles"], present["roles"])
    # The assignments on a single key are read only for the keys that exist.
    read_keys = set()
    if present.get("key_roles_known"):
        read_keys = {key["name"].lower() for key in present.get("keys") or ()}
    for role in roles.missing:
        if role.key and role.key not in read_keys:
            yield Unknown(Topic.ROLES, role.id)
        else:
            yield _role_difference(Kind.ROLE_MISSING, role, fixes.assign_role(hsm, role))
    has_kept_roles = is_kept(present, "key_roles")
    for role in roles.extra:
        if role.key and (has_kept_roles or not recorded.get("key_roles_known")):
            yield Unknown(Topic.ROLES, role.id)
        else:
            yield _role_difference(Kind.ROLE_EXTRA, role, fixes.remove_role(hsm, role))
    if has_kept_roles:
        yield from (Unknown(Topic.ROLES, role.id) for role in roles.common if role.key)
    if not (recorded.get("key_roles_known") and present.get("key_roles_known")):
        yield Unknown(Topic.ROLES, "/keys/*")


def _role_difference(kind: Kind, role: Role, fix: Fix) -> Difference:
    values = (EXISTS, "") if kind is Kind.ROLE_MISSING else ("", EXISTS)
    return Difference(kind, role.id, *values, fix, role=role)


def compare_hsm(recorded: Inventory, present: Inventory) -> _Results:
    """Yield the part of `compare_estate` that is about the HSM's own resource."""
    old = recorded.get("hsm") or {}
    new: HsmEntry = {} if is_kept(present, "hsm") else present.get("hsm") or {}
    hsm_id = new.get("id", "").lower()

    statuses = old.get("activation_status", ""), new.get("activation_status", "")
    if not {"", "Unknown"}.isdisjoint(statuses):
        yield Unknown(Topic.ACTIVATION)
    elif statuses[0] != statuses[1]:
        yield Difference(Kind.ACTIVATION, hsm_id, *statuses)

    tenants = old.get("tenant", "").lower(), new.get("tenant", "").lower()
    if not all(tenants):
        yield Unknown(Topic.TENANT)
    elif tenants[0] != tenants[1]:
        yield Difference(Kind.TENANT, hsm_id, *tenants)

    times = old.get("created_at", ""), new.get("created_at", "")
    if None in map(instant_ms, times):
        yield Unknown(Topic.CREATION_TIME)
    elif not is_same_time(*times):
        yield Difference(Kind.CREATION_TIME, hsm_id, *times)

    yield from _compare_regions(old, new)
    yield from _compare_identities(old, new)


def _compare_regions(old: HsmEntry, new: HsmEntry) -> _Results:
    before, now = region_states(old), region_states(new)
    for region, state in now.items():
        if not state:
            yield Unknown(Topic.REGIONS, region)
        elif state != SERVING:
            fix = fixes.repair_region(new, region, state)
            yield Difference(Kind.REGION_NOT_SERVING, region, before.get(region, ""), state, fix)
    if old.get("regions") is None or new.get("regions") is None:
        yield Unknown(Topic.REGIONS)
        return
    if not now:  # an HSM has one additional region at most, so another one replaces it
        # A successor may have its primary region where its predecessor had an additional one.
        for region in sorted(before.keys() - {region_key(new.get("location", ""))}):
            fix = fixes.add_region(new, region)
            yield Difference(Kind.REGION_MISSING, region, EXISTS, "", fix)
    for region in sorted(now.keys() - before.keys()):
        yield Difference(Kind.REGION_EXTRA, region, "", EXISTS)


def _compare_identities(old: HsmEntry, new: HsmEntry) -> _Results:
    if old.get("identities") is None or new.get("identities") is None:
        yield Unknown(Topic.IDENTITIES)
        return
    before = {identity.lower(): identity for identity in old["identities"]}
    now = {identity.lower() for identity in new["identities"]}
    lost = sorted(before.keys() - now)
    for identity in lost:
        fix = fixes.attach_identities(new, map(before.__getitem__, lost))
        yield Difference(Kind.IDENTITY_MISSING, identity, EXISTS, "", fix)
    for identity in sorted(now - before.keys()):
        yield Difference(Kind.IDENTITY_EXTRA, identity, "", EXISTS)


def _compare_replication(recorded: Inventory, present: Inventory) -> _Results:
    if present.get("failover_groups") is None:
        yield Unknown(Topic.REPLICATION)
        return
    before = _views_by_group(recorded)
    kept = kept_resources(present)
    for group, views in sorted(_views_by_group(present).items()):
        states = ["" if view["id"].lower() in kept else view["state"] for view in views]
        replication = judge_replication(states)
        if replication is Replication.UNKNOWN:
            yield Unknown(Topic.REPLICATION, group)
        elif replication is not Replication.IN_SYNC:
            is_seeding = replication is Replication.SEEDING
            kind = Kind.REPLICATION_SEEDING if is_seeding else Kind.REPLICATION_STOPPED
            earlier = [view["state"] for view in before.get(group, ())]
            fix = fixes.check_replication(views[0])
            yield Difference(kind, group, worst_state(earlier), worst_state(states), fix)


def _views_by_group(inventory: Inventory) -> dict[str, list[FailoverGroupEntry]]:
    """Return the entries of each failover group: one for each region that lists it."""
    views = defaultdict(list)
    for view in inventory.get("failover_groups") or ():
        views[group_resource(view).id].append(view)
    return views


def _compare_resources(recorded: Inventory, present: Inventory) -> _Results:
    """Compare the standbys, consumers and safeguards."""
    if not all(side.get("hsm") and "instances" in side for side in (recorded, present)):
        yield Unknown(Topic.RESOURCES)
        return
    # The id of a lock or a diagnostic setting starts with that of its HSM.
    before = _protected_by({**recorded, "hsm": {**recorded["hsm"], "id": present["hsm"]["id"]}})
    now = _protected_by(present)
    if any(side.unread or side.listed != set(SAFEGUARD_MEMBERS) for side in (before, now)):
        yield Unknown(Topic.RESOURCES, UNSEEN)
    kept = set(kept_resources(present))
    kept |= {
        group_resource(view).id
        for view in present.get("failover_groups") or ()
        if view["id"].lower() in kept
    }
    for resource in sorted(before.resources | now.resources):
        is_recorded, is_present = resource in before.resources, resource in now.resources
        member = SAFEGUARD_MEMBERS.get(resource.kind)
        if resource.id in kept or (member and is_kept(present, member)):
            yield Unknown(Topic.RESOURCES, resource.id)
        elif is_recorded and is_present:
            continue
        elif is_recorded and _rules_out(present, now, resource, before):
            fix = fixes.replace_resource(resource)
            yield Difference(Kind.RESOURCE_MISSING, resource.id, EXISTS, "", fix, resource.kind)
        elif is_present and _rules_out(recorded, before, resource, now):
            yield Difference(Kind.RESOURCE_EXTRA, resource.id, "", EXISTS, detail=resource.kind)
        else:
            yield Unknown(Topic.RESOURCES, resource.id)


def named_hsm(inventory: Inventory) -> NamedKeyStore:
    """Return the name and DNS suffix of an inventory's HSM."""
    hsm = inventory["hsm"]
    host = hsm.get("uri", "").partition("://")[2].partition("/")[0]
    return NamedKeyStore(hsm["name"], host.partition(".")[2])


def _protected_by(inventory: Inventory) -> Protected:
    standby_ids = (standby["id"] for standby in inventory.get("standbys") or ())
    return protected_in(inventory, named_hsm(inventory), standby_ids)


def _rules_out(side: Inventory, found: Protected, resource: Resource, other: Protected) -> bool:
    """Whether `side` would list a resource that only the `other` side lists, if it existed."""
    if resource.kind == STANDBY and side.get("standbys") is None:
        return False
    return found.rules_out(resource, harmless=other.unread)
