"""Check the lost HSM, the target, the security domain, the backup, and who keeps access."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from drengine.model.addresses import hsm_name
from drengine.model.backup_folders import UNLISTED, folder_form, is_folder_of
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import Finding, Findings, Refusal, block, counted, ok, warn
from drengine.model.hsm_roles import ADMINISTRATOR, CRYPTO_USER
from drengine.model.ids import is_same_id, region_key
from drengine.model.inventory import RoleEntry, SecurityDomainEntry
from drengine.model.lineage import SHARED_KEY, is_restorable, lineage_of
from drengine.model.times import DAY_MS, instant_ms, utc_seconds
from drengine.rules.backup_listing import listing_findings, unlisted_restore_point, was_compared
from drengine.rules.contract import BACKUPS, DOCS, RECOVERY, SQL_KEYS, Rule, RuleContext, rule_of
from drengine.shell import command, subscription_option


def source_not_recoverable(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The cheaper way first: an HSM that lives or is soft-deleted need not be rebuilt.

    Azure lists an HSM whose region is gone: `written_off` names one that is not waited for.
    """
    source = facts["source-hsm"]
    rule, name = "source-not-recoverable", source["name"]
    if deleted := source["soft_deleted"]:
        return (
            block(
                rule,
                f"{name} is only soft-deleted (until {deleted['scheduled_purge_date']}):"
                " recovering it restores the same URI, keys and roles in minutes",
                _to_recover(name, ctx)
                + command(
                    "   # manually: az keyvault recover --hsm-name {} --location {}",
                    name,
                    deleted["location"],
                )
                + subscription_option(deleted.get("hsm_id"))
                + "; by REST: PUT the HSM with its location, createMode Recover (capital R)"
                f" and tenantId {ctx.where.tenant}",
            ),
        )
    reached = facts.get("source-regions") or {}
    if source["exists"] and reached.get("answers"):
        return (
            block(
                rule,
                f"{name} still answers: it was extended to {', '.join(reached['regions'])}, and one"
                " region is enough for reading, writing and using keys",
                "It is not lost: do not rebuild it. If instances cannot reach it, check their"
                " network and DNS first.",
            ),
        )
    written_off = hsm_name(str(ctx.inputs.get("written_off") or "")).lower()
    if source["exists"] and written_off == str(name).lower():
        listed = warn(
            rule,
            f"{name} is still listed ({source['provisioning']}, {source['activation']}) and"
            " the plan says that it is lost (written_off)",
            "If it comes back, two HSMs hold the same keys: stop, and decide which one to use.",
        )
        region = region_key(str(source.get("location") or ""))
        if not region or region_key(str(ctx.inputs.get("location"))) != region:
            return (listed,)
        text = f"the new HSM would be in {region}, as {name} is"
        return (listed, warn(rule, text, "If that region is lost, plan with another location."))
    if source["exists"]:
        return (
            block(
                rule,
                f"{name} exists and is {source['provisioning']}, {source['activation']}",
                "Is it really lost? If it is only unreachable, check the network first. If its"
                f" region is lost and you can't wait for it, plan with written_off={name}",
            ),
        )
    if unknown := describe_unknown_source(facts):
        advice = f"If it is only soft-deleted, recovering it is faster: {_to_recover(name, ctx)}"
        return (warn(rule, unknown, advice),)
    return (ok(rule, f"{name} is neither alive nor soft-deleted in any readable subscription"),)


def describe_unknown_source(facts: JsonObject) -> str:
    """Return that it is not known what became of the source, and why; empty if it is known."""
    why = (facts.get("source-unknown") or {}).get("why")
    if not why:
        return ""
    return f"whether {facts['source-hsm']['name']} exists or is soft-deleted is not known: {why}"


def _to_recover(name: str, ctx: RuleContext) -> str:
    """Return the command that plans the recovery of a deleted HSM."""
    inventory = ctx.inputs.get("inventory")
    given = ["--input", f"hsm={name}"]
    given += ["--input", f"inventory={inventory['path']}"] if inventory else []
    return command(
        "drengine plan mhsm-recover-deleted --class {} {} --out plan.json", ctx.run_class, given
    )


