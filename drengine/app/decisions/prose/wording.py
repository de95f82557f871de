"""Turn the context and the facts of a gate's request into sentences.

`CONTEXT` and `FACTS` have the `Wording` of each known part. `describe` applies a wording, and
shows in full whatever its sentences don't cover, so that nothing is hidden from an approver.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal

from drengine.model.canonical import plain
from drengine.model.findings import format_count
from drengine.model.hsm_roles import BUILT_IN
from drengine.model.key_properties import KeyReplacement, find_changes
from drengine.model.marks import marks_in
from drengine.model.plan_summary import CommandLine, ComparedOption, GateEffect
from drengine.model.records import is_excerpt
from drengine.model.times import instant_ms, utc_text

_Keys = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Wording:
    """How a fact is described. Keys are dotted paths without list indexes, separated by spaces.

    Attributes:
        sentences: returns the sentences for a fact; it raises if the fact has another form.
        known: the keys that the sentences state, or that are left to `--details`.
        unusual: the keys that are shown in full unless they are empty.
    """

    sentences: Callable[[Any], Iterable[str]]
    known: str
    unusual: str = ""


def describe(name: str, fact: Any, wording: Wording | None) -> list[str]:
    """Return a fact's sentences, followed by a line of JSON for each part that they don't cover.

    Without a wording, or if the fact doesn't have the form that it expects, the whole fact is shown
    as JSON.
    """
    if wording is None:
        return [*in_full(name, fact)]
    try:
        sentences = [*wording.sentences(fact)]
    except (LookupError, TypeError, ValueError, AttributeError):  # another version's form
        return [*in_full(name, fact)]
    covered_keys = _parse_keys(wording.known)
    unusual_keys = _parse_keys(wording.unusual)
    parent_keys = {
        keys[:length] for keys in covered_keys | unusual_keys for length in range(len(keys))
    }

    def show_unknown_parts(label: str, keys: _Keys, part: Any) -> Iterator[str]:
        if isinstance(part, Mapping) and keys in parent_keys:
            for key, member in part.items():
                yield from show_unknown_parts(f"{label}.{key}", (*keys, key), member)
            return
        if isinstance(part, (list, tuple)) and keys in parent_keys | covered_keys:
            for index, row in enumerate(part):
                row_name = row.get("name", index) if isinstance(row, Mapping) else index
                yield from show_unknown_parts(f"{label}[{row_name}]", keys, row)
            return
        if keys in covered_keys and not isinstance(part, Mapping):
            return  # the sentences cover it
        if not part and keys in unusual_keys | parent_keys:
            return  # it is expected to be empty
        yield from in_full(label, part)

    return [*sentences, *show_unknown_parts(name, (), fact)]


def _parse_keys(dotted_paths: str) -> set[_Keys]:
    return {tuple(path.split(".")) for path in dotted_paths.split()}


def in_full(label: str, value: Any) -> Iterator[str]:
    """Yield one line with a label and a whole value as JSON."""
    yield f"{label}: {json.dumps(plain(value), ensure_ascii=False, sort_keys=True)}"


def first_rows(fact: Any, excerpts: list[Any]) -> Any:
    """Return a fact with each excerpt of a list replaced by its rows; collect the `excerpts`."""
    if is_excerpt(fact):
        excerpts.append(fact)
        return fact["first"]
    if isinstance(fact, Mapping):
        return {key: first_rows(member, excerpts) for key, member in fact.items()}
    return fact


def join_names(names: Iterable[str]) -> str:
    """Join names as "a, b and c", without repeats and however many there are.

    Raises:
        TypeError: `names` is a string.
        ValueError: there are no names.
    """
    if isinstance(names, str):
        raise TypeError("expected a list")
    *first, last = dict.fromkeys(names)
    return f"{', '.join(first)} and {last}" if first else last


# The context of a request: what the plan says about the gate.

_ADMINS: Final = "Administrators of the new HSM: {admins}."
_GRANTS: Final[Mapping[str, str]] = {
    "hsm.grant_self": "Grants Crypto Auditor on /keys to {operator}, to list the target's keys.",
    "hsm.restore": "The restore replaces the target's role assignments with the backup's.",
    "hsm.grant_identities": "Each switched resource's managed identity gets any missing permission"
    " to use its keys.",
}
_COMMANDS: Final[Mapping[Literal["run", "check"], str]] = {
    "run": "Runs",
    "check": "Checks the result with",
}


def _describe_effects(context: Any) -> Iterator[str]:
    """Yield what an approval allows: granted permissions, commands, and irreversible steps."""
    effects: Sequence[GateEffect] = context.get("effects", ())
    operator = f"the operator ({context.get('principal', 'principal unknown')})"
    if planner := context.get("planned_as"):
        operator = f"the workers' principal ({context['principal']})"
        yield f"This run acts as {operator}, not as the planner ({planner})."
    for effect in effects:
        template = _ADMINS if "admins" in effect else _GRANTS.get(effect["action"])
        if template:
            admins = effect.get("admins") or []
            if isinstance(admins, str):  # an expression that isn't evaluated yet
                admins = [admins]
            yield template.format(operator=operator, admins=join_names([operator, *admins]))
        elif effect.get("grants"):
            yield f"Grants permissions, as {operator}: {effect['title']}."
        for key, verb in _COMMANDS.items():
            if key in effect:
                arguments = " ".join(map(_quote_argument, effect[key]))
                yield f"{verb}: {arguments}{describe_environment(effect)}"
    if titles := [effect["title"] for effect in effects if effect.get("irreversible")]:
        yield f"Can't be undone: {'; '.join(dict.fromkeys(titles))}."


def describe_environment(command: CommandLine) -> str:
    """Return the variables of a planned command, as text that follows the command."""
    settings = []
    for variable in command.get("environment", ()):
        if "secret" in variable:
            source = _quote_argument(variable["secret"] or "nowhere")
            settings.append(f"{variable['name']}=<secret from {source}>")
        else:
            settings.append(f"{variable['name']}={_quote_argument(variable['value'])}")
    return f" (environment: {', '.join(settings)})" if settings else ""


def _quote_argument(value: Any) -> str:
    """Quote an argument. A line break in a script separates commands, so it must stay visible."""
    return shlex.quote(str(value)) if str(value).isprintable() else json.dumps(value)


def _describe_timing(option: ComparedOption) -> str:
    """Say when a recovery option has the keys online, and whether that is in time for auto-heal."""
    duration_ms = option["keys_back_ms"]
    if duration_ms is None:
        when = "after an unknown time"
    else:
        minutes = -(-duration_ms // 60_000)  # rounded up
        when = f"in about {minutes} min"
    verdict = {True: ", in time for auto-heal", False: ", too late for auto-heal", None: ""}
    return f"keys back {when}{verdict[option['in_time']]}"


def _describe_context(context: Any) -> Iterator[str]:
    """Yield what an approval allows, the plan's unsigned values, and each option's timing."""
    yield from dict.fromkeys(_describe_effects(context))
    yield from (mark.sentence for mark in marks_in(context))
    # `in_time` says whether the keys would be online before the auto-heal deadline; None if
    # unknown.
    options: Sequence[ComparedOption] = context.get("ways", ())
    for option in options:
        if option["chosen"]:
            sentence = f"As of the plan: {_describe_timing(option)}."
            if all(other["in_time"] is False for other in options):
                sentence += " No other option is in time."
            yield sentence
    for option in options:
        if option["in_time"] and not option["chosen"]:
            timing = _describe_timing({**option, "in_time": None})
            yield f"{OTHER_WAY}, as of the plan: {option['title']} ({timing})."


def describe_hsms(context: Any) -> Iterator[str]:
    """Yield the line that names source and target, if the run has any."""
    source, target = context.get("source"), context.get("target")
    if source and target and source != target:
        yield f"Source HSM: {source}. Target HSM: {target}."
    elif source or target:
        yield f"HSM: {source or target}."


SAID_BY_FACT: Final = {
    _GRANTS["hsm.restore"]: "restored-roles",
    _GRANTS["hsm.grant_identities"]: "planned-grants",
}
"""Sentence -> the fact that replaces it, because it names the principals."""
OTHER_WAY: Final = "Another option would be in time"
CONTEXT: Final = Wording(
    _describe_context,
    "source target principal reject_ends_run effects.action effects.title effects.admins"
    " planned_as effects.grants effects.irreversible effects.run effects.check"
    " effects.environment.name effects.environment.value effects.environment.secret"
    " ways.runbook ways.title ways.chosen ways.keys_back_ms ways.in_time"
    " unsigned.kind unsigned.name unsigned.value",
)


# The facts that the gates of a recovery show.

BLOB: Final = "restore-blob"


def _format_time(text: str) -> str:
    """Return a timestamp as `YYYY-MM-DD HH:MM UTC`; text that isn't one is returned as it is."""
    ms = instant_ms(text)
    if not ms:
        return text or "an unknown time"
    return f"{utc_text(ms)[:16].replace('T', ' ')} UTC"


