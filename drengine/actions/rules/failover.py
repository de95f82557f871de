"""Check failover groups: before and after a failover or a reseed, and for earlier failovers."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from drengine.actions.rules.contract import DOCS, SQL_KEYS, Rule, RuleContext, rule_of
from drengine.actions.rules.lost_primary import warn_unless_shown
from drengine.actions.rules.placement import permission_findings
from drengine.actions.rules.planned_failovers import read_approved
from drengine.actions.shapes.follow_up_facts import GroupToReseed
from drengine.actions.shapes.region_facts import GroupFailover, LostWithRegion
from drengine.common.azure_ids import region_key
from drengine.common.canonical_json import JsonObject
from drengine.common.cautions import Cause
from drengine.common.text import format_names
from drengine.common.times import instant_ms, utc_seconds
from drengine.estate.access.left_out import LeftOut
from drengine.estate.consumers.fail_back import (
    FailBack,
    GroupHistory,
    LoggedFailover,
    decide_fail_back,
    fail_back_command,
)
from drengine.runbook.types.catalogue import Needs
from drengine.runbook.types.findings import BRIEF, Finding, Findings, block, block_plan, ok, warn

FAILOVER_GROUPS: Final = f"{DOCS}azure-sql/managed-instance/failover-group-sql-mi"
UNREPLICATED: Final = (
    "The FORCED failover permanently loses the writes that weren't replicated (amount unknown) in"
)
_EARLIER_FAILOVER: Final = "earlier-failover"


def has_access(facts: JsonObject, ctx: RuleContext) -> Findings:
    """G06: no database is inaccessible where the group fails over: give it back its key first."""
    # Blocks a failover while the group has inaccessible databases. For a forced failover, only the
    # instance that is to become the primary was read.
    del ctx
    failover = facts["failover"]
    inaccessible = failover["inaccessible"]
    if not inaccessible:
        return (ok("G06", "no database of the group is inaccessible"),)
    text = "; ".join(
        f"{instance}: {format_names(names)}" for instance, names in inaccessible.items()
    )
    return (
        block(
            "G06",
            f"{failover['group']} has inaccessible databases ({text})",
            "Azure refuses the failover, or the databases stay inaccessible in their new role."
            " Restore their key access first (sqlmi-repoint), then resume.",
        ),
    )


def has_failed_over(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The region that was named has the group's primary."""
    # `role` is the group's role in the region `to`. Anything but primary blocks.
    del ctx
    failover = facts["failover"]
    if failover["role"].lower() == "primary":
        return (ok("failed-over", f"{failover['group']}: the primary is in {failover['to']}"),)
    text = f"{failover['group']}: {failover['to']} has the {failover['role'].lower()}"
    return (block("failed-over", text, "Check the group in Azure, then resume."),)


def sides_are_apart(facts: JsonObject, ctx: RuleContext) -> Findings:
    """No data is lost while both sides are in sync: a planned failover then loses none."""
    # Blocks a forced failover (`data_loss`) if the two instances are in sync now, but were not when
    # the plan was created (`group` is the plan's record). A planned failover would then lose
    # nothing. Every other case passes.
    failover, group = facts["failover"], ctx.values["group"]
    approved = replace(read_approved(group), is_forced=failover["data_loss"])
    if approved.is_outdated_by(is_in_sync=failover["in_sync"]):
        if "survivor" in group:  # that run goes on without the failover, if its primary responds
            text = f"{failover['group']} is in sync again, so it isn't forced; nothing was sent"
            return (
                block(
                    "sides-apart",
                    text,
                    "A planned failover needs a new approval: drengine recover --new",
                ),
            )
        return (
            block(
                "sides-apart",
                f"{failover['group']}: both sides are in sync again, and this failover would lose"
                " data; nothing was sent",
                "The old primary is available again. Cancel this run. If the group should still"
                " move, plan again: its failover is then a planned one, which loses nothing.",
            ),
        )
    return (ok("sides-apart", f"{failover['group']}: no data is lost that could be kept"),)


