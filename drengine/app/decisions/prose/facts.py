"""Word the facts that the gates of a recovery show. Any other fact is shown in full."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from drengine.app.decisions.prose.wording import Wording, listed
from drengine.model.findings import counted
from drengine.model.hsm_roles import BUILT_IN
from drengine.model.times import instant_ms, utc_text

BLOB: Final = "restore-blob"


def _format_time(text: str) -> str:
    ms = instant_ms(text)
    if not ms:
        return text or "an unknown time"
    return f"{utc_text(ms)[:16].replace('T', ' ')} UTC"


def _resource_name(resource_id: str) -> str:
    return resource_id.rpartition("/")[2]


def _describe_planned_copy(fact: Any) -> Iterator[str]:
    if not (fact["source"] and fact["target"]):
        raise ValueError("it doesn't copy one HSM to another")
    place = ", ".join(filter(None, (fact["location"], fact["resource_group"])))
    backup = f"the backup {fact['backup']}" if fact["backup"] else "a new backup"
    target = f"{fact['target']} ({place})" if place else fact["target"]
    container = f" in {fact['container']}" if fact["container"] else ""
    if fact["target"].lower() == fact["source"].lower():
        yield f"{target} is rebuilt under its old name, with the keys from {backup}{container}."
    else:
        yield f"{target} gets the keys of {fact['source']} from {backup}{container}."
    storage = fact.get("storage") or ""
    if "/userassignedidentities/" in storage.lower():
        yield f"It reads and writes backups as the managed identity {_resource_name(storage)}."


def _describe_hsm(fact: Any) -> Iterator[str]:
    if deleted := fact.get("soft_deleted"):
        by = f" by {fact['deleted_by']}" if fact.get("deleted_by") else ""
        yield (
            f"{fact['name']} was deleted{by} at {_format_time(deleted['deletion_date'])}, and can"
            f" be recovered until {_format_time(deleted['scheduled_purge_date'])}."
        )
    elif not fact["exists"]:
        yield f"{fact['name']} was not found in Azure."
    if fact.get("exists"):
        states = {"Active": "active", "NotActivated": "not activated yet"}
        state = states.get(fact["activation"], fact["activation"])
        protection = "on" if fact["purge_protection"] else "off"
        sentences = (
            f"{fact['name']} ({fact['location']}) is {state}; purge protection is {protection}."
        )
        if fact.get("public_access") == "Enabled" and fact.get("default_action") != "Deny":
            sentences += " It accepts connections from all networks."
        yield sentences


def _describe_standby(fact: Any) -> Iterator[str]:
    yield (
        f"The standby {fact.get('name') or fact['standby']} ({fact['state'] or 'no state'}) has the"
        f" keys of {fact['standby_of'] or 'an unknown HSM'} as of"
        f" {_format_time(fact['refreshed_at'])}."
    )
    if missing := fact.get("younger_keys"):
        yield f"It lacks the newer key versions {listed(map('/'.join, missing))}."
    if lost := [*fact.get("younger", ()), *fact.get("deleted", ())]:
        yield f"The restore can destroy its key versions {listed(lost)}."


def _describe_blob(fact: Any) -> Iterator[str]:
    provenance = fact["made"]
    if shares := provenance.get("custodians"):
        signed = listed(provenance.get("signed") or ["no one"])
        count = counted(len(shares), "share")
        required = provenance["required"]
        yield f"The restore blob is from {count} ({required} needed); {signed} signed."
    else:
        yield "A restore blob was delivered, without a record of whose shares it was made from."


def _describe_target_keys(fact: Any) -> Iterator[str]:
    if fact["names"]:
        yield f"A restore destroys the keys that the target has now: {listed(fact['names'])}."
    else:
        yield "The target has no keys that a restore would destroy."


def _describe_backup(fact: Any) -> Iterator[str]:
    yield f"The backup {fact['folder']} was taken at {_format_time(fact['taken_at'])}."


def _describe_assignments(rows: Any) -> Iterator[str]:
    holders: dict[tuple[str, str], list[str]] = {}
    for assignment in rows:
        consumers = f" ({', '.join(assignment['of'])})" if assignment["of"] else ""
        holders.setdefault((assignment["role"], assignment["scope"]), []).append(
            assignment["principal"] + consumers
        )
    for (role, scope), principals in holders.items():
        built_in = BUILT_IN.get(role.lower())
        name = built_in[0].removeprefix("Managed HSM ") if built_in else f"Role {role}"
        yield f"- {name} on {scope}: {listed(principals)}"


def _describe_restored_roles(fact: Any, hsm: str = "The target") -> Iterator[str]:
    if not fact["roles"]:
        yield f"{hsm} gets the backup's role assignments. They are unknown: no inventory has them."
        return
    caveat = "" if fact["key_roles_known"] else " It may lack roles on single keys."
    yield (
        f"{hsm} gets the backup's role assignments, which can differ from this inventory of"
        f" {_format_time(fact['inventory_at'])}.{caveat}"
    )
    yield from _describe_assignments(fact["roles"])


def _describe_standby_roles(fact: Any) -> Iterator[str]:
    if fact:
        yield from _describe_restored_roles(fact, "The standby")


def _describe_grants(fact: Any) -> Iterator[str]:
    if fact:
        yield "If a managed identity can't use its keys, it gets at most:"
        yield from _describe_assignments(fact)


def _describe_sql_groups(fact: Any) -> Iterator[str]:
    instances = [instance for group in fact["groups"] for instance in group["instances"]]
    if not instances:
        yield "The plan has no SQL managed instances."
        return
    databases = counted(sum(len(instance["databases"]) for instance in instances), "database")
    names = listed(instance["name"] for instance in instances)
    yield f"SQL instances that will use {fact['target']}: {names} ({databases})."
    for note in dict.fromkeys(
        instance["protector"] for instance in instances if "protector" in instance
    ):
        names = listed(
            instance["name"] for instance in instances if instance.get("protector") == note
        )
        yield f"TDE protector of {names}: {note}."


def _describe_consumers(fact: Any) -> Iterator[str]:
    if names := [f"{consumer['name']} ({consumer['kind']})" for consumer in fact["switched"]]:
        yield f"Resources that will use {fact['target']}: {', '.join(names)}."
    for consumer in fact["people"]:
        name, kind = consumer["name"], consumer["kind"]
        yield f"Must be switched manually: {name} ({kind}): {consumer['why']}."


def _describe_reseed(fact: Any) -> Iterator[str]:
    for reseed in fact:
        group, primary, secondary = (
            _resource_name(reseed[key]) for key in ("failover_group", "primary", "secondary")
        )
        if dropped := [
            database_id.rpartition("/managedInstances/")[2] for database_id in reseed["drop"]
        ]:
            yield f"Permanently drops {listed(dropped).replace('/databases/', '/')}."
            yield "The run first gives them time to heal, which can take an hour or more."
        verb = "Deletes and recreates" if reseed["delete_group_first"] else "Creates"
        yield f"{verb} the failover group {group}, from {primary} to {secondary}."
        yield f"The listener of {group} is down until seeding ends, which can take hours or days."


def _describe_changes(fact: Any) -> Iterator[str]:
    yield f"Changes to {fact['hsm']} and its users:"
    yield from (f"- {change}" for change in fact["changes"])
    if fact.get("new"):
        yield f"NEW, not in the kit that an owner signed: {listed(fact['new'])}."
    yield from (f"The run can't restore {resource}." for resource in fact["left_to_people"])
    yield (
        "To leave an item out, reject this request. The operator then starts again with"
        " --input accept_missing=ID, and the other changes still follow."
    )


def _describe_accepted_missing(fact: Any) -> Iterator[str]:
    return (f"Stays missing: {missing['item']} ({missing['resource']})." for missing in fact)


def _describe_abandoned_hsm(fact: Any) -> Iterator[str]:
    yield f"{fact['name']} was left by run {fact['run']} ({fact['ended']})."
    yield f"Its administrators are {listed(fact['administrators'])}."
    yield f"It has {'its' if fact['domain'] else 'no'} security domain."


def _no_sentences(_fact: Any) -> tuple[str, ...]:
    """Say nothing; the fact's unusual and unknown keys are still shown in full."""
    return ()