def _resource_name(resource_id: str) -> str:
    return resource_id.rpartition("/")[2]


def _describe_planned_copy(fact: Any) -> Iterator[str]:
    """Yield which HSM gets the keys from which backup, and the identity that accesses the backups.

    Raises:
        ValueError: the plan lacks a source or target. `describe` then shows the fact as JSON.
    """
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
    """Yield whether an HSM is soft-deleted, missing or present, and a present one's state."""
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


def _describe_deleted_hsm(fact: Any) -> Iterator[str]:
    """Yield since when an HSM is soft-deleted, or that it has been recovered."""
    if fact["soft_deleted"] is None and fact["state"]:
        yield f"{fact['name']} is no longer deleted."
    else:
        yield from _describe_hsm(fact)


def _describe_standby(fact: Any) -> Iterator[str]:
    """Yield whose keys a standby has, as of when, and the key versions it lacks or may lose."""
    yield (
        f"The standby {fact.get('name') or fact['standby']} ({fact['state'] or 'no state'}) has the"
        f" keys of {fact['standby_of'] or 'an unknown HSM'} as of"
        f" {_format_time(fact['refreshed_at'])}."
    )
    if missing := fact.get("younger_keys"):
        yield f"It lacks the newer key versions {join_names(map('/'.join, missing))}."
    if at_risk := [*fact.get("younger", ()), *fact.get("deleted", ())]:
        yield f"The restore can destroy its key versions {join_names(at_risk)}."


