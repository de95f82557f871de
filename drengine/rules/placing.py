"""Check where the target is created: group, region, geography, and its access to storage."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from shlex import quote
from typing import Final

from drengine.model.addresses import PUBLIC_ADDRESSES, firewall_range
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import (
    BRIEF,
    Finding,
    Findings,
    Refusal,
    block,
    counted,
    named,
    ok,
    warn,
)
from drengine.model.ids import GUID
from drengine.model.times import utc_seconds
from drengine.rules.contract import BACKUPS, Rule, RuleContext, rule_of
from drengine.rules.roles import restriction_warnings
from drengine.shell import command

_SAS_MS: Final = 24 * 3_600_000
_USUAL_QUOTA: Final = 5
"""HSMs of a subscription in one region. Source: "Azure Key Vault Managed HSM service limits"."""
NO_RECORDED_TAGS: Final = "No inventory records the source's tags, so the new HSM doesn't get them."


def storage_reachable(facts: JsonObject, ctx: RuleContext) -> Findings:
    """H05: the way to the storage will do, before anything is created."""
    seen = facts["storage-access"]
    if problems := seen["problems"]:
        what = "the SAS" if seen["by"] == "sas" else "the way to the storage"
        advice = (
            "A SAS needs the permissions crdwl and several hours of validity. The usual way is"
            " storage_identity:"
            " /subscriptions/…/providers/Microsoft.ManagedIdentity/userAssignedIdentities/NAME;"
            " where there is none, storage_sas: mint:user-delegation makes a SAS with your own"
            " sign-in"
        )
        if seen["by"] == "delegation":
            advice = "Plan with storage_identity, or with a SAS that the storage takes as env:NAME."
        return (block("H05", f"{what}: {'; '.join(problems)}", advice),)
    if url := (facts.get("storage-container") or {}).get("read_only"):
        text = f"{url} is a read-only secondary endpoint: no HSM can be backed up to it"
        return (block("H05", text, "Plan with a container of a primary endpoint."),)
    if (facts.get("storage-container") or {}).get("immutable"):
        text = "an immutability policy keeps the container's blobs: no HSM can be backed up to it"
        advice = (
            "Copy the source's backup folder to a container without one, and plan with that:"
            " az storage copy --recursive -s CONTAINER/FOLDER -d OTHER_CONTAINER"
        )
        return (block("H05", text, advice),)
    if (facts.get("storage-container") or {}).get("legal_hold"):
        text = "a legal hold keeps the container's blobs: whether HSMs back up to it is not known"
        return (warn("H05", text, "Another container, with a copy of the backup, is safer."),)
    if (facts.get("storage-container") or {}).get("immutable_versions"):
        text = (
            "versions of the container's blobs can be immutable (version-level immutability):"
            " whether HSMs back up to it is not known"
        )
        return (warn("H05", text, "Another container, with a copy of the backup, is safer."),)
    if seen.get("exists") is False:
        advice = (
            "az identity list --query '[].id' shows those that exist; the plan is frozen: make the"
            " identity under this id, with its role on the storage, or plan again"
        )
        return (block("H05", f"the identity {seen['identity']} does not exist", advice),)
    if unread := seen.get("unread"):
        text = f"whether identity {seen['identity']} exists is not known: {unread}"
        return (
            warn(
                "H05",
                text,
                f"Ask someone who may read it: az identity show --ids {seen['identity']}",
            ),
        )
    if ctx.now_ms + _SAS_MS > int(seen.get("expires_ms") or ctx.now_ms + _SAS_MS):
        text = f"the SAS ends within a day, at {utc_seconds(int(seen['expires_ms']))}"
        advice = (
            "Azure requires 24 hours of validity at each backup and restore: use a SAS that"
            " expires later."
        )
        return (warn("H05", text, advice),)
    how = {
        "sas": "a SAS with {rights}",
        "delegation": "a SAS with {rights} that the operator's sign-in makes",
        "identity": "identity {identity}",
    }[seen["by"]]
    return (ok("H05", f"storage is reached by {how.format_map(seen)}"),)


def storage_by_identity(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The documented way to the storage is a managed identity; a SAS is deprecated."""
    rule = "storage-identity"
    account = facts["storage-role"].get("account") or {}
    if account.get("shuts_out"):
        text = (
            "the firewall of the storage account lets no trusted services in: the HSM could be"
            " neither backed up nor restored"
        )
        advice = command("az storage account update --ids {} --bypass AzureServices", account["id"])
        return (warn(rule, text, advice).refusing(Refusal.POSSIBLE),)
    if account.get("in_perimeter"):
        text = (
            "a network security perimeter decides who reaches the storage account, trusted services"
            " too: whether it lets the HSM in is not known"
        )
        advice = (
            "Add an inbound rule to the perimeter for the subscription of the HSM, and try a"
            " backup of another HSM there."
        )
        return (warn(rule, text, advice),)
    if facts["storage-role"]["writes"] is False:
        identity = ctx.inputs["storage_identity"]
        return (
            warn(
                rule,
                f"{identity} has no role that writes blobs: the HSM could"
                " be neither backed up nor restored",
                "Assign one now; it takes effect within ten minutes: az role assignment create"
                " --role 'Storage Blob Data Contributor' --assignee-principal-type"
                " ServicePrincipal --assignee-object-id PRINCIPAL --scope"
                f" {account.get('id') or 'STORAGE_ACCOUNT'}   # PRINCIPAL: "
                + command("az identity show --ids {} --query principalId", identity),
            ).refusing(Refusal.POSSIBLE),
        )
    if not ctx.inputs.get("storage_sas"):
        return (ok(rule, "the HSM reaches the storage by its managed identity"),)
    text = "the HSM reaches the storage by a SAS: that is deprecated, but still accepted"
    return (warn(rule, text, "Plan with storage_identity where there is one."),)


