"""Check that a return to the old region loses no key, of the one HSM or of the other."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import Finding, Findings, block, counted, named, ok, warn
from drengine.model.known_inputs import as_names
from drengine.rules.contract import BACKUPS, SAFETY, Rule, RuleContext, rule_of
from drengine.rules.key_users import users_of_lost_keys
from drengine.shell import command


def failback_target(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The HSM to return to is the original one, alive and as planned, or it is gone for good."""
    hsm, rule = facts["original-hsm"], "failback-target"
    name = hsm["name"]
    if name.lower() == hsm["source"].lower():
        text = f"{name} is both the HSM that is used now and the one to return to"
        return (
            block(rule, text, "Plan again: source_hsm is used now, target_hsm is returned to."),
        )
    if deleted := hsm["soft_deleted"]:
        text = (
            f"{name} is only deleted, until {deleted['scheduled_purge_date']}: it can be recovered"
        )
        advice = command(
            "Bring it back first, then plan again: drengine plan mhsm-recover-deleted --class {}"
            " --input hsm={} --out plan.json",
            ctx.run_class,
            name,
        )
        return (block(rule, text, advice),)
    if why := hsm.get("unknown"):
        text = f"whether {name} exists or is soft-deleted is not known: {why}"
        return (block(rule, text, "Plan again once it can be read, or name a new HSM."),)
    if hsm["planned"] and not hsm["alive"]:
        text = f"{name} lived when the plan was made, and is gone"
        return (block(rule, text, "Plan again: a new HSM is then created."),)
    if problems := hsm["problems"]:
        advice = "Nothing was changed there. Look whether it is the right HSM, then plan again."
        return (block(rule, f"{name} can't be returned to: {'; '.join(problems)}", advice),)
    if without_identity := hsm["without_identity"]:
        identity = ctx.inputs["storage_identity"]
        names = " and ".join(without_identity)
        text = f"{names} can't be backed up: the identity {identity} is not attached"
        # az replaces the whole list, so the command must name the existing identities, too.
        identities = [*hsm.get("identities", {}).get(without_identity[0], ()), identity]
        advice = command(
            "az keyvault update-hsm --hsm-name {} --mi-user-assigned {}",
            without_identity[0],
            identities,
        )
        return (block(rule, text, advice),)
    if hsm["planned"] and hsm["is_newer"]:
        text = f"{name} was created after {hsm['source']}, and should be the original of the two"
        advice = "If they are swapped, plan again: source_hsm is the one that is used now."
        return (warn(rule, text, advice),)
    if hsm["planned"]:
        return (ok(rule, f"{name} is alive in {hsm['location']}"),)
    return (ok(rule, f"{name} is permanently lost: a new HSM is created"),)


