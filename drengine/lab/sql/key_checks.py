"""The periodic check that every instance makes of its keys, and the auto-rotation after it.

Each check asks the HSM, over HTTPS, whether each key that protects databases still unwraps. If
a key is refused, its databases become inaccessible. If access returns within the auto-heal
window they heal by themselves; after that they need a re-evaluation.

Rules:
- there is one read and one unwrap for each distinct key, not for each database: an identity that
  can unwrap one DEK with a key version can unwrap all. A healing database's own DEK is unwrapped;
- during an outage of a key's host, another linked key of the same material may be used instead,
  but not if the key is refused. An outage makes databases inaccessible after `outage_buffer`;
- after the window, a secondary's database is permanently cut off from its primary: secondaries
  have no full backups, so it has to be dropped and seeded again;
- while a database is inaccessible, the next check is due within `heal_within`;
- an instance has one scheduled check at a time: a job with an outdated due time does nothing.
"""

from dataclasses import dataclass
from typing import Any

from drengine.lab.hsm import regions
from drengine.lab.service import Lab
from drengine.lab.sql import activity, database_keys, keycalls, keys, protector, state
from drengine.lab.sql.faults import SqlRefusal
from drengine.lab.sql.keycalls import SqlKeyError
from drengine.lab.sql.names import parse_key_uri
from drengine.lab.store import Tx

Databases = list[tuple[str, state.Doc]]


@dataclass(frozen=True, slots=True)
class _Finding:
    """The result of checking one key: `refusal` is None if the key works."""

    refusal: SqlRefusal | None
    outage: bool = False


def schedule_check(tx: Tx, instance_key: str, instance: state.Doc, first_ms: int) -> None:
    """Schedule an instance's next key check for the virtual time `first_ms`.

    A check that was scheduled earlier then does nothing. The caller saves `instance`.
    """
    instance["next_check_ms"] = first_ms
    tx.schedule("sql.check", {"instance": instance_key, "due_ms": first_ms}, first_ms)


def check_job(lab: Lab, payload: dict[str, Any]) -> None:
    """Job: check that an instance can use its databases' keys, and schedule the next check.

    Databases become inaccessible or heal as a result, and auto-rotation may switch the protector.
    An instance that isn't running, or whose region is down, is only scheduled again. A job that a
    newer one has replaced does nothing.
    """
    instance_key = payload["instance"]
    with lab.store.transaction() as tx:
        instance = state.find(tx, instance_key)
        if instance is None or instance["next_check_ms"] != payload["due_ms"]:
            return
        is_down = regions.is_down(tx, instance["location"], regions.SQL_PART)
        if is_down or state.state_of(instance) != state.READY:
            schedule_check(
                tx, instance_key, instance, tx.now_ms + int(lab.settings.check_cycle * 1000)
            )
            state.store(tx, instance_key, instance)
            return
        databases = [
            (database_key, database)
            for database_key, database in state.databases(tx, instance_key)
            if database["key_uri"]
        ]
        ring = database_keys.ring_of(lab, tx, instance_key, instance)
    databases_by_key = _group_by_key(databases)
    findings = {uri: _check_key(ring, group) for uri, group in databases_by_key.items()}
    healed = _find_healed_databases(lab, ring, databases_by_key, findings)
    with lab.store.transaction() as tx:
        _store_findings(lab, tx, instance_key, databases_by_key, findings, healed)
    _follow_newest_version(lab, instance_key)


def autoheal_expired_job(lab: Lab, payload: dict[str, Any]) -> None:
    """Job: record that a database's auto-heal window has ended, unless it has healed meanwhile.

    A secondary's database can then never be made accessible again, unless the setting
    `lost_secondary` allows it.
    """
    with lab.store.transaction() as tx:
        database = tx.get(state.DATABASES, payload["row"])
        if database is None:
            return
        inaccessibility = database["inaccessible"]
        if inaccessibility is None or inaccessibility["since_ms"] != payload["at_ms"]:
            return
        is_cut_off = (
            inaccessibility["role"] == "Secondary" and lab.settings.lost_secondary == "stays-lost"
        )
        activity.record_autoheal_expired(tx, database, for_good=is_cut_off)
        tx.put(state.DATABASES, payload["row"], database)


def _group_by_key(databases: Databases) -> dict[str, Databases]:
    """Group pairs of store key and database by the URI of the key that protects the database."""
    databases_by_key: dict[str, Databases] = {}
    for key, database in databases:
        databases_by_key.setdefault(database["key_uri"], []).append((key, database))
    return databases_by_key


def _check_key(ring: database_keys.InstanceKeys, databases: Databases) -> _Finding:
    """Check the key that protects `databases`, by unwrapping the DEK of the first database.

    During an outage of the key's host, the key counts as working if another linked key of the same
    material unwraps the DEK.
    """
    sample = databases[0][1]
    try:
        keycalls.check_usable(ring.lab, ring.caller, sample["key_uri"])
        ring.unwrap_dek(sample, spares=False)
    except SqlKeyError as refused:
        ring.refused[sample["key_uri"]] = refused
        if refused.outage and _may_fall_back(ring.lab, sample) and ring.can_unwrap(sample):
            return _Finding(None)
        return _Finding(refused.refusal, refused.outage)
    return _Finding(None)


def _may_fall_back(lab: Lab, database: state.Doc) -> bool:
    """Return whether SQL tries another linked key while the host of a database's key is down."""
    if not keycalls.is_in_vault(database["key_uri"]):
        return True
    lab.reached.add("vault_fallback")
    return lab.settings.vault_fallback


