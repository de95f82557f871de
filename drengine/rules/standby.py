"""Check that a standby HSM can take over, and whose keys it has."""

from __future__ import annotations

from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import Finding, Findings, block, counted, named, ok, warn
from drengine.model.known_inputs import as_names
from drengine.model.standby import StandbyState
from drengine.rules.contract import BACKUPS, DOCS, RECOVERY, Rule, RuleContext, rule_of
from drengine.rules.hsm import describe_unknown_source
from drengine.shell import command, subscription_option


def standby_place(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A standby in another region survives the loss of the first, and can't serve everything."""
    seen, rule, loss = facts["standby-place"], "standby-place", str(ctx.inputs["against"]).lower()
    here, there, source = seen["source_location"], seen["location"], seen["source"]
    if loss not in _LOSSES:
        text = f"against is {ctx.inputs['against']!r}: it says which loss the standby is for"
        return (block(rule, text, "Plan again with --input against=region or against=hsm"),)
    if here == there:
        text = f"{source} and its standby are both in {there}, and are lost with it"
        if loss == _REGION:
            return (block(rule, text, "Plan again with another location."),)
        return (warn(rule, text, "Everything can switch to it after any other loss."),)
    text = f"the standby is in {there}, {source} in {here or 'a region that is not known'}"
    advice = ""
    if loss != _REGION:
        advice = f"Against the loss of the HSM alone, plan with location={here or 'REGION'}"
    if left := seen["left_behind"]:
        text += ". Left behind, as they take only an HSM of their own region: "
        return (warn(rule, text + named(left), advice),)
    if unread := seen["unread"]:
        text += f". Who would be left behind is not known: {unread[0]}"
        return (warn(rule, text, advice),)
    return (ok(rule, f"{text}; no known consumer is left behind"),)


_REGION: Final = "region"
_LOSSES: Final = (_REGION, "hsm")


def standby_ready(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The standby lives, has purge protection, and holds the keys of the lost HSM."""
    seen, rule = facts["standby"], "standby-ready"
    name, source = seen["name"], seen["source"]
    if not seen["exists"]:
        text = f"{name} does not exist in {ctx.inputs['resource_group']}"
        return (block(rule, text, f"Correct the names. {_rebuild(source)}"),)
    if seen["standby_of"].lower() != source.lower() and not seen.get("of_predecessor"):
        what = f"the standby of {seen['standby_of']}" if seen["standby_of"] else "no standby"
        return (block(rule, f"{name} is {what}, not that of {source}", "Correct the names."),)
    if seen["activation"] != "Active":
        text = f"{name} is {seen['activation']}: it never had a key"
        return (block(rule, text, _rebuild(source)),)
    if not seen["purge_protection"]:
        advice = command(
            "az keyvault update-hsm --hsm-name {} --enable-purge-protection true", name
        ) + subscription_option(ctx.inputs.get("resource_group"))
        return (block(rule, f"{name} has no purge protection, which SQL asks for", advice),)
    if not seen["refreshed_at"]:
        text = f"{name} never got the keys of {source}"
        return (block(rule, text, _rebuild(source)),)
    found: list[Finding] = []
    if seen.get("of_predecessor"):
        text = f"{name} is the standby of {seen['standby_of']}, a predecessor of {source}"
        advice = f"It lacks the keys and role assignments that were created on {source}."
        found.append(warn(rule, text, advice))
    if younger := seen["younger_keys"]:
        names = named([f"{key}/{version[:8]}" for key, version in younger])
        some = counted(len(younger), "key version is", "key versions are")
        text = f"{some} younger than the standby's keys: {names}"
        advice = command(
            "What needs them stays without a key. If a backup has them, restore it into the standby"
            " first, because that is refused once anything uses it: drengine explain"
            " mhsm-standby-catch-up"
        )
        found.append(warn(rule, text, advice))
    if seen["state"] == StandbyState.TAKEN_OVER:
        text = f"{name} has taken over already, or a run has begun it"
        found.append(warn(rule, text, "The run switches only what is not yet switched."))
    keys = f"the keys of {seen['standby_of']} as of {seen['refreshed_at']}"
    text = f"{name} in {seen['location']} has {keys}"
    return (*found, ok(rule, text))


def standby_answers(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The standby's keys can be used now: no restore into it is under way."""
    del ctx
    seen, rule = facts["standby-answer"], "standby-answers"
    if seen["answers"]:
        return (ok(rule, f"{seen['standby']} answers"),)
    text = f"{seen['standby']} does not answer now: {seen['why']}"
    return (warn(rule, text, _WAITS_FOR_RESTORE),)


_WAITS_FOR_RESTORE: Final = (
    "If a refresh is restoring into it, you can still approve: the switch begins once that is"
    " over. Recorded restores of few keys took less than a minute. Otherwise check that its region"
    " is up and, if it is private, its private endpoint and DNS record in this machine's network"
)


def standby_needed(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A takeover is for a lost HSM: one that lives, or can be undeleted, may need none."""
    source, rule = facts["source-hsm"], "standby-needed"
    if deleted := source["soft_deleted"]:
        text = f"{source['name']} is only soft-deleted, until {deleted['scheduled_purge_date']}"
        advice = command(
            "Recovering it also takes only minutes, and nothing has to be switched: drengine plan"
            " mhsm-recover-deleted --class {} --input hsm={}",
            ctx.run_class,
            source["name"],
        )
        return (warn(rule, text, advice),)
    if source["exists"]:
        text = f"{source['name']} is listed as {source['provisioning']}, {source['activation']}"
        advice = "Switch only if its region is lost, its keys are wrong, or others control it."
        return (warn(rule, text, advice),)
    if unknown := describe_unknown_source(facts):
        return (warn(rule, unknown, "Switch only if you know that it is lost."),)
    return (ok(rule, f"{source['name']} is neither alive nor soft-deleted"),)


def why_not_attachable(seen: JsonObject) -> str:
    """Return why the keys of an old standby must not be replaced; empty if they may."""
    if users := seen["users"]:
        return f"it is in use by {named(users)}"
    # Only a backup copies a key version, and it can be restored only in its own security domain.
    if not seen["common"]:
        text = f"it shares no key version with {seen['serving']}"
        return f"{text}, so it may have another security domain"
    if only := seen["only_standby"]:
        some = counted(len(only), "key version")
        return f"it has {some} that {seen['serving']} lacks: {named(only)}"
    return ""


def standby_attachable(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A refresh of the old standby destroys nothing, and people have accepted every gap."""
    seen, rule = facts["old-standby"], "standby-attachable"
    name = seen["standby"]
    if why := why_not_attachable(seen):
        return (block(rule, f"{name} is left as it is: {why}", "Build a new standby."),)
    accepted = as_names(ctx.inputs.get("accepted_gaps"))
    if gaps := [one for one in seen["gaps"] if one not in accepted]:
        text = f"a user of {name} may be hidden, and the approval doesn't cover that: {named(gaps)}"
        return (block(rule, text, "Plan again: the gate then lists it."),)
    text = f"no user of {name} was found, and {seen['serving']} has each of its key versions"
    return (ok(rule, text),)


def _rebuild(source: str) -> str:
    return command("Without a standby: drengine recover --hsm {}", source)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "standby-attachable",
        "The old standby has no user, and no key of its own",
        ("old-standby",),
        f"{BACKUPS}: a restore replaces all keys",
        standby_attachable,
        reads=("accepted_gaps",),
    ),
    rule_of(
        "standby-place",
        "Which loss the standby is for, and who is left behind",
        ("standby-place",),
        f"{DOCS}security/fundamentals/encryption-customer-managed-keys-support",
        standby_place,
        needs_inputs=Needs(("against",)),
    ),
    rule_of(
        "standby-ready",
        "The standby can take over",
        ("standby",),
        f"{BACKUPS}: a restore brings the keys of its backup's time",
        standby_ready,
        needs_inputs=Needs(("resource_group",)),
    ),
    rule_of(
        "standby-answers",
        "The standby answers",
        ("standby-answer",),
        f"{DOCS}key-vault/managed-hsm/scaling-guidance",
        standby_answers,
    ),
    rule_of(
        "standby-needed",
        "The HSM is lost, and a takeover is the way back",
        ("source-hsm", "source-unknown"),
        RECOVERY,
        standby_needed,
    ),
)