def _describe_blob(fact: Any) -> Iterator[str]:
    """Yield from how many shares a restore blob was created, and which custodians signed."""
    provenance = fact["made"]
    if shares := provenance.get("custodians"):
        signed = join_names(provenance.get("signed") or ["no one"])
        count = format_count(len(shares), "share")
        required = provenance["required"]
        yield f"The restore blob is from {count} ({required} needed); {signed} signed."
    else:
        yield "A restore blob was delivered, without a record of whose shares it was made from."


def _describe_target_keys(fact: Any) -> Iterator[str]:
    if fact["names"]:
        yield f"A restore destroys the keys that the target has now: {join_names(fact['names'])}."
    else:
        yield "The target has no keys that a restore would destroy."


def _describe_backup(fact: Any) -> Iterator[str]:
    yield f"The backup {fact['folder']} was taken at {_format_time(fact['taken_at'])}."


def _describe_assignments(rows: Any) -> Iterator[str]:
    """Yield a list item for each role and scope, with the principals that have it."""
    principals_by_role: dict[tuple[str, str], list[str]] = {}
    for assignment in rows:
        # `of` names the resources that use this principal as their identity.
        consumers = f" ({', '.join(assignment['of'])})" if assignment["of"] else ""
        principals_by_role.setdefault((assignment["role"], assignment["scope"]), []).append(
            assignment["principal"] + consumers
        )
    for (role, scope), principals in principals_by_role.items():
        built_in = BUILT_IN.get(role.lower())
        name = built_in[0].removeprefix("Managed HSM ") if built_in else f"Role {role}"
        yield f"- {name} on {scope}: {join_names(principals)}"


def _describe_restored_roles(fact: Any, hsm: str = "The target") -> Iterator[str]:
    """Yield the role assignments that a restore gives an HSM, as far as an inventory shows them.

    `hsm` is the subject of the first sentence.
    """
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
    """Yield the role assignments that the run may create for managed identities."""
    if fact:
        yield "If a managed identity can't use its keys, it gets at most:"
        yield from _describe_assignments(fact)


def _describe_sql_groups(fact: Any) -> Iterator[str]:
    """Yield the SQL instances that will use the target HSM, and remarks on TDE protectors."""
    instances = [instance for group in fact["groups"] for instance in group["instances"]]
    if not instances:
        yield "The plan has no SQL managed instances."
        return
    databases = format_count(sum(len(instance["databases"]) for instance in instances), "database")
    names = join_names(instance["name"] for instance in instances)
    yield f"SQL instances that will use {fact['target']}: {names} ({databases})."
    for note in dict.fromkeys(
        instance["protector"] for instance in instances if "protector" in instance
    ):
        names = join_names(
            instance["name"] for instance in instances if instance.get("protector") == note
        )
        yield f"TDE protector of {names}: {note}."


def _describe_consumers(fact: Any) -> Iterator[str]:
    """Yield the resources that the run switches to the target HSM, then the manual ones."""
    if names := [f"{consumer['name']} ({consumer['kind']})" for consumer in fact["switched"]]:
        yield f"Resources that will use {fact['target']}: {', '.join(names)}."
    for consumer in fact["people"]:
        name, kind = consumer["name"], consumer["kind"]
        yield f"Must be switched manually: {name} ({kind}): {consumer['why']}."


