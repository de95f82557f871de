"""Word the facts about SQL managed instances, failover groups and other consumers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from drengine.actions.gate_wording.phrases import (
    bullets,
    format_activation,
    join_names,
    resource_name,
)
from drengine.actions.gate_wording.principals import Principals
from drengine.actions.shapes.consumer_facts import (
    ROTATION_ENDS,
    SERVICE_KEY_STAYS,
    AccessRepair,
    ConsumerKeys,
    ConsumersToSwitch,
    EkmKeyVersions,
    EkmRoles,
    EkmServers,
    GroupsToSwitch,
    GroupToSwitch,
    LostAccess,
    PlannedRevalidations,
)
from drengine.actions.shapes.follow_up_facts import (
    ChangesToMake,
    GroupPolicy,
    GroupToReseed,
    WaivedItem,
)
from drengine.actions.shapes.region_facts import GroupFailover, LostWithRegion
from drengine.common.text import format_count

_PROTECTOR_REMARKS: Final = {
    ROTATION_ENDS: "the switch turns off its automatic rotation",
    SERVICE_KEY_STAYS: "it is service-managed, and is not changed",
}


def describe_sql_groups(fact: GroupsToSwitch) -> Iterator[str]:
    """Yield the SQL instances that will use the target HSM, and those that are left out."""
    instances = [instance for group in fact["groups"] for instance in group["instances"]]
    if instances:
        count = sum(len(instance["databases"]) for instance in instances)
        names = join_names(instance["name"] for instance in instances)
        yield (
            f"SQL instances that will use {fact['target']}: {names}"
            f" ({format_count(count, 'database')})."
        )
    else:
        yield "The plan has no SQL managed instances."
    names_by_remark: dict[str, list[str]] = {}
    for instance in instances:
        if "protector" in instance:
            names_by_remark.setdefault(instance["protector"], []).append(instance["name"])
    for remark, remarked in names_by_remark.items():
        yield f"TDE protector of {join_names(remarked)}: {_PROTECTOR_REMARKS.get(remark, remark)}."
    if write_off := fact.get("written_off"):
        yield (
            f"The operator has declared {join_names(write_off['instances'])} permanently lost."
            f" Reason: {write_off['reason'] or 'none given'}"
        )
    for group in fact["groups"]:
        yield from _describe_incomplete_group(group)


def _describe_incomplete_group(group: GroupToSwitch) -> Iterator[str]:
    """Yield why a group isn't switched, or why an instance is switched without its partner."""
    if why := group.get("unread"):
        yield f"{group['name']} could not be read, so the plan doesn't switch it: {why}."
    partners = (
        (group.get("written_off"), "is declared permanently lost"),
        (group.get("elsewhere"), "is out of this run's reach"),
    )
    for missing, state in partners:
        if missing:
            yield (
                f"{group['name']} is the {missing['role'].lower()} of the failover group"
                f" {missing['failover_group']}. Its partner {resource_name(missing['partner'])}"
                f" {state}, and is not switched."
            )


def describe_consumers(fact: ConsumersToSwitch) -> Iterator[str]:
    """Yield the resources that the run switches to the target HSM, then the manual ones."""
    if names := [f"{consumer['name']} ({consumer['kind']})" for consumer in fact["switched"]]:
        yield f"Resources that will use {fact['target']}: {', '.join(names)}."
    for consumer in fact["people"]:
        name, kind = consumer["name"], consumer["kind"]
        yield f"Must be switched manually: {name} ({kind}): {consumer['why']}."
    yield from (f"Not everything could be searched: {scope}." for scope in fact["unread"])


def describe_consumer_keys(fact: ConsumerKeys) -> Iterator[str]:
    """Yield the consumers that will have no key on the target, or that this is unknown."""
    target = fact["target"]
    if fact["is_source"]:
        yield f"{target} is the HSM that the consumers use: there is nothing to switch."
    if fact.get("unlisted") and fact["consumers"]:
        yield f"The operator can't list the keys of {target}, so they were not checked."
    for problem, names in sorted(fact["missing"].items()):
        yield f"{join_names(names)} will have no key: {problem}."