def keys_kept(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The restore replaces all keys of the target: none that only it has may be lost unseen."""
    difference, rule = facts["key-difference"], "keys-kept"
    source, target = difference["source"], difference["target"]
    if difference["unread"]:
        return (_comparison_failure(rule, difference, ctx),)
    only_target, only_source = difference["only_target"], difference["only_source"]
    if only_target and not difference["common"]:
        count = counted(len(only_target), "key version")
        text = f"{target} holds {count}, and shares none with {source}"
        advice = "It is not the HSM from which that one was recovered: plan with the right one."
        return (block(rule, text, advice),)
    abandoned_names = {name.lower() for name in as_names(ctx.inputs.get("give_up_keys"))}
    lost = [version for version in only_target if version[0].lower() not in abandoned_names]
    findings: list[Finding] = []
    if lost:
        text = (
            f"the restore would destroy {counted(len(lost), 'key version')} that only {target} has"
        )
        findings.append(
            block(rule, f"{text}: {_format_versions(lost)}", _rescue_advice(difference, lost))
        )
    findings += users_of_lost_keys(rule, facts["target-users"])
    abandoned = [version for version in only_target if version not in lost]
    if abandoned:
        count = counted(len(abandoned), "key version")
        text = f"{count} that only {target} has will be lost: {_format_versions(abandoned)}"
        findings.append(
            warn(rule, text, "The plan gives them up (give_up_keys). The backup keeps them.")
        )
    if changed := difference["changed"]:
        count = counted(len(changed), "key version is", "key versions are")
        text = f"{count} enabled or dated otherwise on {target}"
        advice = f"They will be as on {source}. Where {target} is right, change them there first."
        findings.append(warn(rule, f"{text}: {_format_versions(changed)}", advice))
    if roles := difference["roles_only_target"]:
        principals = named(sorted({principal for principal, _, _ in roles}))
        count = counted(len(roles), "role assignment")
        text = f"{count} that only {target} has will be lost, of: {principals}"
        advice = f"Give those that are still needed on {source} first: the backup has its roles."
        findings.append(warn(rule, text, advice))
    text = f"{counted(difference['common'], 'key version is', 'key versions are')} on both HSMs"
    if only_source:
        text += f"; {len(only_source)} more, only on {source} yet, come with the restore:"
        text += f" {_format_versions(only_source)}"
    return (*findings, ok(rule, text))


def keys_complete(facts: JsonObject, ctx: RuleContext) -> Findings:
    """After the restore the target has every key version of the source, later ones too."""
    difference, rule = facts["key-difference"], "keys-complete"
    source, target = difference["source"], difference["target"]
    if difference["unread"]:
        return (_comparison_failure(rule, difference, ctx),)
    if missing := difference["only_source"]:
        count = counted(len(missing), "key version")
        text = f"{target} lacks {count} that {source} has: {_format_versions(missing)}"
        advice = (
            "They were made after the backup. No instance was switched yet. Stop making keys, then"
            + command(
                " cancel this run, and plan again: drengine cancel {} --reason 'new keys'", ctx.root
            )
        )
        return (block(rule, text, advice),)
    return (ok(rule, f"{target} has all {difference['common']} key versions of {source}"),)


def _format_versions(versions: Iterable[Sequence[str]]) -> str:
    return named([f"{name}/{version[:8]}" for name, version in versions])


def _comparison_failure(rule: str, difference: JsonObject, ctx: RuleContext) -> Finding:
    """Return the blocking finding for two HSMs whose keys can't be compared."""
    source, target = difference["source"], difference["target"]
    text = f"the keys of {source} and {target} can't be compared: {difference['unread']}"
    advice = (
        "Once both can be reached, this principal needs a role that lists keys on both: az keyvault"
        f" role assignment create --hsm-name HSM --role 'Managed HSM Crypto Auditor' --scope /keys"
        f" --assignee-object-id {ctx.where.principal}"
    )
    return block(rule, text, advice)


def _rescue_advice(difference: JsonObject, lost: Sequence[Sequence[str]]) -> str:
    """Return the advice on saving the key versions that the restore would destroy.

    A whole key can be copied to the other HSM, but a single version of a key can't.
    """
    names_on_source = set(difference["names"])
    whole_keys = sorted({name for name, _ in lost if name not in names_on_source})
    parts = []
    if whole_keys:
        copy_command = command(
            "az keyvault key backup --hsm-name {} -n {} -f {}; az keyvault key restore --hsm-name"
            " {} -f {}",
            difference["target"],
            whole_keys[0],
            f"{whole_keys[0]}.backup",
            difference["source"],
            f"{whole_keys[0]}.backup",
        )
        parts.append(f"Copy {named(whole_keys)} to {difference['source']} first: {copy_command}")
    if shared_keys := sorted({name for name, _ in lost if name in names_on_source}):
        parts.append(
            f"Of {named(shared_keys)} the other HSM has other versions, and a single version can't"
            " be copied: have encrypted again what needs it"
        )
    parts.append("Keys that no one needs: plan with --input give_up_keys=NAME")
    return ". ".join(parts)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "failback-target",
        "The HSM to return to is the original one, or is permanently lost",
        ("original-hsm",),
        SAFETY,
        failback_target,
        needs_inputs=Needs(at_times=("storage_identity",)),
    ),
    rule_of(
        "keys-kept",
        "The restore destroys no key that only the target has",
        ("key-difference", "target-users"),
        f"{BACKUPS}: a restore replaces all keys",
        keys_kept,
        reads=("give_up_keys",),
    ),
    rule_of(
        "keys-complete",
        "The target has every key of the source",
        ("key-difference",),
        f"{BACKUPS}: a backup has the keys of its time",
        keys_complete,
    ),
)