def _describe_reseed(fact: Any) -> Iterator[str]:
    """Yield, for each failover group to reseed, the databases that are dropped and the downtime."""
    for reseed in fact:
        group, primary, secondary = (
            _resource_name(reseed[key]) for key in ("failover_group", "primary", "secondary")
        )
        if dropped := [
            database_id.rpartition("/managedInstances/")[2] for database_id in reseed["drop"]
        ]:
            yield f"Permanently drops {join_names(dropped).replace('/databases/', '/')}."
            yield "The run first gives them time to heal, which can take an hour or more."
        verb = "Deletes and recreates" if reseed["delete_group_first"] else "Creates"
        yield f"{verb} the failover group {group}, from {primary} to {secondary}."
        yield f"The listener of {group} is down until seeding ends, which can take hours or days."


def _describe_changes(fact: Any) -> Iterator[str]:
    """Yield the changes that a follow-up run makes, those it can't, and how to omit one."""
    yield f"Changes to {fact['hsm']} and its consumers:"
    yield from (f"- {change}" for change in fact["changes"])
    if fact.get("new"):
        yield f"NEW, not in the kit that an owner signed: {join_names(fact['new'])}."
    yield from (f"The run can't restore {resource}." for resource in fact["left_to_people"])
    yield (
        "To leave an item out, reject this request. The operator then starts again with"
        " --input accept_missing=ID, and the other changes still follow."
    )


def _describe_accepted_missing(fact: Any) -> Iterator[str]:
    """Yield a sentence for each item that the operator has chosen not to restore."""
    return (f"Stays missing: {missing['item']} ({missing['resource']})." for missing in fact)


def _describe_abandoned_hsm(fact: Any) -> Iterator[str]:
    """Yield which run left an HSM, its administrators, and whether it has a security domain."""
    yield f"{fact['name']} was left by run {fact['run']} ({fact['ended']})."
    yield f"Its administrators are {join_names(fact['administrators'])}."
    yield f"It has {'its' if fact['domain'] else 'no'} security domain."


def _describe_new_key(fact: KeyReplacement | None) -> Iterator[str]:
    """Yield what a rotation's new key is like, and how it differs from the keys that it replaces.

    A change that weakens the key is also a warning of the gate's rule.
    """
    if fact is None:
        return
    new = fact["new"]
    if new["kind"]:
        kind = new["kind"]
        if new["bits"]:
            kind += f" with {new['bits']} bits"
        if new["curve"]:
            kind += f" on the curve {new['curve']}"
        operations = join_names(new["operations"] or ["the default operations"])
        yield f"The new key {new['name']} is {kind}, and permits {operations}."
    else:
        yield f"The type and size of the new key {new['name']} are unknown."
    if "existing_version" in fact:
        yield "It exists already: this run did not create it."
    if new["exportable"]:
        yield "It may be exportable, like the key's newest version."
    changes = find_changes(fact)
    yield from (f"{change.text[0].upper()}{change.text[1:]}." for change in changes)
    if fact["old"] and not changes:
        names = join_names(old["name"] for old in fact["old"])
        yield f"Its type, size, operations and exportability are those of {names}."


def _describe_vault_pair(fact: Any) -> Iterator[str]:
    """Yield the two vaults, each instance's protector and future vault, and the keys to copy."""
    first, second = fact["vaults"]
    yield (
        f"Keys are copied from the vault {first['name']} ({first['location']}) to"
        f" {second['name']} ({second['location']})."
    )
    for instance in fact["instances"]:
        yield (
            f"{instance['name']} ({instance['role'].lower()}, {instance['location']}) will use"
            f" {instance['vault'] or 'neither vault'}. Its protector is now"
            f" {instance['protector'] or 'managed by the service'}."
        )
    if fact["keys"]:
        yield f"Keys that the group uses now: {join_names(key['name'] for key in fact['keys'])}."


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
_KEY: Final = "name kind bits curve operations exportable"
_NEW_KEY: Final = Wording(
    _describe_new_key, "existing_version" + _keys_below("new", _KEY) + _keys_below("old", _KEY)
)
_STANDBY: Final = "source exists standby_of state refreshed_at"
_ROLE: Final = "principal role scope of"
_ROLES: Final = "inventory_at key_roles_known" + _keys_below("roles", _ROLE)

FACTS: Final[Mapping[str, Wording]] = {
    "source-hsm": _HSM,
    "deleted-hsm": Wording(
        _describe_deleted_hsm, "name deleted_by" + _DELETED, "lost_group state activation"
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
    # The rules of these gates report whatever is wrong with a vault, a key or the new key's name.
    "vault-pair": Wording(
        _describe_vault_pair,
        _keys_below("vaults", "name location geography tenant purge_protection lets_in premium")
        + _keys_below("instances", "name role location protector rotates vault")
        + _keys_below("keys", "name versions kind bits enabled expires in_second")
        + _keys_below("new_key", "name made_by taken_in deleted_in"),
    ),
    "new-key": _NEW_KEY,
    "new-version": _NEW_KEY,
}
"""The wording of each known fact, in the order in which the facts are shown."""
