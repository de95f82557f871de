"""Find out why SQL Managed Instances can't use the keys of their databases.

Every cause is reported with the smallest change that removes it, and with who makes that change:
the run, people, or another runbook.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from drengine.actions.rules.contract import DOCS, Rule, RuleContext, rule_of
from drengine.actions.shapes.consumer_facts import AccessRepair, KeyAttributeChange
from drengine.common.canonical_json import JsonObject
from drengine.common.shell import command
from drengine.common.text import format_names
from drengine.estate.consumers.key_validation import (
    NETWORK_CODES,
    advise_on_failure,
    describe_failure,
)
from drengine.estate.differences import fixes
from drengine.runbook.types.findings import Finding, Findings, block, ok, warn

_SOURCE: Final = f"{DOCS}azure-sql/database/transparent-data-encryption-byok-overview"
_RULE: Final = "key-access"
DELETED: Final = "is deleted"
GONE: Final = "is gone"
MISSING: Final = "is not there"
"""A key that may be deleted or purged: this account is not allowed to see which."""

EXPIRED: Final = "has expired"


class Fix(StrEnum):
    """Who removes a cause."""

    RUN = "run"
    PEOPLE = "people"
    RUNBOOK = "another runbook"


@dataclass(frozen=True, slots=True)
class AccessCause:
    """One reason why databases can't use their key.

    Attributes:
        id: the kind of cause and its subject; equal in two readings of the same state.
        what: the description of the cause.
        how: the remedy: a sentence if the run applies it, else advice with a command.
        request: the change that the run sends to remove the cause.
        who: the affected instance; empty if the cause isn't specific to one instance.
        blocks_all: whether nothing can be known or done for any instance until it is removed.
    """

    id: str
    what: str
    fix: Fix
    how: str
    request: AccessRepair | None = None
    who: str = ""
    blocks_all: bool = False

    @property
    def text(self) -> str:
        """The description, preceded by the instance's name if the cause is specific to one."""
        return ": ".join(filter(None, (self.who, self.what)))


def causes_of(facts: JsonObject) -> tuple[AccessCause, ...]:
    """Return the causes that the facts `key-access` show, the most basic first.

    If the HSM isn't active, that is the only cause: without it nothing else can be known.
    """
    hsm = facts["hsm"]
    if hsm["state"] != "Active":
        return (_inactive_hsm_cause(hsm),)
    return tuple(_active_hsm_causes(facts))


def _inactive_hsm_cause(hsm: JsonObject) -> AccessCause:
    """Return the cause for an HSM that is soft-deleted, unreadable, purged or not yet active.

    The run can remove none of these: the remedy is another runbook, or a manual task.
    """
    name, state = hsm["name"], str(hsm["state"])
    cause_id = f"hsm:{name}"
    if state == DELETED:
        text = f"the HSM {name} was deleted; Azure keeps it until {hsm['purged_at']}"
        how = command("drengine plan mhsm-recover-deleted --input hsm={}", name)
        return AccessCause(cause_id, text, Fix.RUNBOOK, f"Undelete it: {how}")
    if why := hsm.get("unknown"):
        text = f"whether the HSM {name} exists is not known: {why}"
        how = command("drengine recover --hsm {}", name)
        return AccessCause(
            cause_id, text, Fix.PEOPLE, f"Plan again once it can be read. If it is lost: {how}"
        )
    if state == GONE:
        text = (
            f"the HSM {name} is neither active nor soft-deleted: it was purged with its keys, or"
            " this isn't the name of a Managed HSM"
        )
        how = command("drengine recover --hsm {}", name)
        return AccessCause(cause_id, text, Fix.RUNBOOK, f"Restore its backup into a new one: {how}")
    if state == "NotActivated":
        text = f"the HSM {name} has no security domain, and so no keys; waiting won't activate it"
        how = command("drengine recover --hsm {}", name)
        return AccessCause(cause_id, text, Fix.RUNBOOK, f"Restore the keys from a backup: {how}")
    text = f"the HSM {name} is {state}, so no SQL instance can use its keys"
    return AccessCause(cause_id, text, Fix.PEOPLE, "Wait until it is Active, then plan again")