def placeable(facts: JsonObject, ctx: RuleContext) -> Findings:
    """H06: the target can be placed, before anybody is woken up to approve."""
    del ctx
    place, rule = facts["target-place"], "H06"
    group, location = place["group"], place["location"]
    if not place["usable"]:
        return (
            block(
                rule,
                f"the subscription's provider Microsoft.KeyVault is {place['registration']}: no HSM"
                " can be created",
                "az provider register -n Microsoft.KeyVault --wait",
            ),
        )
    if not place["exists"]:
        return (
            block(
                rule,
                f"the subscription has no resource group {group!r}",
                command(
                    "Plan with one that exists, or: az group create -n {} -l {}", group, location
                ),
            ),
        )
    here = ok(rule, f"the resource group {group} exists")
    if place["unread"] or not (place["registration"] and place["regions"]):
        why = place["unread"] or "its provider does not say"
        text = f"whether Managed HSMs may be created in {location} is not known: {why}"
        return (here, warn(rule, text, "az provider show -n Microsoft.KeyVault"))
    if location not in place["regions"]:
        return (
            block(
                rule,
                f"Managed HSMs are not offered in {location or 'no region'} to this subscription",
                f"Plan with one of: {', '.join(place['regions'])}",
            ),
        )
    if place["registration"].lower() == "registering":
        text = "the provider Microsoft.KeyVault is being registered, region by region"
        return (here, warn(rule, text, "az provider show -n Microsoft.KeyVault"))
    if (count := (facts.get("target-neighbours") or {}).get("hsms", 0)) >= _USUAL_QUOTA:
        text = f"the subscription has {count} Managed HSMs in {location}, with those that are"
        text += " deleted and not purged, and may have"
        advice = "Have the quota raised, or plan with another region: the create may be refused."
        full = warn(rule, f"{text} {_USUAL_QUOTA} unless it was raised", advice)
        return (here, full.refusing(Refusal.POSSIBLE))
    return (here, ok(rule, f"Managed HSMs are offered in {location}"))


def possible_options(facts: JsonObject, ctx: RuleContext) -> Findings:
    """What the new HSM is asked to be is something that the service takes."""
    rule, days = "new-hsm", ctx.inputs.get("soft_delete_days")
    findings = [*_policy_findings(facts["policies"], ctx), *_tag_findings(facts["policies"])]
    if isinstance(days, int) and days not in _RETENTION_DAYS:
        text = f"soft_delete_days is {days}, and the service takes 7 to 90"
        findings.append(block(rule, text, "Plan again with another number."))
    for admin in ctx.inputs.get("admins") or ():
        if not GUID.fullmatch(str(admin)):
            text = f"{admin!r} in admins is not an object id"
            advice = f"Find it: az ad user show --id {quote(str(admin))} --query id -o tsv"
            findings.append(block(rule, text, advice))
    findings += _unfit_addresses(ctx)
    return tuple(findings) or (ok(rule, "Azure accepts its retention and administrators"),)