def hsm_provisioned(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The new HSM is ready and waits for a domain."""
    del ctx
    target, rule = facts["target-hsm"], "hsm-provisioned"
    if target["exists"] and target["provisioned"]:
        return (ok(rule, f"{target['name']} is provisioned at {target['uri']}"),)
    found = "is not provisioned yet" if target["exists"] else "does not exist"
    return (block(rule, f"{target['name']} {found}"),)


def hsm_active(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The HSM has a security domain."""
    del ctx
    target, rule = facts["target-hsm"], "hsm-active"
    if target["exists"] and target["activation"] == "Active":
        return (ok(rule, f"{target['name']} is active"),)
    return (block(rule, f"{target['name']} is {target.get('activation', 'absent')}"),)


def source_active(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The HSM that is checked from day to day is alive."""
    del ctx
    source, rule = facts["source-hsm"], "source-active"
    if source["exists"] and source["activation"] == "Active":
        return (ok(rule, f"{source['name']} is active"),)
    if unknown := describe_unknown_source(facts):
        return (block(rule, unknown, "Check the sign-in, its tenant and its roles."),)
    # Azure filters lists by permission, so an HSM that none has may well exist.
    found = "was not found: it was purged, or this identity lacks the role Reader on it"
    if source["exists"]:
        found = f"is {source['activation']}"
    advice = "Its last inventory: drengine ready --inventory inventory.json. "
    if deleted := source["soft_deleted"]:
        found = f"is deleted, and can be recovered until {deleted['scheduled_purge_date']}"
        advice += command(
            "Then: drengine plan mhsm-recover-deleted --class incident --input hsm={}"
            " --input inventory=inventory.json",
            source["name"],
        )
    else:
        advice += "If it is permanently lost: drengine explain mhsm-full-recovery"
    return (block(rule, f"{source['name']} {found}", advice),)


def recovery_level(facts: JsonObject, ctx: RuleContext) -> Findings:
    """K09: a target that will hold a protector needs purge protection; a drill must not have it."""
    target = facts["target-hsm"]
    if not target["exists"]:
        text = f"{target['name']} was not found, so its purge protection can't be checked"
        advice = command(
            "Check its name. To recover a deleted HSM: drengine plan mhsm-recover-deleted --class"
            " {} --input hsm={} --out plan.json",
            ctx.run_class,
            target["name"],
        )
        return (block("K09", text, advice),)
    has_consumers = (ctx.plan.get("consumers") or {}).get("exist")
    if not (ctx.inputs.get("protects_sql", True) or has_consumers):
        if target["purge_protection"]:
            text = "purge protection is on although no SQL instance needs it"
            return (warn("K09", text, "It is billed for the whole retention after a delete."),)
        return (ok("K09", "purge protection is off, and no SQL instance needs it"),)
    if not target["purge_protection"]:
        return (
            block(
                "K09",
                "purge protection is off: SQL Managed Instance refuses keys whose recovery level"
                " is purgeable (SecurityInvalidAzureKeyVaultRecoveryLevel)",
                "az keyvault update-hsm --enable-purge-protection true"
                f" --hsm-name {target['name']}"
                + subscription_option(ctx.inputs.get("resource_group")),
            ),
        )
    return (ok("K09", f"purge protection on, retention {target['soft_delete_days']} days"),)


def domain_fits(facts: JsonObject, ctx: RuleContext) -> Findings:
    """H01: security domain, quorum and inventory belong together, before anything is created."""
    recorded: SecurityDomainEntry | None = facts["inventory"].get("security_domain")
    rule = "H01"
    given: Mapping[str, Any] = ctx.plan["domain"]
    findings: list[Finding] = []
    if not recorded:
        none = "the inventory records no security domain"
        if not facts["inventory"]:
            none = "there is no inventory"
        findings.append(
            warn(
                rule,
                f"{none}: that the security-domain file belongs to the backup is shown only by the"
                " restore itself",
                "Ask its custodians before it is uploaded, which cannot be undone. Take the"
                " inventory with --sd-file next time.",
            )
        )
    elif recorded["sha256"] != given["sha256"] and (
        recorded["custodians"] != given["custodians"] or recorded["required"] != given["required"]
    ):
        return (
            block(
                rule,
                f"security-domain file {given['sha256'][:12]}… is not the one that the inventory"
                f" records ({recorded['sha256'][:12]}…), and its custodians differ",
                "Find the file that belongs to this HSM before anything is created.",
            ),
        )
    elif recorded["sha256"] != given["sha256"]:
        text = "the file's bytes differ from the inventory's record, its custodians are the same"
        findings.append(warn(rule, text, "It may be a later download of the same domain."))
    have = ctx.inputs.get("custodians")
    if isinstance(have, (list, tuple, str)):  # thumbprints; a document is of the new custodians
        reachable = [x5t for x5t in given["custodians"] if x5t in have]
        if len(reachable) < given["required"]:
            text = (
                f"{len(reachable)} of the domain's custodians are named, {given['required']} needed"
            )
            return (block(rule, text, "Without a quorum nothing can be recovered. Do not begin."),)
    required, holders = given["required"], len(given["custodians"])
    findings.append(ok(rule, f"the domain needs {required} of {holders} custodians"))
    return tuple(findings)


def backup_fits(facts: JsonObject, ctx: RuleContext) -> Findings:
    """H04: the folder is the source's, is as it was planned, and is not empty."""
    seen, planned = facts["backup-folder"], ctx.plan["backup"]
    source = str(ctx.inputs["source_hsm"])
    if not is_restorable(source, str(seen["folder"]), lineage_of(planned)):
        text = f"folder {seen['folder']} is not a backup of {source}, whose folders are named"
        text += f" {folder_form(source)}"
        return (block("H04", text, "Plan again with the right folder."),)
    if not seen.get(UNLISTED) and not seen["blobs"]:
        return (block("H04", f"folder {seen['folder']} is empty or gone", "Plan again."),)
    if was_compared(seen, planned) and seen["digest"] != planned["digest"]:
        return (
            block(
                "H04",
                f"folder {seen['folder']} is not what it was when the plan was made"
                f" ({counted(seen['blobs'], 'blob')} now, {planned['blobs']} then)",
                "It was probably still being written. Plan again when it is finished."
                if planned.get("may_be_unfinished")
                else "Someone changed the backup. Find out who, then plan again.",
            ),
        )
    taken_ms = seen.get("taken_at_ms") or ctx.now_ms
    external = [key for key in facts.get("external-keys") or () if key["created_ms"] <= taken_ms]
    if names := sorted({str(key["name"]) for key in external}):
        return (
            block(
                "H04",
                f"the backup holds {counted(len(names), 'external key')}"
                f" ({', '.join(names[:5])}): such keys cannot be restored, and trying can"
                " leave the HSM degraded",
                "Plan with a backup from before they were made, or ask Microsoft's support first.",
            ),
        )
    out = listing_findings(source, seen, planned)
    if original := planned.get("copy_of"):
        text = f"{seen['folder']} has the names and sizes of the one in {original}: it is a copy"
        out.append(warn("H04", text, "What it holds is checked by the HSM when it is restored."))
    if planned.get("external_keys"):
        text = (
            "whether the backup holds external keys is not known: the inventory was taken with an"
            " older API version of the HSM, which does not list them"
        )
        advice = (
            "They cannot be restored, and trying can leave the HSM degraded. Ask whoever created"
            " the keys. If the source still exists, take a new inventory."
        )
        out.append(warn("H04", text, advice))
    out += (*_not_current(source, planned), *_broken_off(planned), *_unfinished(planned))
    out += _unlisted(ctx)
    if newer := planned.get("newer"):
        some = counted(len(newer), "newer backup")
        text = f"{some} existed when the plan was made, latest {newer[-1]}"
        advice = "The plan uses an older backup. Check that this is intended."
        if planned.get(SHARED_KEY):
            advice = f"Prefer one only if it was taken after {source} got its keys."
        out.append(warn("H04", text, advice))
    return tuple(out)


def _not_current(source: str, planned: Mapping[str, Any]) -> Findings:
    """Warn of another HSM's backup, and of a restore point that a person has named."""
    folder = str(planned["folder"])
    if evidence := planned.get(SHARED_KEY):
        text = f"{folder} is not a backup of {source}, but of an HSM that shares key material with"
        advice = (
            "That doesn't show that this backup has the key, or that the security domain is the"
            f" same. Keys and role assignments created on {source} may be missing."
        )
        return (warn("H04", f"{text} it: {evidence}", advice),)
    if not is_folder_of(source, folder):
        text = f"{folder} is a backup of a predecessor of {source}"
        return (warn("H04", text, f"Keys and role assignments created on {source} are not in it."),)
    if planned.get("restore_point"):
        text = f"{folder} was taken before a restore into {source}, and may have old keys or none"
        return (warn("H04", text, "To use the newest backup, plan with backup=latest."),)
    return ()


def _broken_off(planned: Mapping[str, Any]) -> Findings:
    """Return which newest backups seem to be incomplete, by their size."""
    if not (folders := planned.get("broken_off")):
        return ()
    shown, taken = ", ".join(folders), planned["folder"]
    text = (
        f"{shown} holds less than half of what other backups hold: it may be incomplete, or a"
        " backup of an HSM without its keys"
    )
    if taken in folders:
        advice = "No larger one is in the container: look in other places before you begin."
        return (warn("H04", text, advice),)
    advice = f"If it is complete, because keys were purged, plan with backup={folders[0]}"
    return (warn("H04", f"{text}; the one before, {taken}, is taken", advice),)


def _unfinished(planned: Mapping[str, Any]) -> Findings:
    """Warn of a backup that may only pause: Azure marks no folder as finished."""
    if not planned.get("may_be_unfinished"):
        return ()
    text = f"{planned['folder']} began less than an hour before the plan, and may be unfinished"
    advice = (
        "Check that the job that took it succeeded. If it did not, plan with an older one:"
        " --input backup=FOLDER"
    )
    return (warn("H04", text, advice),)


def _unlisted(ctx: RuleContext) -> list[Finding]:
    """Warn of an inventory that is older than the backup: it lacks the keys made in between."""
    listed = instant_ms((ctx.plan.get("known") or {}).get("taken_at"))
    taken = instant_ms(ctx.plan["backup"].get("taken_at"))
    if listed is None or taken is None or listed >= taken:
        return []
    text = f"the inventory is {_age(taken - listed)} older than the backup"
    advice = (
        "Keys and instances added since are not in it: after the restore nothing compares them with"
        " what they were."
    )
    return [warn("H04", text, advice)]


def recovery_point(facts: JsonObject, ctx: RuleContext) -> Findings:
    """RPO: how much is lost between the backup and the incident."""
    taken = facts["backup-folder"]["taken_at_ms"]
    incident = instant_ms(ctx.inputs.get("incident_at"))
    if not isinstance(taken, int) or incident is None:
        return (warn("RPO", "the backup's age is not known"),)
    if taken > incident:
        text = f"the backup was taken {_age(taken - incident)} after the incident began"
        advice = "It may include the damage. To use an older one, set the input `backup`."
        return (warn("RPO", text, advice),)
    age_ms = incident - taken
    limit = ctx.inputs.get("rpo_ms")
    # The plan's time may only be assumed, so the text names it.
    began = utc_seconds(incident)
    text = f"the backup is {_age(age_ms)} older than the incident time in the plan ({began})"
    if isinstance(limit, int) and age_ms > limit:
        advice = "Anything created or changed since then is lost."
        return (
            warn("RPO", f"{text}, the objective is {_age(limit)}", advice).refusing(
                Refusal.POSSIBLE
            ),
        )
    return (ok("RPO", text),)


def _age(ms: int) -> str:
    minutes = ms // 60_000
    if minutes < 60:  # noqa: PLR2004 - an hour
        return f"{minutes}m"
    return f"{minutes // 60}h{minutes % 60:02d}m" if minutes < 48 * 60 else f"{ms // DAY_MS} days"


def target_empty(facts: JsonObject, ctx: RuleContext) -> Findings:
    """H03: a full restore replaces everything, so the target must hold nothing."""
    names = facts["target-keys"]["names"]
    allowed = hsm_name(str(ctx.inputs.get("overwrite") or ""))
    if not names:
        return (ok("H03", "the target holds no key"),)
    shown = ", ".join(names[:5])
    if allowed.lower() == str(ctx.inputs["target_hsm"]).lower():
        text = (
            f"the target holds {counted(len(names), 'key')} ({shown}) that the restore will replace"
        )
        return (warn("H03", text, "The operator named it in `overwrite`."),)
    return (
        block(
            "H03",
            f"the target holds {counted(len(names), 'key')} ({shown}); a full restore would"
            " replace them",
            "Is this the right HSM? If the run was imported from an older copy, its restore may be"
            " done already: check that, then use mark-done. Only to replace these keys, plan with"
            " the input `overwrite` set to the HSM's name.",
        ),
    )


def blob_made(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Who made the blob and how: it becomes the domain for ever."""
    del ctx
    made, rule = facts["restore-blob"].get("made") or {}, "CEREMONY"
    if not made.get("transcript"):
        met = "the person who delivered it says that the keys of a quorum met in one process"
        message = met if made else "nobody has stated how it was created"
        text = f"the ceremony's transcript is missing; {message}"
        advice = "Ask the combiner for it, and attach it before you approve."
        return (warn(rule, text, advice),)
    gave, signed = len(made["custodians"]), len(made["signed"])
    shown = f"transcript {made['transcript'][:12]}…"
    if made["form"] == "combine":
        text = f"the keys of a quorum met in one process on one machine; {shown}"
        findings = [warn(rule, text)]
    else:
        text = f"{gave} custodians gave shares, {made['required']} are needed; {signed} signed"
        findings = [ok(rule, f"{text}; {shown}")]
    if made["form"] != "combine" and signed < gave:
        findings.append(warn(rule, f"{gave - signed} contributions are not signed"))
    # A deviation begins with who noted it, which only matters if that was a person.
    deviations = (text.removeprefix("drengine: ") for text in made["deviations"])
    findings += [warn(rule, f"deviation of the ceremony: {text}") for text in deviations]
    if (more := made["deviation_count"] - len(made["deviations"])) > 0:
        findings.append(warn(rule, f"and {more} deviations more: read the transcript"))
    return tuple(findings)


def target_backed_up(facts: JsonObject, ctx: RuleContext) -> Findings:
    """H02: a backup of the target comes before any restore, even when it is empty."""
    del ctx
    seen = facts["target-backup"]
    if seen.get(UNLISTED):
        return (unlisted_restore_point(seen),)
    if not seen["blobs"]:
        return (block("H02", "storage has no backup of the target", "Resume from the backup."),)
    return (ok("H02", f"{seen['folder']} holds {counted(seen['blobs'], 'blob')}"),)


def lock_out(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The restore replaces role assignments: who keeps a way in?"""
    roles: list[RoleEntry] | None = facts["inventory"].get("roles")
    me, rule = ctx.where.principal, "LOCKOUT"
    if roles is None:
        text = (
            "LOCK-OUT RISK: the restore replaces all role assignments, and no inventory lists those"
            " in the backup"
        )
        advice = "A Global Administrator of the tenant can make someone its administrator: have one"
        return (warn(rule, text, f"{advice} ready."),)
    findings: list[Finding] = []
    groups = facts.get("operator-groups", ())
    ids = {me.lower(), *(groups or ())}
    doubt = ", unless through a group: its token lists none" if groups is None else ""
    admins = [r for r in roles if is_same_id(r["role"], ADMINISTRATOR) and r["scope"] == "/"]
    if not admins:
        text = "LOCK-OUT RISK: the backup's role assignments have no administrator"
        advice = (
            "After the restore it has no administrator until a Global Administrator of the tenant"
            " makes someone one: arrange that before, or choose another backup."
        )
        findings.append(block(rule, text, advice))
    elif not any(r["principal"].lower() in ids for r in admins):
        names = ", ".join(sorted({str(r["principal"]) for r in admins})[:5])
        text = f"LOCK-OUT RISK: after the restore this principal ({me}) is not an administrator"
        advice = f"Check that one of these can be reached: {names}."
        findings.append(warn(rule, text + doubt, advice))
    else:
        findings.append(ok(rule, f"{len(admins)} administrators remain, this principal among them"))
    if not any(
        r["principal"].lower() in ids
        and is_same_id(r["role"], CRYPTO_USER)
        and r["scope"] in ("/", "/keys")
        for r in roles
    ):
        text = "LOCK-OUT RISK: after the restore this principal may not list or use keys"
        advice = "The run could not verify the keys; an administrator must grant Crypto User."
        findings.append(warn(rule, text + doubt, advice))
    return tuple(findings)


def rights_to_verify(facts: JsonObject, ctx: RuleContext) -> Findings:
    """After the restore: may this principal still read?"""
    del ctx
    seen = facts["target-access"]
    wrong = [f"{what}: {seen[what]}" for what in ("keys", "roles") if seen[what] is not True]
    if wrong:
        return (
            block(
                "access",
                f"principal {seen['principal']} may not read {'; '.join(wrong)}",
                "An administrator in the backup's role assignments must grant Managed HSM Crypto"
                f" User ({CRYPTO_USER}) at /keys, then resume.",
            ),
        )
    return (ok("access", "this principal may list keys and roles"),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "source-not-recoverable",
        "The source is neither alive nor recoverable from soft delete",
        ("source-hsm", "source-unknown", "source-regions"),
        f"{DOCS}key-vault/managed-hsm/soft-delete-overview",
        source_not_recoverable,
        reads=("inventory", "location", "written_off"),
    ),
    rule_of(
        "hsm-provisioned", "The target is provisioned", ("target-hsm",), RECOVERY, hsm_provisioned
    ),
    rule_of("hsm-active", "The target is active", ("target-hsm",), RECOVERY, hsm_active),
    rule_of(
        "source-active",
        "The source is active",
        ("source-hsm", "source-unknown"),
        RECOVERY,
        source_active,
    ),
    rule_of(
        "K09",
        "Purge protection fits what the target protects",
        ("target-hsm",),
        f"{SQL_KEYS}; SQL's error SecurityInvalidAzureKeyVaultRecoveryLevel",
        recovery_level,
        reads=("resource_group", "consumers.of", "protects_sql"),
    ),
    rule_of(
        "H01",
        "Security domain, quorum and inventory belong together",
        ("inventory",),
        RECOVERY,
        domain_fits,
        needs_inputs=Needs(("securitydomain.inspect",)),
    ),
    rule_of(
        "H02",
        "The target was backed up before the restore",
        ("target-backup",),
        RECOVERY,
        target_backed_up,
    ),
    rule_of(
        "H03",
        "The target holds no key",
        ("target-keys",),
        f"{BACKUPS}: a restore replaces all keys",
        target_empty,
        needs_inputs=Needs(at_times=("target_hsm",)),
        reads=("overwrite",),
    ),
    rule_of(
        "H04",
        "The backup folder is the source's and unchanged",
        ("backup-folder", "external-keys"),
        f"{BACKUPS}; {DOCS}key-vault/managed-hsm/external-key-management-overview",
        backup_fits,
        needs_inputs=Needs(("backup.resolve", "source_hsm")),
        reads=("inventory.inspect",),
    ),
    rule_of(
        "RPO",
        "The backup's age",
        ("backup-folder",),
        "the plan's recovery objectives",
        recovery_point,
        reads=("incident_at", "rpo_ms"),
    ),
    rule_of(
        "CEREMONY",
        "How the restore blob was made",
        ("restore-blob",),
        "drengine explain ceremony",
        blob_made,
    ),
    rule_of(
        "LOCKOUT",
        "Someone can administer the target after the restore",
        ("inventory", "operator-groups"),
        f"{BACKUPS}: a backup brings its role assignments",
        lock_out,
    ),
    rule_of(
        "access",
        "This principal may still verify after the restore",
        ("target-access",),
        f"{DOCS}key-vault/managed-hsm/built-in-roles",
        rights_to_verify,
    ),
)
