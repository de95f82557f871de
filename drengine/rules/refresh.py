"""Check that a standby may get new keys now, and whether a person must look first."""

from __future__ import annotations

from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import Finding, Findings, block, counted, named, ok, warn
from drengine.model.standby import StandbyState
from drengine.rules.contract import BACKUPS, Rule, RuleContext, rule_of
from drengine.shell import command


def refresh_allowed(facts: JsonObject, ctx: RuleContext) -> Findings:
    """No one may use the standby, and the living HSM answers as it did in the last hour."""
    standby, rule = facts["refresh"], "refresh-allowed"
    name, source = standby["standby"], standby["source"]
    rebuild = "A refresh would replace the keys that they use. Build a new standby."
    if group := standby["other_group"]:
        text = f"{name} is in the resource group {group}, not in {ctx.inputs['resource_group']}"
        return (block(rule, text, f"Correct the inputs: resource_group: {group}"),)
    if not standby["exists"]:
        return (block(rule, f"{name} does not exist", "Correct the names."),)
    if standby["standby_of"].lower() != source.lower():
        owner = standby["standby_of"]
        actual = f"the standby of {owner}" if owner else "no standby"
        return (block(rule, f"{name} is {actual}, not that of {source}", "Correct the names."),)
    if users := standby["users"]:
        return (block(rule, f"{name} is in use by {named(users)}", rebuild),)
    if standby["state"] != StandbyState.READY:
        return (block(rule, f"a takeover by {name} has begun: consumers may use it", rebuild),)
    if not standby["answers"]:
        text = f"{source} does not answer: {standby['why']}"
        advice = command(
            "If it is lost, the standby is the way back: drengine recover --hsm {}", source
        )
        return (block(rule, text, advice),)
    if outages := standby["outages"]:
        text = f"{source} had an outage within the last hour, last at {outages[-1]}"
        advice = (
            "Instances may have switched to the standby by themselves. Plan again an hour later."
        )
        return (block(rule, text, advice),)
    if unread := standby["unread"]:
        text = f"not everything could be read that may use a key of {name}: {named(unread)}"
        return (warn(rule, text, "Check that none does: a refresh replaces its keys."),)
    return (ok(rule, f"no one uses {name}, and {source} answers"),)


def refresh_changes(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A person looks first where keys were lost or administrators added."""
    del ctx
    changes, rule = facts["refresh-changes"], "refresh-changes"
    source, standby = changes["source"], changes["target"]
    if changes["unread"]:
        text = f"the keys of {source} and {standby} can't be compared: {changes['unread']}"
        return (warn(rule, text, "It is not known what the refresh would take away."),)
    findings: list[Finding] = []
    if vanished := changes["vanished"]:
        names = named([f"{key}/{version[:8]}" for key, version in vanished])
        count = counted(len(vanished), "key version")
        text = f"{count} vanished from {source} since the last refresh: {names}"
        advice = f"Were they deleted on purpose? After the refresh {standby} lacks them, too."
        findings.append(warn(rule, text, advice))
    if weakened := changes["weakened"]:
        count = counted(len(weakened), "key version")
        text = f"{count} of {source} can do less than at the last refresh: "
        advice = f"Was that on purpose? After the refresh {standby} can't use them either."
        findings.append(warn(rule, text + named(weakened), advice))
    if added := changes["administrators"]:
        text = f"{source} has new administrators since the last refresh: {named(added)}"
        advice = f"After the refresh they administer {standby}, too: a break-in would reach both."
        findings.append(warn(rule, text, advice))
    if findings:
        return tuple(findings)
    return (ok(rule, f"{source} has every key that {standby} has, and no new administrator"),)


def catch_up_allowed(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The HSM is the standby of the lost one, and the backup is not older than its keys."""
    standby, rule = facts["catch-up"], "catch-up-allowed"
    name, source, backup_at = standby["standby"], standby["source"], standby["backup_at"]
    if not standby["exists"]:
        text = f"{name} does not exist in {ctx.inputs['resource_group']}"
        return (block(rule, text, "Correct standby_hsm or resource_group."),)
    if standby["standby_of"].lower() != source.lower():
        return (block(rule, f"{name} is not the standby of {source}", "Correct the names."),)
    instead = "Name a newer backup, or take over with the keys that it has: mhsm-standby-takeover."
    if backup_at < standby["refreshed_at"]:
        text = (
            f"the backup of {backup_at} is older than the keys of {name}, {standby['refreshed_at']}"
        )
        return (block(rule, text, instead),)
    if younger := standby["younger"]:
        text = f"{name} has key versions that are newer than the backup of {backup_at}"
        return (block(rule, f"{text}: {named(younger)}", instead),)
    findings: list[Finding] = []
    if backup_at == standby["refreshed_at"]:
        text = f"{name} has already received the backup of {backup_at}"
        advice = "Restoring it again helps only if keys were deleted or changed on the standby."
        findings.append(warn(rule, text, advice))
    if deleted := standby["deleted"]:
        text = f"{name} has key versions that the inventory doesn't list: {named(deleted)}"
        advice = "If the backup lacks them, too, they remain only in the restore point."
        findings.append(warn(rule, text, advice))
    if standby["state"] == StandbyState.TAKEN_OVER:
        text = f"a takeover has marked {name} as taken over"
        findings.append(warn(rule, text, "Make sure that it was cancelled, on every host."))
    text = f"the backup of {backup_at} replaces the keys of {standby['refreshed_at']} on {name}"
    return (*findings, ok(rule, text))


def standby_unused(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Nothing takes its key from the standby; an approval accepts what could not be read."""
    search, rule = facts["standby-users"], "standby-unused"
    name = ctx.inputs["target_hsm"]
    if users := search["users"]:
        advice = command(
            "A restore would replace keys that are in use. Restore a missing key by itself (az"
            " keyvault key restore --hsm-name {} -n KEY --backup-folder FOLDER), or rebuild the HSM"
            " for the resources that need a newer version of a key: mhsm-full-recovery.",
            name,
        )
        return (block(rule, f"{name} is in use by {named(users)}", advice),)
    advice = f"Approve only if nothing there uses {name}: the restore replaces its keys."
    warnings = [warn(rule, f"could not be read: {scope}", advice) for scope in search["unread"]]
    return tuple(warnings) or (ok(rule, f"nothing uses {name}"),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "refresh-allowed",
        "No one uses the standby, and the production HSM responds",
        ("refresh",),
        f"{BACKUPS}: a restore replaces all keys",
        refresh_allowed,
        needs_inputs=Needs(("resource_group",)),
    ),
    rule_of(
        "refresh-changes",
        "Since the last refresh no key was lost and no administrator added",
        ("refresh-changes",),
        f"{BACKUPS}: a restore replaces all keys and roles",
        refresh_changes,
    ),
    rule_of(
        "catch-up-allowed",
        "The backup is not older than the standby's keys",
        ("catch-up",),
        f"{BACKUPS}: a restore replaces all keys",
        catch_up_allowed,
        needs_inputs=Needs(("resource_group",)),
    ),
    rule_of(
        "standby-unused",
        "Nothing uses the standby",
        ("standby-users",),
        f"{BACKUPS}: a restore replaces all keys",
        standby_unused,
        needs_inputs=Needs(("target_hsm",)),
    ),
)