def _active_hsm_causes(facts: JsonObject) -> Iterator[AccessCause]:
    """Yield why instances can't use the keys of an active HSM, the most basic cause first.

    The order is: its firewall, unreadable keys or roles, identities, keys, and the network. A cause
    with `holds_all` must be removed before anything can be done for any instance.
    """
    hsm = str(facts["hsm"]["name"])
    if not facts["hsm"]["lets_in"]:
        yield AccessCause(
            f"firewall:{hsm}",
            f"the firewall of {hsm} lets no instance in: trusted services may not pass it, and it"
            " has no private endpoint",
            Fix.PEOPLE,
            "network team: let trusted Azure services in, or create a private endpoint:"
            + command(" az keyvault update-hsm --hsm-name {} --bypass AzureServices", hsm),
            blocks_all=True,
        )
    if why := facts["unread"]:
        yield AccessCause(
            f"unread:{hsm}",
            f"the keys or roles of {hsm} cannot be read from here: {why}",
            Fix.PEOPLE,
            "HSM administrator: give this account the role Managed HSM Crypto User, or resume the"
            " run from where the HSM can be reached",
            blocks_all=True,
        )
    for instance in facts["instances"]:
        yield from _identity_causes(instance)
    for key in facts["keys"]:
        if key["problem"]:
            yield _key_cause(hsm, key)
    if not facts["unread"]:
        yield from _network_causes(facts)


def _identity_causes(instance: JsonObject) -> Iterator[AccessCause]:
    """Yield a cause if the instance has no managed identity, and one for each role it lacks."""
    name, principal = instance["name"], instance["principal"]
    if not principal:
        yield AccessCause(
            f"identity:{name}",
            "no managed identity now, so no key can be used",
            Fix.PEOPLE,
            "database owner: assign an identity, and the run then grants it access to the key:"
            + command(
                " az sql mi update -g {} -n {} --assign-identity", instance["resource_group"], name
            ),
            who=name,
        )
    for scope in instance["lacks"]:
        yield AccessCause(
            f"role:{name}:{scope}",
            "the managed identity has no role to use the key",
            Fix.RUN,
            f"gives it the role Managed HSM Crypto Service Encryption User at {scope}",
            {"grant": [principal, scope]},
            who=name,
        )


def _key_cause(hsm: str, key: JsonObject) -> AccessCause:
    """Return the cause for a key that is deleted, missing, disabled or outside its validity.

    The run itself recovers a soft-deleted key, and changes the attributes of a disabled, expired or
    not yet valid version. A purged key (`GONE`), or one that may be deleted or purged (`MISSING`),
    is a manual task.
    """
    name, problem, kid = key["name"], str(key["problem"]), key["kid"]
    is_missing = problem in (DELETED, GONE, MISSING)
    cause_id = f"key:{name}:{MISSING if is_missing else problem}"
    text = f"the key {name} {problem}"
    if newer := key["newer"]:
        text += f"; its version {newer} is newer, and the databases do not use it yet"
    if problem == DELETED:
        text += f"; it can be recovered until {key['purged_at']}"
        how = "recovers the key, with all its versions"
        return AccessCause(cause_id, text, Fix.RUN, how, {"recover": str(name).partition("/")[0]})
    if problem in (MISSING, GONE):
        fate = "purged" if problem == GONE else "deleted or purged"
        text += f"; it was {fate}, or a restore replaced all keys of {hsm}: then cancel this run,"
        text += " and plan mhsm-rollback-restore"
    if problem == MISSING:
        how = "HSM administrator: let this account see deleted keys and recover them:" + command(
            " az keyvault role assignment create --hsm-name {} --scope /keys --role 'Managed HSM"
            " Crypto Officer' --assignee-object-id {}",
            hsm,
            key["reader"],
        )
        return AccessCause(cause_id, text, Fix.PEOPLE, how, blocks_all=True)
    if problem == GONE:
        restore = fixes.restore_key_command(hsm, name.partition("/")[0])
        how = f"HSM administrator: restore only this key from a backup of the HSM: {restore}"
        return AccessCause(cause_id, text, Fix.PEOPLE, how)
    repairs: dict[str, tuple[KeyAttributeChange, str]] = {
        "is disabled": ({"enabled": True}, "enables the key version"),
        EXPIRED: ({"exp": None}, "extends the expiration date of the key version"),
        "is not valid yet": ({"nbf": None}, "makes the key version valid from now on"),
    }
    change, how = repairs[problem]
    return AccessCause(cause_id, text, Fix.RUN, how, {"change": kid, "attributes": change})


