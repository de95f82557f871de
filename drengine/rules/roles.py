"""Check who may administer a restored HSM and use its keys, and what overrides a role."""

from __future__ import annotations

from typing import Final

from drengine.model.azure_actions import DENY_ASSIGNMENT, lock_commands
from drengine.model.canonical import JsonObject
from drengine.model.findings import Finding, Findings, Refusal, named, ok, warn
from drengine.model.hsm_roles import BUILT_IN
from drengine.rules.contract import BACKUPS, Rule, RuleContext, rule_of
from drengine.shell import command

SHOWN: Final = 20


def role_name(role: str) -> str:
    """Return what people call a role; its id where it is not a built-in one."""
    return BUILT_IN.get(role.lower(), (role,))[0]


def caution(principal: str) -> str:
    """Return the warning that goes before the advice to remove a role of an unknown principal."""
    return command(
        "It may be the identity of a consumer, which would lose its key without the role. Identify"
        " it first (az ad sp show --id {})",
        principal,
    )


def removal(hsm: str, scope: str, role: str, principal: str) -> str:
    """Return the command that removes a role assignment."""
    return command(
        "az keyvault role assignment delete --hsm-name {} --assignee-object-id {} --role {}"
        " --scope {}",
        *(hsm, principal, role, scope),
    )


def restriction_text(found: JsonObject) -> tuple[str, str]:
    """Return what a lock or a deny assignment refuses, and what to do about it."""
    places = named(sorted({scope.rsplit("/", 1)[-1] for scope, _ in found["refuses"]}))
    actions = named(list(dict.fromkeys(action for _, action in found["refuses"])))
    text = f"the {found['kind']} '{found['name']}' on {found['scope']} refuses {actions}"
    text += f" on {places}"
    if found["may_be_excluded"]:
        text += ", unless it excludes a group of this principal"
    if found["kind"] == DENY_ASSIGNMENT:
        return text, (
            "No role overrides it. Ask the owner of the deployment stack or managed application"
            " that created it to exclude this principal."
        )
    delete, create = lock_commands(found)
    return text, (
        f"An Owner or User Access Administrator can remove it for the run: {delete}"
        f"   Afterwards, create it again: {create}"
    )


def restriction_warnings(seen: JsonObject, rule: str) -> list[Finding]:
    """Warn of the locks and deny assignments that a fact found, or could not read."""
    restricted = seen.get("restricted") or ()
    found = [
        warn(rule, *restriction_text(one)).refusing(
            Refusal.POSSIBLE if one.get("may_be_excluded") else Refusal.CERTAIN
        )
        for one in restricted[:SHOWN]
    ]
    if (more := len(restricted) - SHOWN) > 0:
        text = f"{more} more locks or deny assignments refuse a step"
        found.append(warn(rule, text, "List the locks of each subscription: az lock list"))
    if unread := seen.get("restrictions_unread"):
        where = named(sorted({subscription for subscription, _ in unread}))
        text = f"whether a lock or deny assignment refuses a step is not known in {where}"
        advice = "The role Reader on the subscription allows reading them."
        found.append(warn(rule, f"{text}: {unread[0][1]}", advice).refusing(Refusal.POSSIBLE))
    return found


def unknown_roles(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Only principals in the inventory administer the restored HSM or use its keys."""
    del ctx
    rule, seen = "unknown-roles", facts["unknown-roles"]
    if seen.get("no_inventory"):
        text = "no inventory lists who had a role before: the backup brought all that there are"
        listed = command("az keyvault role assignment list --hsm-name {}", seen["hsm"])
        return (warn(rule, text, f"Look through them: {listed}"),)
    if seen["unread"]:
        return (warn(rule, f"the role assignments cannot be read: {seen['unread']}"),)
    roles = seen["roles"]
    if not roles:
        text = "the inventory knows everybody who has a role for all keys or for those of instances"
        return (ok(rule, text),)
    found = [
        warn(
            rule,
            f"{principal} has the role {role_name(role)} at {scope}, and the inventory does not"
            " know it",
            f"{caution(principal)}. If the role is not intended, remove it:"
            f" {removal(seen['hsm'], scope, role, principal)}",
        )
        for scope, role, principal in roles[:SHOWN]
    ]
    if (more := len(roles) - SHOWN) > 0:
        text = f"and {more} more role assignments that the inventory does not know"
        advice = command("az keyvault role assignment list --hsm-name {}", seen["hsm"])
        found.append(warn(rule, text, f"List them: {advice}"))
    return tuple(found)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "unknown-roles",
        "The inventory knows who may use the target",
        ("unknown-roles",),
        f"{BACKUPS}: a backup brings its role assignments",
        unknown_roles,
    ),
)