def describe_ekm_servers(fact: EkmServers) -> Iterator[str]:
    """Yield the SQL Servers that are restarted, and the keys that their HSM lacks."""
    hsm = fact["hsm"]
    yield from bullets(
        f"These SQL Servers get new credentials for {hsm}. Each is offline during its restart:",
        fact["instances"],
    )
    if not fact["activation"]:
        yield f"{hsm} was not found in Azure."
    elif fact["activation"] != "Active":
        yield f"{hsm} is {format_activation(fact['activation'])}."
    if fact["unread"]:
        yield f"The keys of {hsm} could not be listed: {fact['unread']}."
    if fact["missing_keys"]:
        yield f"{hsm} lacks these keys, which the servers need: {join_names(fact['missing_keys'])}."
    if secondaries := fact.get("other_secondaries"):
        yield f"This run doesn't switch these secondary replicas: {join_names(secondaries)}."


def describe_ekm_versions(fact: EkmKeyVersions) -> Iterator[str]:
    """Yield whether the HSM has the key versions that are listed for the SQL Servers."""
    hsm = fact["hsm"]
    if fact["unread"]:
        yield f"The key versions in {hsm} were not checked: {fact['unread']}."
    elif fact["unusable"]:
        yield from bullets(f"{hsm} can't provide these keys of the servers:", fact["unusable"])
    else:
        yield f"{hsm} has each key version that is listed for the servers."
    if fact["doubtful"]:
        yield from bullets("A server may fail if it uses one of these versions:", fact["doubtful"])


def describe_ekm_roles(fact: EkmRoles) -> Iterator[str]:
    """Yield whether the SQL Servers have a role on their keys."""
    hsm = fact["hsm"]
    if fact["unread"]:
        yield f"The roles in {hsm} were not checked: {fact['unread']}."
    elif fact["missing"]:
        yield from bullets(f"Don't restart these until they have a role in {hsm}:", fact["missing"])
    elif fact["checked"]:
        yield f"These servers have a role on their keys in {hsm}: {join_names(fact['checked'])}."
    if fact["unchecked"]:
        names = join_names(fact["unchecked"])
        yield f"The roles of {names} were not checked, because the list has no principals."


def describe_lost_access(fact: LostAccess, principals: Principals) -> Iterator[str]:
    """Yield how many databases are inaccessible and why, and what the run changes on the HSM."""
    yield f"State of the HSM: {fact['hsm']}."
    for instance, counts in fact["inaccessible"].items():
        for reason, count in counts.items():
            databases = format_count(count, "inaccessible database")
            yield f"{instance} has {databases}. SQL reports: {reason or 'no reason'}."
    if not fact["to_send"]:
        yield "The run found nothing that it can repair on the HSM."
    repairs = (text for repair in fact["to_send"] for text in _describe_repair(repair, principals))
    yield from bullets("The run will make these changes on the HSM:", repairs)


def describe_revalidations(fact: PlannedRevalidations) -> Iterator[str]:
    """Yield which SQL Database servers the run revalidates."""
    if not fact["servers"]:
        yield "The run doesn't revalidate the key of any SQL Database server."
        return
    yield (
        "The run also revalidates the key of these SQL Database servers, which makes their"
        f" databases readable again: {join_names(fact['servers'])}."
    )


def _describe_repair(repair: AccessRepair, principals: Principals) -> Iterator[str]:
    if "grant" in repair:
        principal, scope = repair["grant"]
        yield f"Grant Crypto Service Encryption User on {scope} to {principals.name(principal)}."
    if "recover" in repair:
        yield f"Recover the soft-deleted key {repair['recover']}."
    attributes = repair.get("attributes", {})
    if "enabled" in attributes:
        verb = "Enable" if attributes["enabled"] else "Disable"
        yield f"{verb} the key version {repair['change']}."
    if "exp" in attributes:
        yield f"Extend the expiration date of the key version {repair['change']}."
    if "nbf" in attributes:
        yield f"Make the key version {repair['change']} valid from now on."