def _network_causes(facts: JsonObject) -> Iterator[AccessCause]:
    """Yield a cause for each instance that can't reach the HSM, or whose validation has failed."""
    host = facts["hsm"]["host"]
    for instance in facts["instances"]:
        # `reasons` counts the instance's inaccessible databases by SQL's reason code.
        if codes := sorted(NETWORK_CODES & instance["reasons"].keys()):
            yield AccessCause(
                f"network:{instance['name']}",
                f"{host} was not reached ({', '.join(codes)})",
                Fix.PEOPLE,
                advise_on_failure(codes[0], host),
                who=str(instance["name"]),
            )
        elif code := instance.get("failed_validation"):
            yield AccessCause(
                f"network:{instance['name']}",
                describe_failure(code),
                Fix.PEOPLE,
                advise_on_failure(code, host),
                who=str(instance["name"]),
            )


def key_access(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Each cause is named, with what removes it. A lost HSM needs another runbook."""
    # Blocks if a cause needs another runbook, and also if there is nothing to repair: no instance
    # uses the HSM, or there is neither a cause nor an inaccessible database. Other causes warn.
    access = facts["key-access"]
    causes = causes_of(access)
    if not access["instances"]:
        text = f"no SQL Managed Instance was found that uses a key of {access['hsm']['name']}"
        advice = (
            "This runbook needs a managed instance. For other consumers, such as SQL Database"
            " servers, 'drengine recover' prints the commands that restore access. If an instance"
            " should use this HSM, check its key: az sql mi tde-key show -g RG --mi INSTANCE"
        )
        return (block(_RULE, text, advice),)
    # The fact is what the run read at its start, so it still has the causes that the run removed.
    if any(step.is_done for step in ctx.own_work.steps_with("sql.restore_access")):
        remaining = [cause for cause in causes if cause.fix is not Fix.RUN]
        text = "this run has removed the causes that it can remove"
        return (*_cause_findings(remaining, ctx), ok(_RULE, text))
    if causes:
        return tuple(_cause_findings(causes, ctx))
    if inaccessible := _inaccessible_instances(access["instances"]):
        text = f"nothing keeps {format_names(inaccessible)} from the key now"
        return (ok(_RULE, f"{text}: the databases only have to revalidate it"),)
    text = "no database is inaccessible, and every instance may use its key"
    return (block(_RULE, text, "There is nothing to recover here."),)


def _cause_findings(causes: Sequence[AccessCause], ctx: RuleContext) -> Iterator[Finding]:
    """Yield one finding for each cause; instances that share one are named together.

    A cause that needs another runbook blocks. One that the run or people remove is a warning.
    """
    instances_by_cause: dict[tuple[str, Fix, str], list[str]] = {}
    for cause in causes:
        instances_by_cause.setdefault((cause.what, cause.fix, cause.how), []).append(cause.who)
    for (what, fix, how), instances in instances_by_cause.items():
        text = ": ".join(filter(None, (format_names(instances), what)))
        if fix is Fix.RUNBOOK:
            yield block(_RULE, text, f"{how} --class {ctx.run_class}")
        elif fix is Fix.RUN:
            yield warn(_RULE, text, f"The run {how}.")
        else:
            yield warn(_RULE, text, how)


def _inaccessible_instances(instances: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the names of the instances that have an inaccessible database."""
    return [str(instance["name"]) for instance in instances if instance["reasons"]]


RULES: Final[tuple[Rule, ...]] = (
    rule_of(_RULE, "What keeps databases from their key", ("key-access",), _SOURCE, key_access),
)