def _keys_below(parent: str, keys: str) -> str:
    """Return space-separated keys as dotted paths below `parent`, with a leading space."""
    return "".join(f" {parent}.{key}" for key in keys.split())


_DELETED: Final = _keys_below(
    "soft_deleted", "name hsm_id location purge_protection deletion_date scheduled_purge_date"
)
_HSM: Final = Wording(
    _describe_hsm,
    "name exists id uri location provisioning provisioned activation purge_protection tenant"
    " soft_delete_days run_tag bypass default_action public_access" + _DELETED,
)
_STANDBY: Final = "source exists standby_of state refreshed_at"
_ROLE: Final = "principal role scope of"
_ROLES: Final = "inventory_at key_roles_known" + _keys_below("roles", _ROLE)

FACTS: Final[Mapping[str, Wording]] = {
    "source-hsm": _HSM,
    "deleted-hsm": Wording(
        _describe_hsm, "name deleted_by" + _DELETED, "lost_group state activation"
    ),
    "planned": Wording(
        _describe_planned_copy, "source target resource_group location backup container storage"
    ),
    "target-hsm": _HSM,
    "abandoned-hsm": Wording(
        _describe_abandoned_hsm,
        "name id run ended created_at administrators domain activation purge_protection",
        "problems",
    ),
    "standby": Wording(
        _describe_standby,
        f"{_STANDBY} name location activation purge_protection inventory younger_keys"
        " of_predecessor",
    ),
    "catch-up": Wording(_describe_standby, f"{_STANDBY} standby backup_at younger deleted"),
    "standby-users": Wording(_no_sentences, "", "users unread"),
    "exchange-key": Wording(_no_sentences, "x5t_256"),
    BLOB: Wording(
        _describe_blob,
        "step sha256 size exchange"
        + _keys_below(
            "made", "form transcript custodians required signed deviations deviation_count"
        ),
    ),
    "backup-folder": Wording(_describe_backup, "folder taken_at taken_at_ms blobs size digest"),
    "target-keys": Wording(_describe_target_keys, "active names"),
    "restored-roles": Wording(_describe_restored_roles, _ROLES),
    "planned-groups": Wording(
        _describe_sql_groups,
        "target groups.name"
        + _keys_below("groups.instances", "name role location databases keys protector"),
    ),
    "planned-consumers": Wording(
        _describe_consumers,
        "target people.name people.kind people.why"
        + _keys_below("switched", "name kind location first key after_loss"),
        "unread",
    ),
    "planned-grants": Wording(_describe_grants, _ROLE),
    "consumer-keys": Wording(
        _no_sentences, "target activation purge_protection consumers", "missing is_source"
    ),
    "reseed": Wording(
        _describe_reseed,
        "failover_group primary secondary drop delete_group_first"
        " policy.readOnlyEndpoint.failoverPolicy policy.readWriteEndpoint.failoverPolicy",
    ),
    "planned-changes": Wording(_describe_changes, "hsm changes left_to_people new"),
    "standby-roles": Wording(_describe_standby_roles, _ROLES),
    "accepted-missing": Wording(_describe_accepted_missing, "item resource"),
}
"""The wording of each known fact, in the order in which the facts are shown."""
