"""Check a failover group before and after it fails over, or is reseeded."""

from __future__ import annotations

from typing import Final

from drengine.model.canonical import JsonObject
from drengine.model.catalogue import Needs
from drengine.model.findings import BRIEF, Findings, block, named, ok, warn
from drengine.model.ids import region_key
from drengine.model.times import instant_ms, utc_seconds
from drengine.rules.contract import DOCS, SQL_KEYS, Rule, RuleContext, rule_of
from drengine.rules.placing import told_rights

FAILOVER_GROUPS: Final = f"{DOCS}azure-sql/managed-instance/failover-group-sql-mi"


def has_access(facts: JsonObject, ctx: RuleContext) -> Findings:
    """G06: no database is inaccessible where the group fails over: give it back its key first."""
    del ctx
    seen = facts["failover"]
    if not (sick := seen["inaccessible"]):
        return (ok("G06", "no database of the group is inaccessible"),)
    text = "; ".join(f"{instance}: {named(names)}" for instance, names in sick.items())
    return (
        block(
            "G06",
            f"{seen['group']} has inaccessible databases ({text})",
            "Azure refuses the failover, or the databases stay inaccessible in their new role."
            " Restore their key access first (sqlmi-repoint), then resume.",
        ),
    )


def has_failed_over(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The region that was named has the group's primary."""
    del ctx
    seen = facts["failover"]
    if seen["role"].lower() == "primary":
        return (ok("failed-over", f"{seen['group']}: the primary is in {seen['to']}"),)
    text = f"{seen['group']}: {seen['to']} has the {seen['role'].lower()}"
    return (block("failed-over", text, "Check the group in Azure, then resume."),)


def sides_are_apart(facts: JsonObject, ctx: RuleContext) -> Findings:
    """No data is lost while both sides are in sync: a planned failover then loses none."""
    seen, group = facts["failover"], ctx.values["group"]
    if seen["data_loss"] and seen["in_sync"] and not group.get("in_sync"):
        return (
            block(
                "sides-apart",
                f"{seen['group']}: both sides are in sync again, and this failover would lose"
                " data; nothing was sent",
                "The old primary is available again. Cancel this run. If the group should still"
                " move, plan again: its failover is then a planned one, which loses nothing.",
            ),
        )
    return (ok("sides-apart", f"{seen['group']}: no data is lost that could be kept"),)


def region_is_lost(facts: JsonObject, ctx: RuleContext) -> Findings:
    """An HSM that lives on in another region is not rebuilt, and one that does not is."""
    lost, rule = facts["lost-region"], "region-lost"
    region, name = lost["region"], lost["hsm"]
    elsewhere = [one for one in lost["hsm_regions"] if one != region]
    rebuilds = str(ctx.inputs["target_hsm"]).lower() != str(name).lower()
    answers, why = facts["hsm-answer"]["answers"], facts["hsm-answer"]["why"]
    if region not in lost["hsm_regions"] and not lost["instances"]:
        text = f"neither {name} nor an instance that uses its keys is in {region}"
        return (block(rule, text, "Correct the input region, and plan again."),)
    if rebuilds and (elsewhere or answers):
        where = f"lives on in {', '.join(elsewhere)}" if elsewhere else "still answers"
        return (
            block(
                rule,
                f"{name} {where}: it must not be rebuilt",
                f"Plan with target_hsm={name}, and its own resource group: then only the failover"
                " groups move.",
            ),
        )
    if rebuilds and region_key(str(ctx.inputs.get("location") or "")) == region:
        text = f"the new HSM would be in {region}, the region that is lost"
        return (block(rule, text, "Plan with another location."),)
    if not rebuilds and not elsewhere:
        return (
            block(
                rule,
                f"{name} was in no other region than {region}: its keys are gone with it",
                "Name a new HSM: plan with another target_hsm, and with what mhsm-full-recovery"
                " needs (location, sd_file, container_url …).",
            ),
        )
    if not rebuilds and not answers:
        text = f"{name} is in {', '.join(elsewhere)}, too, and does not answer from here: {why}"
        return (warn(rule, text, "Check this machine's network and DNS. Do not rebuild the HSM."),)
    what = "is rebuilt elsewhere" if rebuilds else f"lives on in {', '.join(elsewhere)}"
    return (ok(rule, f"{name} {what}"),)


def data_is_given_up(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Who approves a forced failover knows what may be lost with it."""
    since = instant_ms(ctx.inputs.get("incident_at"))
    when = "the region was lost"
    if since is not None:  # it is the time of the plan if no one named another
        when += f" (no later than {utc_seconds(since)})"
    return tuple(
        warn(
            "data-loss",
            f"{one['group']}: {', '.join(one['from'])} is unreachable. Data that it had not yet"
            f" replicated to {one['to']} when {when} is lost. Azure documents no upper limit for"
            " this loss, and only the old primary knows its last replication",
            "Compare the last transactions that applications know of with the new primary.",
        )
        for one in facts["failovers"]
        if one["data_loss"]
    ) or (ok("data-loss", "no failover loses data"),)


def may_fail_over(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A person who may not fail a group over learns it before the HSM is rebuilt, and not after."""
    del ctx
    return told_rights(facts["failover-rights"], "failover-rights")


def copies_are_given_up(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Check that no one needs these copies: a secondary has no backups to restore them from."""
    del ctx
    found = []
    only_if = (
        "Only if the secondary proves that it can use the key, the copy can no longer heal, and its"
        " primary is online."
    )
    for one in facts["reseed"]:
        name = one["failover_group"].rsplit("/", 1)[-1]
        copies = named([_short_database_name(copy) for copy in one["drop"]])
        brief = f"Once approved, the run permanently drops {copies}, unless they heal."
        if one.get("discards_writes"):
            text = (
                f"{name} has failed over, so {copies} may have writes that the primary lacks. A tag"
                " on the instance says that they may be lost permanently"
            )
            found.append(warn("reseed", text, "Reject unless the database owner has decided that."))
        elif one.get("failed_over"):
            text = (
                f"{name} has failed over and back. The activity log shows {copies} as inaccessible"
                " since before that, but its entries can be late"
            )
            found.append(warn("reseed", text, "Reject if applications wrote to them meanwhile."))
        found += [
            warn("reseed", f"drops permanently: {copy}", only_if, **{BRIEF: brief})
            for copy in one["drop"]
        ]
        if one["delete_group_first"]:
            text = f"{name} is deleted and created again; its listener is down until seeding ends"
        else:
            text = f"{name} is gone; its listener is down until seeding ends"
        primary = one["primary"].rsplit("/", 1)[-1]
        advice = f"That can take hours or days. Until then, applications must connect to {primary}."
        # The recovery has reported a group that is already gone.
        marks = {} if one["delete_group_first"] else {BRIEF: ""}
        found.append(warn("reseed", text, advice, **marks))
        found.append(ok("reseed", f"creates {one['failover_group']}"))
    return tuple(found)


def _short_database_name(database_id: str) -> str:
    """Return a database's name as INSTANCE/DATABASE."""
    return "/".join(database_id.split("/")[-3::2])


def originals_are_kept(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The primary must keep every database whose copy is reseeded."""
    del ctx
    seen = facts["originals"]
    if seen["missing"]:
        text = f"{seen['primary']} lacks, or can't open: {named(seen['missing'])}"
        return (block("originals-kept", text, "Bring them online on the primary, then resume."),)
    return (ok("originals-kept", f"{seen['primary']} has its databases"),)


RULES: Final[tuple[Rule, ...]] = (
    rule_of("reseed", "What reseeding drops", ("reseed",), SQL_KEYS, copies_are_given_up),
    rule_of(
        "originals-kept",
        "The primary has its databases",
        ("originals",),
        SQL_KEYS,
        originals_are_kept,
    ),
    rule_of(
        "G06",
        "No database is inaccessible before a failover",
        ("failover",),
        f"{FAILOVER_GROUPS}; SQL's error ManagedInstanceContainsInaccessibleDatabases",
        has_access,
    ),
    rule_of(
        "failed-over", "The group has failed over", ("failover",), FAILOVER_GROUPS, has_failed_over
    ),
    rule_of(
        "sides-apart",
        "Data loss is accepted only if the old primary is unreachable",
        ("failover",),
        FAILOVER_GROUPS,
        sides_are_apart,
    ),
    rule_of(
        "data-loss",
        "What a forced failover loses",
        ("failovers",),
        FAILOVER_GROUPS,
        data_is_given_up,
        reads=("incident_at",),
    ),
    rule_of(
        "failover-rights",
        "The operator may fail the groups over",
        ("failover-rights",),
        f"{DOCS}azure-sql/managed-instance/failover-group-configure-sql-mi",
        may_fail_over,
    ),
    rule_of(
        "region-lost",
        "Only an HSM without another region is rebuilt",
        ("lost-region", "hsm-answer"),
        f"{DOCS}key-vault/managed-hsm/multi-region-replication",
        region_is_lost,
        needs_inputs=Needs(("target_hsm",)),
        reads=("location",),
    ),
)