def region_is_lost(facts: JsonObject, ctx: RuleContext) -> Findings:
    """An HSM that lives on in another region is not rebuilt, and one that does not is."""
    # Checks a plan for the loss of a region, and blocks if nothing of the estate is in that region.
    # A plan that names a new target HSM is blocked if the old HSM has another region or still
    # responds, or if the new one would be in the lost region. A plan that keeps the HSM is blocked
    # if it has no other region.
    lost: LostWithRegion = facts["lost-region"]
    rule = "region-lost"
    region, name = lost["region"], lost["hsm"]
    unusable = (region, *facts["hsm-answer"].get("not_serving", ()))
    other_regions = [hsm_region for hsm_region in lost["hsm_regions"] if hsm_region not in unusable]
    rebuilds = str(ctx.inputs["target_hsm"]).lower() != str(name).lower()
    responds, why = facts["hsm-answer"]["answers"], facts["hsm-answer"]["why"]
    if region not in lost["hsm_regions"] and not lost["instances"]:
        text = f"neither {name} nor an instance that uses its keys is in {region}"
        return (block_plan(rule, text, "Correct the input region, and plan again."),)

    if rebuilds and responds and not other_regions and ctx.own_work.has_acted("hsm.create"):
        return (warn(rule, f"{name} responds again, and this run has begun to rebuild it"),)
    if rebuilds:
        if other_regions or responds:
            state = f"lives on in {', '.join(other_regions)}" if other_regions else "still answers"
            advice = (
                f"Plan with target_hsm={name}, and its own resource group: then only the failover"
                " groups move."
            )
            return (block(rule, f"{name} {state}: it must not be rebuilt", advice),)
        if region_key(str(ctx.inputs.get("location") or "")) == region:
            text = f"the new HSM would be in {region}, the region that is lost"
            return (block(rule, text, "Plan with another location."),)
        return (ok(rule, f"{name} is rebuilt elsewhere"),)

    # The plan keeps the HSM, so the HSM must exist in another region.
    if not other_regions and responds and facts["hsm-answer"].get("is_recorded"):
        text = (
            f"{name} responds, but its regions can't be read, and the inventory has only {region}."
            " It may have been extended since"
        )
        advice = f"If it has no second region, it still depends on {region}: don't continue."
        return (warn(rule, text, advice),)
    if not other_regions:
        text = f"{name} was in no other region than {region}: its keys are gone with it"
        advice = (
            "Name a new HSM: plan with another target_hsm, and with what mhsm-full-recovery"
            " needs (location, sd_file, container_url …)."
        )
        return (block(rule, text, advice),)
    if not responds:
        text = f"{name} is in {', '.join(other_regions)}, too, and does not answer from here: {why}"
        return (warn(rule, text, "Check this machine's network and DNS. Do not rebuild the HSM."),)
    return (ok(rule, f"{name} is still available in {', '.join(other_regions)}"),)


