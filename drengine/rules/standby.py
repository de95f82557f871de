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
    place, rule = facts["standby-place"], "standby-place"
    loss = str(ctx.inputs["against"]).lower()
    source, source_region = place["source"], place["source_location"]
    standby_region = place["location"]
    if loss not in _LOSSES:
        text = f"against is {ctx.inputs['against']!r}: it says which loss the standby is for"
        return (block(rule, text, "Plan again with --input against=region or against=hsm"),)
    if source_region == standby_region:
        text = f"{source} and its standby are both in {standby_region}, and are lost with it"
        if loss == _REGION:
            return (block(rule, text, "Plan again with another location."),)
        return (warn(rule, text, "Everything can switch to it after any other loss."),)
    text = (
        f"the standby is in {standby_region}, {source} in"
        f" {source_region or 'a region that is not known'}"
    )
    advice = ""
    if loss != _REGION:
        advice = (
            f"Against the loss of the HSM alone, plan with location={source_region or 'REGION'}"
        )
    if left_behind := place["left_behind"]:
        text += ". Left behind, as they take only an HSM of their own region: "
        return (warn(rule, text + named(left_behind), advice),)
    if unread := place["unread"]:
        text += f". Who would be left behind is not known: {unread[0]}"
        return (warn(rule, text, advice),)
    return (ok(rule, f"{text}; no known consumer is left behind"),)


_REGION: Final = "region"
_LOSSES: Final = (_REGION, "hsm")


def standby_ready(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The standby lives, has purge protection, and holds the keys of the lost HSM."""
    standby, rule = facts["standby"], "standby-ready"
    name, source = standby["name"], standby["source"]
    if not standby["exists"]:
        text = f"{name} does not exist in {ctx.inputs['resource_group']}"
        return (block(rule, text, f"Correct the names. {_rebuild_advice(source)}"),)
    if standby["standby_of"].lower() != source.lower() and not standby.get("of_predecessor"):
        owner = standby["standby_of"]
        actual = f"the standby of {owner}" if owner else "no standby"
        return (block(rule, f"{name} is {actual}, not that of {source}", "Correct the names."),)
    if standby["activation"] != "Active":
        text = f"{name} is {standby['activation']}: it never had a key"
        return (block(rule, text, _rebuild_advice(source)),)
    if not standby["purge_protection"]:
        advice = command(
            "az keyvault update-hsm --hsm-name {} --enable-purge-protection true", name
        )
        advice += subscription_option(ctx.inputs.get("resource_group"))
        return (block(rule, f"{name} has no purge protection, which SQL asks for", advice),)
    if not standby["refreshed_at"]:
        text = f"{name} never got the keys of {source}"
        return (block(rule, text, _rebuild_advice(source)),)
    findings: list[Finding] = []
    if standby.get("of_predecessor"):
        text = f"{name} is the standby of {standby['standby_of']}, a predecessor of {source}"
        advice = f"It lacks the keys and role assignments that were created on {source}."
        findings.append(warn(rule, text, advice))
    if younger := standby["younger_keys"]:
        names = named([f"{key}/{version[:8]}" for key, version in younger])
        count = counted(len(younger), "key version is", "key versions are")
        text = f"{count} younger than the standby's keys: {names}"
        advice = command(
            "What needs them stays without a key. If a backup has them, restore it into the standby"
            " first, because that is refused once anything uses it: drengine explain"
            " mhsm-standby-catch-up"
        )
        findings.append(warn(rule, text, advice))
    if standby["state"] == StandbyState.TAKEN_OVER:
        text = f"{name} has taken over already, or a run has begun it"
        findings.append(warn(rule, text, "The run switches only what is not yet switched."))
    keys = f"the keys of {standby['standby_of']} as of {standby['refreshed_at']}"
    text = f"{name} in {standby['location']} has {keys}"
    return (*findings, ok(rule, text))


def standby_responds(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The standby's keys can be used now: no restore into it is under way."""
    del ctx
    response, rule = facts["standby-answer"], "standby-answers"
    if response["answers"]:
        return (ok(rule, f"{response['standby']} answers"),)
    text = f"{response['standby']} does not answer now: {response['why']}"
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


def why_not_attachable(comparison: JsonObject) -> str:
    """Return why the keys of an old standby must not be replaced; empty if they may."""
    if users := comparison["users"]:
        return f"it is in use by {named(users)}"
    # Only a backup copies a key version, and it can be restored only in its own security domain.
    if not comparison["common"]:
        text = f"it shares no key version with {comparison['serving']}"
        return f"{text}, so it may have another security domain"
    if only_on_standby := comparison["only_standby"]:
        count = counted(len(only_on_standby), "key version")
        return f"it has {count} that {comparison['serving']} lacks: {named(only_on_standby)}"
    return ""


def standby_attachable(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A refresh of the old standby destroys nothing, and people have accepted every gap."""
    comparison, rule = facts["old-standby"], "standby-attachable"
    name = comparison["standby"]
    if why := why_not_attachable(comparison):
        return (block(rule, f"{name} is left as it is: {why}", "Build a new standby."),)
    accepted = as_names(ctx.inputs.get("accepted_gaps"))
    if gaps := [gap for gap in comparison["gaps"] if gap not in accepted]:
        text = f"a user of {name} may be hidden, and the approval doesn't cover that: {named(gaps)}"
        return (block(rule, text, "Plan again: the gate then lists it."),)
    text = f"no user of {name} was found, and {comparison['serving']} has each of its key versions"
    return (ok(rule, text),)


def _rebuild_advice(source: str) -> str:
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
        standby_responds,
    ),
    rule_of(
        "standby-needed",
        "The HSM is lost, and a takeover is the way back",
        ("source-hsm", "source-unknown"),
        RECOVERY,
        standby_needed,
    ),
)