def describe_lost_region(fact: LostWithRegion) -> Iterator[str]:
    """Yield what is declared lost with a region, and what has no replacement elsewhere."""
    region, hsm, hsm_regions = fact["region"], fact["hsm"], fact["hsm_regions"]
    other_regions = [hsm_region for hsm_region in hsm_regions if hsm_region != region]
    if not hsm_regions:
        yield f"The HSM {hsm} was not found in Azure, so its regions are not known."
    elif region not in hsm_regions:
        yield f"The HSM {hsm} is in {join_names(hsm_regions)}, outside the lost region."
    elif other_regions:
        yield f"The HSM {hsm} loses {region}, and keeps its replica in {join_names(other_regions)}."
    else:
        yield f"The HSM {hsm} is only in {region}, and is lost with it."
    if fact["instances"]:
        yield f"SQL managed instances that are lost with {region}: {join_names(fact['instances'])}."
    else:
        yield f"The plan has no SQL managed instance in {region}."
    if alone := fact["without_partner"]:
        yield (
            f"There is no failover partner in another region for {join_names(alone)}. This run"
            " doesn't restore the databases there."
        )


def describe_failovers(fact: list[GroupFailover]) -> Iterator[str]:
    """Yield where each failover group moves, with its databases, and whether it may lose data."""
    if not fact:
        yield "No failover group has to fail over."
    for failover in fact:
        yield (
            f"The failover group {failover['group']} fails over from {join_names(failover['from'])}"
            f" to its secondary in {failover['to']}."
        )
        if failover["databases"]:
            yield f"- Databases: {join_names(failover['databases'])}."
        if failover["data_loss"]:
            yield (
                "- The failover is FORCED: transactions that had not reached the secondary are"
                " permanently lost."
            )
        else:
            yield "- The failover is planned: it synchronizes first, and loses no data."


def describe_reseed(fact: list[GroupToReseed]) -> Iterator[str]:
    """Yield, for each failover group to reseed, the databases that are dropped and the downtime."""
    for reseed in fact:
        group = resource_name(reseed["failover_group"])
        primary, secondary = resource_name(reseed["primary"]), resource_name(reseed["secondary"])
        if dropped := [
            database_id.rpartition("/managedInstances/")[2] for database_id in reseed["drop"]
        ]:
            names = join_names(dropped).replace("/databases/", "/")
            yield f"Permanently drops these secondary databases: {names}."
            yield "The run first waits to see if they come online, which can take an hour or more."
        if reseed.get("discards_writes"):
            yield f"They may have transactions that {primary} lacks. These are permanently lost."
        elif reseed.get("failed_over"):
            yield f"{group} has failed over and back, so applications may have written to them."
        verb = "Deletes and recreates" if reseed["delete_group_first"] else "Creates"
        yield f"{verb} the failover group {group}, from {primary} to {secondary}."
        yield from _describe_policy(reseed.get("policy", {}))
        yield f"The listener of {group} is down until seeding ends, which can take hours or days."


def _describe_policy(policy: GroupPolicy) -> Iterator[str]:
    """Yield the settings of a failover group that differ from a manual, readable secondary."""
    listener = policy.get("readWriteEndpoint", {})
    if listener.get("failoverPolicy") == "Automatic":
        minutes = listener.get("failoverWithDataLossGracePeriodMinutes")
        delay = f" after an outage of {minutes} minutes" if minutes else ""
        yield f"Its failover policy is automatic: Azure may force a failover{delay}."
    if policy.get("secondaryType") == "Standby":
        yield "Its secondary is a standby replica."


def describe_changes(fact: ChangesToMake, principals: Principals) -> Iterator[str]:
    """Yield the changes that a follow-up run makes, those it can't, and how to omit one."""
    yield f"Changes to {fact['hsm']} and its consumers:"
    yield from (f"- {change}" for change in fact["changes"])
    if new := fact.get("new"):
        names = join_names(map(principals.name, new))
        yield f"NEW, not in the configuration that an owner signed: {names}."
    yield from (f"Left as a manual task: {resource}." for resource in fact["left_to_people"])
    yield (
        "To leave an item out, reject this request. The operator then starts again with"
        " --input accept_missing=ID, and the other changes still follow."
    )


def describe_accepted_missing(fact: list[WaivedItem]) -> Iterator[str]:
    """Yield a sentence for each item that the operator has chosen not to restore."""
    for missing in fact:
        resource = f" ({missing['resource']})" if missing["resource"] else ""
        yield f"Stays missing: {missing['item']}{resource}."