def warn_of_data_loss(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Who approves a forced failover knows what may be lost with it."""
    # Warns for each failover group that the plan fails over by force. Never blocks.
    incident_ms = instant_ms(ctx.inputs.get("incident_at"))
    when = "the region was lost"
    if incident_ms is not None:  # this is the time of the plan, unless someone named another
        when += f" (no later than {utc_seconds(incident_ms)})"
    failovers: list[GroupFailover] = facts["failovers"]
    warnings = []
    for failover in failovers:
        if not failover["data_loss"]:
            continue
        text = (
            f"{failover['group']}: {', '.join(failover['from'])} is declared lost. Data that it had"
            f" not yet replicated to {failover['to']} when {when} is lost. Azure documents no upper"
            " limit for this loss, and only the old primary knows its last replication"
        )
        advice = "Compare the last transactions that applications know of with the new primary."
        warning = warn("data-loss", text, advice)
        warnings.append(warning.caused_by(Cause.DATA_LOSS, UNREPLICATED, [failover["group"]]))
    if not warnings:
        return (ok("data-loss", "no failover loses data"),)
    return (*warnings, *warn_unless_shown(ctx))


def may_fail_over(facts: JsonObject, ctx: RuleContext) -> Findings:
    """A person who may not fail a group over learns it before the HSM is rebuilt, and not after."""
    # Only warns: of missing permissions, locks and deny assignments, and of unreadable scopes.
    del ctx
    return permission_findings(facts["failover-rights"], "failover-rights")


def may_fail_over_as_planned(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The operator needs the permissions to validate the keys, and to fail the groups over."""
    del ctx
    access = facts["planned-failover-rights"]["access"]
    return permission_findings(access, "planned-failover-rights")


def warn_of_dropped_copies(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Check that no one needs these copies: a secondary has no backups to restore them from."""
    # Shows approvers what reseeding does to each failover group: which databases of the secondary
    # ("copies") it drops, and that the listener is down meanwhile. Never blocks.
    del ctx
    findings = []
    only_if = (
        "The run drops it only if it can no longer come online, its primary database is online, and"
        " the secondary instance can use the key."
    )
    groups: list[GroupToReseed] = facts["reseed"]
    for group in groups:
        name = group["failover_group"].rsplit("/", 1)[-1]
        copies = format_names([_short_database_name(copy) for copy in group["drop"]])
        brief = f"Once approved, the run permanently drops {copies}, unless they come online first."
        if group.get("discards_writes"):
            text = (
                f"the failover group {name} has failed over, so {copies} may have writes that the"
                " primary lacks. A tag on the instance says that they may be lost permanently"
            )
            advice = "Reject unless the database owner has decided that."
            findings.append(warn("reseed", text, advice).in_short())
        elif group.get("failed_over"):
            text = (
                f"the failover group {name} has failed over and back. The activity log shows"
                f" {copies} as inaccessible since before that, but its entries can be late"
            )
            advice = "Reject if applications wrote to them meanwhile."
            findings.append(warn("reseed", text, advice))
        findings += [
            warn("reseed", f"drops permanently: {copy}", only_if).caused_by(
                Cause.DROPPED_SECONDARY, brief
            )
            for copy in group["drop"]
        ]
        if group["delete_group_first"]:
            text = (
                f"the failover group {name} is deleted and created again; its listener is down"
                " until seeding ends"
            )
        else:
            text = f"the failover group {name} is gone; its listener is down until seeding ends"
        primary = group["primary"].rsplit("/", 1)[-1]
        advice = f"That can take hours or days. Until then, applications must connect to {primary}."
        # If the group is gone, the recovery has already reported that, so the brief is empty.
        marks = {} if group["delete_group_first"] else {BRIEF: ""}
        findings.append(warn("reseed", text, advice, **marks).caused_by(Cause.LISTENER_DOWN))
        findings.append(ok("reseed", f"creates {group['failover_group']}"))
    return tuple(findings)


def _short_database_name(database_id: str) -> str:
    """Return INSTANCE/DATABASE for the resource id of a database."""
    return "/".join(database_id.split("/")[-3::2])


def originals_are_kept(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The primary must keep every database whose copy is reseeded."""
    # Blocks if a database that is to be dropped on the secondary is absent or inaccessible on the
    # primary.
    del ctx
    originals = facts["originals"]
    if originals["missing"]:
        text = f"{originals['primary']} lacks, or can't open: {format_names(originals['missing'])}"
        return (block("originals-kept", text, "Bring them online on the primary, then resume."),)
    return (ok("originals-kept", f"{originals['primary']} has its databases"),)


def check_earlier_failovers(facts: JsonObject, ctx: RuleContext) -> Findings:
    """No failover group was forced over since the inventory. This only warns; it never blocks."""
    # Warns for each group that had a forced failover, or whose roles changed or may be wrong, with
    # advice on failing back. One more warning names the groups whose history couldn't be read.
    # A geo-restore leaves two copies with different writes, too.
    rows: Any = facts["group-history"]
    groups = [_as_history(row) for row in rows]
    failed_over = [group for group in groups if _needs_warning(group)]
    findings = [_warn_of_failover(group) for group in failed_over]
    unreadable_groups = [group for group in groups if group.unread and group not in failed_over]
    if unreadable_groups:
        findings.append(_warn_of_unread(unreadable_groups))
    findings += _warn_of_second_copies(ctx)
    if findings:
        return tuple(findings)
    if not groups:
        return (ok(_EARLIER_FAILOVER, "the plan has no failover group"),)
    since = max(group.since for group in groups)
    text = f"roles and activity log show no forced failover since {since}"
    return (ok(_EARLIER_FAILOVER, f"{text}; the log can be 20 minutes late"),)


def _warn_of_second_copies(ctx: RuleContext) -> Iterator[Finding]:
    """Yield a warning for each of the plan's instances whose databases were geo-restored."""
    left_out = LeftOut.of_plan(ctx.requested)
    for group in ctx.plan.get("groups") or ():
        for member in group["members"]:
            for old in left_out.find_restored(member["id"]):
                if not old.is_deleted:
                    yield warn(_EARLIER_FAILOVER, old.describe_second_copy()).with_traits()


def _as_history(row: Any) -> GroupHistory:
    """Rebuild a `GroupHistory` from its JSON form in the fact `group-history`."""
    logged = tuple(LoggedFailover(*failover) for failover in row["logged"])
    return GroupHistory(**{**row, "lost_at": tuple(row["lost_at"]), "logged": logged})


def _needs_warning(group: GroupHistory) -> bool:
    """Whether the group had a forced failover, has swapped roles, or may need a failback."""
    return bool(group.forced_at) or decide_fail_back(group) is not FailBack.NOT_NEEDED


def _warn_of_unread(groups: Sequence[GroupHistory]) -> Finding:
    """Return one warning for the groups whose history is unreadable, with the first's error."""
    names = format_names([group.name for group in groups])
    warning = warn(
        _EARLIER_FAILOVER,
        f"it is not known whether {names} had a forced failover: {groups[0].unread}",
        "Ask the database owner. After a forced failover, the former primary may have writes that"
        " the new one lacks.",
    )
    brief = "An earlier forced failover may have left writes on a secondary. Ask the owner of"
    return warning.with_traits().caused_by(
        Cause.UNKNOWN_FAILOVER, brief, [group.name for group in groups]
    )


def _advise_fail_back(text: str, fail_back: str) -> Finding:
    """Return a warning whose advice is a command, which is also among the run's next commands."""
    return warn(_EARLIER_FAILOVER, text, fail_back).with_traits(commands=[fail_back])


def _warn_of_failover(group: GroupHistory) -> Finding:
    """Return the warning about a group that has failed over, with whether to fail it back.

    A failback makes the present secondary the primary again. It may be needed because Azure brings
    an inaccessible database online only in the role in which it lost its key.
    """
    old_primary = group.present_secondary.rpartition("/")[2]
    new_primary = group.present_primary.rpartition("/")[2]
    target = group.name, group.present_secondary, group.fail_back_location
    event = _describe_failover(group)
    roles_changed = f"{event}. Its primary is now {new_primary}, not {old_primary}"
    match decide_fail_back(group):
        # A forced failover is logged, but no other roles were read. The group has failed back, or
        # it is gone, and then the recorded primary isn't the present one.
        case FailBack.NOT_NEEDED:
            advice = (
                f"Don't drop the databases of {old_primary} or {new_primary}: each may have writes"
                " that the other lacks."
            )
            return warn(_EARLIER_FAILOVER, event, advice).with_traits()
        case FailBack.IMPOSSIBLE:
            advice = (
                f"Don't fail back: {old_primary} was declared lost, with the data that it had not"
                " replicated."
            )
            return warn(_EARLIER_FAILOVER, roles_changed, advice).with_traits()
        case FailBack.WOULD_LOSE_WRITES:
            advice = (
                f"Don't force it back: that would lose what was written to {new_primary} since."
            )
            if group.forced_at:
                advice += (
                    f" Don't drop the databases of {old_primary}: they may have unreplicated"
                    " writes."
                )
            advice += (
                " After a lost region, drengine recover offers the failback later. Otherwise, use"
                " the runbook sqlmi-planned-failover after the recovery."
            )
            return warn(_EARLIER_FAILOVER, roles_changed, advice).with_traits()
        # The plan lacks the old primary, so its region, which the command needs, is unknown.
        case _ if not group.fail_back_location:
            advice = (
                f"It may have to be failed back, but {old_primary} can't be read. Ask its owner."
            )
            return warn(_EARLIER_FAILOVER, roles_changed, advice).with_traits()
        case FailBack.NOW:
            text = (
                f"{roles_changed}. The databases became inaccessible while {old_primary} was the"
                " primary, and Azure restores them only in those roles. Fail back now"
            )
            return _advise_fail_back(text, fail_back_command(*target, is_certain=True))
        case FailBack.ORDER_UNKNOWN:
            text = (
                f"{roles_changed}. The primary must be the instance that was the primary when the"
                f" databases became inaccessible. If that was {old_primary}, fail back. If it was"
                f" {new_primary}, a failback loses what was written to it. The activity log, which"
                " can be 30 minutes late, doesn't prove the order. If you don't know it, approve"
                " without a failback: the run stops if Azure refuses"
            )
            return _advise_fail_back(text, fail_back_command(*target, is_certain=False))


def _describe_failover(group: GroupHistory) -> str:
    """Return a clause on when the group failed over; a forced failover takes precedence."""
    name = f"failover group {group.name}"
    if group.forced_at:
        return f"{name} had a forced failover at {group.forced_at}"
    if group.planned_at:
        return f"{name} had a planned failover at {group.planned_at}"
    why = group.unread or "the activity log has no entry yet"
    return f"{name} has failed over since {group.since}, perhaps forced ({why})"


RULES: Final[tuple[Rule, ...]] = (
    rule_of("reseed", "What reseeding drops", ("reseed",), SQL_KEYS, warn_of_dropped_copies),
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
        warn_of_data_loss,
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
        "planned-failover-rights",
        "The operator may validate the keys, and fail the groups over",
        ("planned-failover-rights",),
        f"{DOCS}azure-sql/managed-instance/failover-group-configure-sql-mi",
        may_fail_over_as_planned,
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
    rule_of(
        _EARLIER_FAILOVER,
        "No forced failover since the inventory",
        ("group-history",),
        FAILOVER_GROUPS,
        check_earlier_failovers,
        reads=("sqlmi.groups",),
    ),
)