def _policy_findings(seen: JsonObject, ctx: RuleContext) -> Iterator[Finding]:
    """Yield what a policy has changed in the plan, and what one would still deny."""
    rule, name = "new-hsm", ctx.inputs.get("target_hsm")
    planned = ctx.plan.get("policy")  # another runbook may have its own discovery of this name
    if isinstance(planned, Mapping) and (required_by := planned.get("required_by")):
        text = (
            f"an Azure Policy requires purge protection, so {name} is created with it, and only"
            f" after the approval: {', '.join(required_by)}"
        )
        advice = (
            "This can't be undone. If the run fails, the HSM stays; a rollback can only soft-delete"
            " it, and it is billed until its retention ends."
        )
        brief = "Azure Policy requires purge protection: even a failed run's HSM stays billed."
        yield warn(rule, text, advice, **{BRIEF: brief})
    if purge := seen.get("for_purge_protection"):
        text = (
            f"an Azure Policy would deny {name}, because it has no purge protection:"
            f" {', '.join(purge)}"
        )
        advice = "Plan again: a new plan creates it with purge protection."
        if "policy" not in ctx.plan:
            advice = (
                "With purge protection it could not be removed: for at least 7 days after its"
                " deletion it would keep every key and be billed (about 815 USD). Two options add"
                " no cost. Use a subscription without this policy, such as a sandbox. Or have"
                " someone with Microsoft.Authorization/policyExemptions/write exempt the resource"
                f" group: {_exemption(ctx, purge[0])}"
            )
        yield warn(rule, text, advice).refusing()
    if denying := [one for one in seen["denying"] if one not in (purge or ())]:
        ways = ""
        if any("tags" in step.with_ for step in ctx.steps):
            if "inventory" in ctx.inputs and not ctx.inputs["inventory"]:
                ways += f"{NO_RECORDED_TAGS} "
            ways += """If the policy requires a tag, plan with --input 'tags={"NAME": "VALUE"}'. """
        if "public_access" in ctx.inputs:
            ways += "If the policy forbids public access, plan with --input public_access=false. "
        have = f"{ways}Else have" if ways else "Have"
        yield warn(
            rule,
            f"an Azure Policy would deny {name}: {', '.join(denying)}",
            f"{have} the resource group exempted now: {_exemption(ctx, denying[0])}",
        ).refusing()
    elif unread := seen.get("unread"):
        text = f"whether an Azure Policy would deny {name} is not known: {unread}"
        yield warn(rule, text, "Where one does, the create is refused.").refusing(Refusal.POSSIBLE)


def _exemption(ctx: RuleContext, assignment: str) -> str:
    return command(
        "az policy exemption create -n {} -g {} --exemption-category Waiver --policy-assignment {}",
        ctx.inputs["target_hsm"],
        str(ctx.inputs["resource_group"]),
        assignment,
    )


def _tag_findings(seen: JsonObject) -> Iterator[Finding]:
    for problem in seen.get("refused_tags") or ():
        yield block("new-hsm", f"the input tags has {problem}", "Plan again with other tags.")
    if left_out := seen.get("left_out_tags"):
        text = f"the new HSM doesn't get these tags of the source: {named(left_out)}"
        yield warn("new-hsm", text, "The tags in the input tags are set first.")


def _unfit_addresses(ctx: RuleContext) -> Iterator[Finding]:
    """Yield why the HSM's firewall would not take the addresses that it is to be open for."""
    addresses = ctx.inputs.get("operator_addresses") or ()
    for address in addresses:
        try:
            firewall_range(str(address))
        except ValueError as error:
            yield block("new-hsm", f"operator_addresses: {error}", PUBLIC_ADDRESSES)
    if len(addresses) > _MOST_ADDRESSES:
        text = f"operator_addresses has {len(addresses)} entries, and the firewall takes 10"
        yield block("new-hsm", text, "Plan again with ranges, as in 203.0.113.0/28.")