def _find_healed_databases(
    lab: Lab,
    ring: database_keys.InstanceKeys,
    databases_by_key: dict[str, Databases],
    findings: dict[str, _Finding],
) -> set[str]:
    """Return the document keys of the inaccessible databases that heal in this check.

    A database heals if its key works again, it is within the auto-heal window, it isn't marked as
    needing to be seeded again, and its own DEK unwraps.
    """
    healed = set()
    window_start_ms = lab.clock.now_ms() - int(lab.settings.autoheal_window * 1000)
    for uri, databases in databases_by_key.items():
        for database_key, database in databases:
            inaccessibility = database["inaccessible"]
            if findings[uri].refusal is not None or inaccessibility is None:
                continue
            # A check is often due just as the window ends, and must not race the jobs that end it.
            if inaccessibility["since_ms"] <= window_start_ms or activity.needs_reseeding(database):
                continue
            if ring.can_unwrap(database):
                healed.add(database_key)
    return healed


def _store_findings(
    lab: Lab,
    tx: Tx,
    key: str,
    databases_by_key: dict[str, Databases],
    findings: dict[str, _Finding],
    healed: set[str],
) -> None:
    """Change the status of the databases as the findings say, and schedule the next check.

    An online database whose key failed becomes inaccessible: at once if the key was refused, and
    after `outage_buffer` if its host is unavailable. The databases in `healed` come online. `key`
    is the instance's store key.
    """
    instance = state.instance(tx, key)
    role = state.role_of(tx, key, instance)
    earlier_outages = instance.get("outages_since", {})
    outages_since = {
        uri: earlier_outages.get(uri, tx.now_ms)
        for uri, finding in findings.items()
        if finding.outage
    }
    instance["outages_since"] = outages_since
    buffer_start_ms = tx.now_ms - int(lab.settings.outage_buffer * 1000)
    for uri, databases in databases_by_key.items():
        finding = findings[uri]
        is_buffered = finding.outage and outages_since[uri] > buffer_start_ms
        for database_key, _ in databases:
            database = tx.get(state.DATABASES, database_key)
            if database is None or database["key_uri"] != uri:
                continue  # deleted or switched since the check began
            if finding.refusal is not None and not is_buffered and database["status"] == "Online":
                activity.make_inaccessible(tx, key, database, finding.refusal, uri, role)
                window_end_ms = tx.now_ms + int(lab.settings.autoheal_window * 1000)
                tx.schedule(
                    "sql.database.lost", {"row": database_key, "at_ms": tx.now_ms}, window_end_ms
                )
                tx.put(state.DATABASES, database_key, database)
            elif database_key in healed and database["status"] == "Inaccessible":
                activity.make_accessible(tx, key, database, "autoheal")
                tx.put(state.DATABASES, database_key, database)
    seconds = lab.settings.check_cycle
    if any(database["status"] == "Inaccessible" for _, database in state.databases(tx, key)):
        seconds = min(seconds, lab.settings.heal_within)
    schedule_check(tx, key, instance, tx.now_ms + int(seconds * 1000))
    state.store(tx, key, instance)


def _follow_newest_version(lab: Lab, instance_key: str) -> None:
    """Switch an instance with auto-rotation to the newest version of its protector's key.

    The HSM is asked at most once in `auto_rotation_check`. In a failover group the secondary has
    to be first: unless it has linked the same URI, the primary keeps its protector and retries.
    """
    with lab.store.transaction() as tx:
        instance = state.instance(tx, instance_key)
        protector_key = state.protector_key(tx, instance_key, instance)
        caller = state.caller_of(tx, instance)
        if not instance["protector"].get("auto_rotation"):
            return
        if protector_key is None or not caller.principal_id:
            return
        is_due = tx.now_ms >= instance.get("rotation_check_ms", 0)
        if not is_due or instance.get("busy"):
            return
        instance["rotation_check_ms"] = tx.now_ms + int(lab.settings.auto_rotation_check * 1000)
        state.store(tx, instance_key, instance)
    try:
        newest = keycalls.newest_version(lab, caller, protector_key["resolved_uri"])
        if newest.lower() == protector_key["resolved_uri"].lower():
            return
        reason = _link_and_switch(
            lab, instance_key, keycalls.check_key(lab, caller, newest, is_new=False)
        )
    except SqlKeyError as refused:
        reason = refused.refusal
    if reason is not None:
        _record_failed_rotation(lab, instance_key, reason)


def _link_and_switch(lab: Lab, instance_key: str, facts: keycalls.CheckedKey) -> SqlRefusal | None:
    """Link a checked key version to an instance and make it the protector.

    Return why the switch was refused, or None. The key stays linked in either case.
    """
    parsed = parse_key_uri(facts.resolved_uri)
    if parsed is None:
        raise ValueError(f"the HSM named no key: {facts.resolved_uri}")
    with lab.store.transaction() as tx:
        keys.store_key(tx, instance_key, parsed.server_key_name, facts)
    return protector.rotate(lab, instance_key, parsed.server_key_name)


def _record_failed_rotation(lab: Lab, instance_key: str, reason: SqlRefusal) -> None:
    """Log why auto-rotation couldn't switch the protector, and make the next key check retry."""
    with lab.store.transaction() as tx:
        instance = state.instance(tx, instance_key)
        instance["rotation_check_ms"] = 0
        state.store(tx, instance_key, instance)
        tx.log_effect("sql.protector.stays", instance["name"], {"code": reason.code})