def same_geography(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Whether the service takes a domain and backup of another geography is not known."""
    seen, rule = facts["geography"], "geography"
    source, target = seen["source"], seen["target"]
    if not (source["location"] or ctx.inputs.get("inventory")):
        return ()  # `compared` says so
    if not (source["geography"] and target["geography"]):
        why = seen["unread"] or (
            f"the geography of {target['location']} is not known"
            if source["geography"]
            else "the inventory does not say where the source was, or that region is not known"
        )
        return (warn(rule, f"whether the target is in the source's geography is not known: {why}"),)
    if source["geography"] != target["geography"]:
        text = (
            f"{target['location']} is in {target['geography']}, the source's"
            f" {source['location']} in {source['geography']}: whether the service"
            " restores across geographies is not known"
        )
        advice = f"Choose a region of {source['geography']} where one is left."
        return (warn(rule, text, advice),)
    return (ok(rule, f"source and target are in {target['geography']}"),)


_RETENTION_DAYS: Final = range(7, 91)
_MOST_ADDRESSES: Final = 10
_SHOWN: Final = 5
_ROLES: Final = {
    "Microsoft.KeyVault/managedHSMs/": "Managed HSM contributor",
    "Microsoft.KeyVault/locations/deletedManagedHsms/": "Managed HSM contributor",
    "Microsoft.ManagedIdentity/": "Managed Identity Operator",
    "Microsoft.Sql/servers/": "SQL Server Contributor",
    "Microsoft.Sql/": "SQL Managed Instance Contributor",
    "Microsoft.Storage/storageAccounts/write": "Storage Account Contributor",
    "Microsoft.Compute/diskEncryptionSets/": "Disk Encryption Set Operator for Managed Disks",
}
"""Which built-in role allows an action, by the action's provider."""


def rights_to_change(facts: JsonObject, ctx: RuleContext) -> Findings:
    """What the operator may not do is better learnt now than in the second hour."""
    del ctx
    return told_rights(facts["operator-rights"], "rights")


def told_rights(seen: JsonObject, rule: str) -> Findings:
    """Return what is lacking of the rights that a fact compared."""
    who = f"principal {seen['principal']}"
    findings = restriction_warnings(seen, rule)
    places: dict[str, list[str]] = {}
    for scope, action in seen["lacking"]:
        places.setdefault(action, []).append(scope.rsplit("/", 1)[-1])
    for action, names in places.items():
        more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
        text = f"{who} may not do {action} on {', '.join(names[:_SHOWN])}{more}"
        advice = f"{_name_roles(places)}; a grant takes minutes."
        findings.append(warn(rule, text, advice).refusing())
    if seen["unread"]:
        scope, why = seen["unread"][0]
        others = len(seen["unread"]) - 1
        also = f" and {others} more" if others else ""
        text = f"what {who} may do on {scope}{also} is not known: {why}"
        findings.append(
            warn(rule, text, "az role assignment list --all --assignee PRINCIPAL").refusing(
                Refusal.POSSIBLE
            )
        )
    if findings:
        return tuple(findings)
    return (ok(rule, f"{who} has the required permissions on {counted(seen['scopes'], 'scope')}"),)


def role_allowing(action: str) -> str:
    """Return the built-in role that allows a Resource Manager action; empty if none is known."""
    return next((role for start, role in _ROLES.items() if action.startswith(start)), "")


def _name_roles(actions: Collection[str]) -> str:
    """Name the roles for all missing permissions, because a summary shows only the first advice."""
    roles = {action: role_allowing(action) for action in actions}
    if len(roles) == 1:
        (role,) = roles.values()
        return f"The role {role} allows it" if role else "Get a role that allows it"
    needed = (role or f"a role that allows {action}" for action, role in roles.items())
    return f"All missing permissions together need: {', '.join(sorted(set(needed)))}"


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "H05",
        "The backup storage is usable",
        ("storage-access", "storage-container"),
        BACKUPS,
        storage_reachable,
    ),
    rule_of(
        "storage-identity",
        "The HSM reaches the storage by a managed identity that may write there",
        ("storage-role",),
        BACKUPS,
        storage_by_identity,
        needs_inputs=Needs(at_times=("storage_identity",)),
        reads=("storage_sas",),
    ),
    rule_of(
        "H06",
        "The target can be placed: group, provider, region",
        ("target-place", "target-neighbours"),
        "PUT managedHSMs refuses ResourceGroupNotFound, MissingSubscriptionRegistration and"
        " LocationNotAvailableForResourceType",
        placeable,
    ),
    rule_of(
        "new-hsm",
        "Retention and administrators are what the service takes, and no policy forbids it",
        ("policies",),
        "PUT managedHSMs: softDeleteRetentionInDays, initialAdminObjectIds",
        possible_options,
        needs_inputs=Needs(at_times=("target_hsm", "resource_group")),
        reads=(
            *("admins", "hsm.policies", "inventory"),
            *("operator_addresses", "public_access", "soft_delete_days"),
        ),
    ),
    rule_of(
        "geography",
        "The target is in the source's geography",
        ("geography",),
        "an inference from Azure's documents: no recorded response shows a refusal",
        same_geography,
        reads=("inventory",),
    ),
    rule_of(
        "rights",
        "No missing permission, lock or deny assignment refuses a step",
        ("operator-rights",),
        "Azure's lists of permissions, locks and deny assignments",
        rights_to_change,
    ),
)
