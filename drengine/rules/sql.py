"""Check SQL instances and failover groups before their protectors change."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from drengine.model.canonical import JsonObject
from drengine.model.catalogue import READ_ROLES
from drengine.model.findings import Finding, Findings, Severity, block, counted, named, ok, warn
from drengine.model.known_inputs import given_object
from drengine.model.stopped import is_stopped, start_command
from drengine.model.times import instant_ms, utc_seconds
from drengine.rules.contract import SQL_KEYS, Rule, RuleContext, rule_of
from drengine.shell import command

_READY: Final = ("ready", "succeeded")
_SHOWN: Final = 5
INACCESSIBLE: Final = "inaccessible"
"""The fact of T02 that names the databases: they may be back before a proof looks at them."""
_OF_A_GROUP: Final = 200
"""So many databases a failover group can have; thousands would not fit into a record."""
KEY_LOST: Final = "key_lost_at"
"""The fact of T02 that says since when: the report draws the auto-heal window from it."""
KEY_LOST_BY: Final = "key_lost_by"
"""The fact that replaces it while the activity log has only some of the databases."""


def _short(member: JsonObject) -> str:
    return str(member["id"]).rsplit("/", 1)[-1]


def instances_ready(facts: JsonObject, ctx: RuleContext) -> Findings:
    """S01: every member is ready and has nothing under way."""
    findings: list[Finding] = []
    for member in facts["group-state"]["members"]:
        if str(member["state"]).lower() not in _READY:
            text = f"{_short(member)} is {member['state']}"
            findings.append(block("S01", text, _advise_start(member, ctx)))
        elif member["busy"]:
            text = f"{_short(member)} is busy: {', '.join(member['busy'])}"
            findings.append(block("S01", text, "Wait for it, then resume."))
    return tuple(findings) or (ok("S01", "all members are ready"),)


def _advise_start(member: JsonObject, ctx: RuleContext) -> str:
    if not is_stopped(str(member["state"])):
        return "Resume when the instance is ready."
    start = start_command(str(member["id"]))
    resume = command("drengine resume {}", ctx.root)
    return f"Start the instance first, then resume: {start} && {resume}"


def instances_run(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Azure changes nothing on an instance that is stopped.

    Of many, one only warns: its own group's run ends there, and the others continue. The
    retirement of a key that is not compromised changes all of them in one step.
    """
    is_all = "retiring" in ctx.plan and bool(ctx.outputs or not ctx.inputs.get("compromised"))
    say = block if is_all or given_object(ctx.inputs, "group") else warn
    found = tuple(
        say(
            "stopped",
            f"{name} is {state}: Azure accepts no changes to it",
            command("Start it, which takes 20 minutes: az sql mi start -g {} --mi {}", group, name),
        )
        for name, group, state in facts["stopped"]["instances"]
    )
    found += _stopped_when_planned(ctx, facts["stopped"], blocks=is_all)
    return found or (ok("stopped", "no instance that uses the HSM is stopped"),)


def _stopped_when_planned(ctx: RuleContext, seen: JsonObject, *, blocks: bool = False) -> Findings:
    """Name the stopped consumers, which the plan leaves out."""
    findings = []
    stopped: Any = ctx.plan.get("stopped") or ()
    after_cancel = ""
    if stopped and ctx.outputs:
        after_cancel = command(", after: drengine cancel {} --reason 'planned again'", ctx.root)
    for entry in stopped:
        state = entry["state"].lower()
        text = f"{entry['name']} uses the HSM, and was {state} when the plan was made"
        start = start_command(entry["instance"])
        if entry["instance"] in seen.get("started", ()):
            text += ", but is running now: the plan doesn't include it"
            advice = "Continue: the result says whether it still needs its key."
            if "retiring" in ctx.plan:
                advice = f"To retire the key, plan again{after_cancel}"
            findings.append((block if blocks else warn)("stopped", text, advice))
        elif blocks:
            text += ": which key versions it needs can't be read"
            advice = f"Start it, which takes 20 minutes: {start}. Then plan again{after_cancel}"
            findings.append(block("stopped", text, advice))
        elif "retiring" in ctx.plan:
            text += (
                ": this run switches the running instances, but then stops and leaves the key"
                " enabled"
            )
            advice = f"To retire the key in one run, start it and plan again: {start}"
            findings.append(warn("stopped", text, advice))
        else:
            text += ": this run doesn't change it or wait for it"
            advice = f"It stays a manual task. To start it, which takes 20 minutes: {start}"
            findings.append(warn("stopped", text, advice))
    return tuple(findings)


def roles_as_planned(facts: JsonObject, ctx: RuleContext) -> Findings:
    """G01: secondary first, then primary; the roles are those that this run began with."""
    begun = ctx.first_outputs(READ_ROLES)
    now = {role: instance.lower() for role, instance in facts["roles"].items()}
    for role in ("Primary", "Secondary"):
        then = str(begun.get(role.lower(), "")).lower()
        if then and now.get(role) != then:
            text = f"the {role.lower()} was {then} and is now {now.get(role)}"
            advice = "The group failed over meanwhile. Plan again: the order depends on the roles."
            return (block("G01", text, advice),)
    return (ok("G01", "the replication roles are unchanged since this run began"),)


def same_material_on_secondary(facts: JsonObject, ctx: RuleContext) -> Findings:
    """G02: the secondary has the same key linked before the primary's protector changes."""
    del ctx
    group = facts["group-keys"]
    secondary = [m for m in group["members"] if m["role"] == "Secondary"]
    if not secondary:
        return (ok("G02", "no secondary"),)
    host = group["target_host"]
    expected = {
        thumbprint.upper()
        for m in group["members"]
        if not m.get("elsewhere")
        for name, uri, thumbprint in m["keys"]
        if name == m["protector"]["key_name"]
    }
    linked = {t.upper() for _, uri, t in secondary[0]["keys"] if f"//{host}/" in uri.lower()}
    if missing := expected - linked:
        text = (
            f"{_short(secondary[0])} has no key of thumbprint {', '.join(sorted(missing))} linked"
        )
        advice = "Switching would fail with SameKeyMaterialNotFoundOnRemoteServer."
        return (block("G02", text, advice),)
    return (ok("G02", "the secondary holds the same key material"),)


def identities_may_use_keys(facts: JsonObject, ctx: RuleContext) -> Findings:
    """I02: every member has an identity that could use a key."""
    del ctx
    without = [_short(m) for m in facts["group-state"]["members"] if not m["principals"]]
    if without:
        text = f"{', '.join(without)} has no managed identity"
        return (block("I02", text, "AzureKeyVaultNoServerIdentity: assign one, then resume."),)
    return (ok("I02", "every member has a managed identity"),)


KEEP_CACHED_KEY: Final = (
    "Do not fail over, restart or scale these instances: that loses the cached key, and databases"
    " that still work with it go down at once"
)


def auto_heal(facts: JsonObject, ctx: RuleContext) -> Findings:
    """T02: past the window databases do not come back by themselves; some settings are lost.

    The window begins when SQL first lost the key, not when someone declared the incident.
    """
    findings = _deadline(facts["key-losses"], ctx)
    unchecked = facts["key-losses"].get("unchecked")
    # Without a loss there is no deadline. The daily check reports such an instance as a gap.
    if unchecked and ctx.inputs.get("incident_at"):
        text = f"whether databases of {named(unchecked)} are inaccessible could not be read"
        advice = "If they are, their auto-heal window has already begun."
        warnings = [finding for finding in findings if finding.severity is not Severity.OK]
        findings = (*warnings, warn("T02", text, advice))
    if earlier := facts["key-losses"].get("past_window"):
        text = f"also inaccessible, and already past the auto-heal window: {named(earlier)}"
        findings = (*findings, warn("T02", text, "These databases must be revalidated."))
    return findings


def window_start_ms(
    logged_ms: int | None, incident_ms: int | None, *, is_partly_logged: bool
) -> int | None:
    """Return when the auto-heal window began, for every display of its deadline.

    That is when SQL lost the key. While the activity log lacks that time for some databases, the
    incident counts if it is earlier.
    """
    if logged_ms is None:
        return incident_ms
    if is_partly_logged and incident_ms is not None:
        return min(logged_ms, incident_ms)
    return logged_ms


def _deadline(seen: JsonObject, ctx: RuleContext) -> Findings:
    """Return what the databases of the present outage can expect."""
    sick, window = seen["inaccessible"], ctx.inputs.get("autoheal_window")
    if not sick:
        if cached := seen["cached"]:
            some = counted(len(cached), "instance has", "instances have")
            text = f"{some} only a cached key of the lost HSM"
            return (warn("T02", text, KEEP_CACHED_KEY),)
        which = "no database that could be read" if seen.get("unchecked") else "no database"
        return (ok("T02", f"{which} is inaccessible"),)
    text = f"{counted(len(sick), 'database is', 'databases are')} inaccessible"
    began = instant_ms(seen["first"])
    lost = {INACCESSIBLE: sick[:_OF_A_GROUP]}
    # Entries arrive late and in any order, so one that is missing may be about an earlier loss.
    is_partly_logged = began is not None and bool(seen.get("undated"))
    if began is not None:
        text += f" since {utc_seconds(began)}"
        if is_partly_logged:
            text += f" or earlier (the activity log has no entry yet for {seen['undated']} of them)"
            lost[KEY_LOST_BY] = seen["first"]
        else:
            lost[KEY_LOST] = seen["first"]
    incident_ms = instant_ms(ctx.inputs.get("incident_at"))
    start_ms = window_start_ms(began, incident_ms, is_partly_logged=is_partly_logged)
    if not isinstance(window, int) or start_ms is None:
        return (warn("T02", text, KEEP_CACHED_KEY, **lost),)
    end_ms = start_ms + window
    if not seen["first"]:
        why = seen["unread"] or "a database's entry comes 15 to 30 minutes late"
        text += f" (the activity log has no entry: {why}; counted from the incident)"
    if end_ms > ctx.now_ms and not seen["ended"]:
        text += f"; they auto-heal if the key is reachable by {utc_seconds(end_ms)}"
        if is_partly_logged:
            is_from_log = start_ms == began
            text += " at the latest" if is_from_log else ", counted from the incident"
        return (warn("T02", text, KEEP_CACHED_KEY, **lost),)
    return (
        warn(
            "T02",
            f"{text}, past the auto-heal window",
            "The databases must now be revalidated. Check and rebuild where needed: failover"
            f" group settings, point-in-time restore history, database tags. {KEEP_CACHED_KEY}",
            databases=sick[:_SHOWN],  # thousands would not fit into a record
            **lost,
        ),
    )


def switch_is_possible(facts: JsonObject, ctx: RuleContext) -> Findings:
    """Problems that would stop a later step are fixed before the first change, or known.

    It warns and does not stop: the other instances, and the HSM itself, are recovered all the same.
    """
    seen = facts["switch"]
    unplanned = [row for row in seen["instances"] if "unplanned" in row]
    silent = [row for row in seen["instances"] if row.get("unread") and row not in unplanned]
    against: dict[tuple[str, str], list[str]] = {}
    for row in seen["instances"]:
        for what in () if row in silent or row in unplanned else _against(row):
            against.setdefault(what, []).append(str(row["name"]))
    found = [warn("switch", f"{_named(who)}: {text}", do) for (text, do), who in against.items()]
    if silent:
        text = f"{_named([str(row['name']) for row in silent])} cannot be read now"
        advice = "If their region is gone, plan with written_off_instances"
        found.append(warn("switch", f"{text}: {silent[0]['unread']}", advice))
    found += [warn("switch", *_unplanned(row)) for row in unplanned]
    found += _without_partner(seen)
    found += _left_out(seen)
    found += _stopped_when_planned(ctx, seen)
    for scope, count in (seen.get("crowded") or {}).items():
        place, most = ("the HSM", 50) if scope == "/" else (f"the key {scope[6:]}", 10)
        text = (
            f"{place} would have {counted(count, 'role assignment')} with those that the instances'"
            f" identities need, and {most} are allowed"
        )
        advice = "Remove those that no one needs after the restore, before the switch."
        if scope != "/":
            advice += (
                " Or give the identities the role on all keys: az keyvault role assignment create"
                " --scope /keys; the run then adds none to the key."
            )
        found.append(warn("switch", text, advice))
    if seen.get("tries_nothing"):
        text = (
            "this cloud offers an older API version of SQL: no instance can be asked to try its"
            " key before the switch, or to revalidate inaccessible databases after it"
        )
        advice = (
            "Have someone ready who may use the Azure portal: on each instance, under Transparent"
            " data encryption, 'Revalidate key' brings its databases back."
        )
        found.append(warn("switch", text, advice))
    found += _rotations(seen["instances"])
    return tuple(found) or (ok("switch", "no known problem blocks the switch"),)


def _without_partner(seen: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield what people do for members of a failover group whose partner is out of reach."""
    for one in seen["partners"]:
        yield warn(
            "switch",
            f"{one['name']} is the {one['role'].lower()} of {one['failover_group']}, and its"
            f" partner {one['partner']} is in no subscription that is read here",
            "SQL refuses a primary's new protector until its partner has the same key linked:"
            " az sql mi key create there, once the keys are restored. This run does not switch the"
            " partner's own protector: az sql mi tde-key set",
        )
    for one in seen.get("copies") or ():
        yield warn(
            "switch",
            f"{one['name']} is the secondary of {one['failover_group']}, whose primary"
            f" {_short({'id': one['partner']})} is written off: once its databases lose their key,"
            " they can't be brought online again",
            "A run of mhsm-region-failover makes it the primary once it is switched. In any other"
            " run do that yourself, and not earlier, which costs it the cached key: "
            + command(
                "az sql instance-failover-group set-primary -g {} -l {} -n {} --allow-data-loss",
                *(one[part] for part in ("resource_group", "location", "failover_group")),
            ),
        )


def _left_out(seen: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield which instances the plan and the inventory do not have in common, or may be lost."""
    if near := seen["in_lost_region"]:
        text = f"{_named(near)} are in the region of the HSM that was written off"
        advice = "If they are lost, too, the run waits for them: name them in written_off_instances"
        yield warn("switch", text, advice)
    if missing := seen["unrecorded"]:
        text = f"the inventory of {seen['inventory']} lacks {_named(missing)}"
        advice = "Their databases are switched, and not compared with what they held before."
        yield warn("switch", text, advice)
    for role in seen.get("without_role") or ():
        text = f"the backup may have no role assignment for {role['name']}, and this run adds none"
        advice = f"After the restore, an HSM administrator runs: {role['command']}"
        yield warn("switch", text, advice)
    if gone := seen["gone"]:
        text = f"{_named(gone)} of the inventory use no key of the lost HSM now, or are gone"
        text += "; one that is still on an earlier HSM has no key, and needs a switch of its own"
        advice = "Nothing is done for them. If they are lost, name them: written_off_instances"
        yield warn("switch", text, advice)
    if dropped := seen.get("dropped"):
        text = f"the inventory has databases that their instances no longer list: {_named(dropped)}"
        advice = (
            "All others are recovered. At the end two people confirm that these were dropped on"
            " purpose."
        )
        yield warn("switch", text, advice)
    if skipped := seen.get("not_asked_for"):
        text = f"protects_sql is false, and {_named(skipped)} of the inventory used the lost HSM"
        advice = "They are not switched. If they still need its keys, plan with protects_sql=true"
        yield warn("switch", text, advice)


def _unplanned(row: Mapping[str, Any]) -> tuple[str, str]:
    """Return a warning about a member that the plan does not know well enough to switch it."""
    text = (
        f"{row['name']} is not switched: it could not be read completely when the plan was made"
        f" ({row['unplanned']})"
    )
    advice = (
        "Plan again once it can be read. If you run this plan, the other groups continue; cancel"
        " the child run of this one, and make a plan of sqlmi-repoint for it"
    )
    return text, advice


def has_its_key(facts: JsonObject, ctx: RuleContext) -> Findings:
    """The target has the key version that the databases of each member are encrypted under."""
    del ctx
    rows = facts["switch"]["instances"]
    if unplanned := [row for row in rows if "unplanned" in row]:
        return tuple(block("needed-key", *_unplanned(row)) for row in unplanned)
    wrong = [row for row in rows if row.get("problem")]
    found = tuple(
        block(
            "needed-key",
            f"the databases of {row['name']} need {row['key']}, which {row['problem']}; nothing was"
            " sent, and the other groups continue",
            row["remedy"],
        )
        for row in wrong
    )
    return found or (ok("needed-key", "no member needs a key that the target lacks"),)


def _against(row: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield what is against the switch of an instance, and what to do about it."""
    if is_stopped(str(row["state"])):
        yield f"state {row['state']}", "Unless it is running by its turn, it stays a manual task"
    elif str(row["state"]).lower() not in _READY:
        yield f"state {row['state']}", "It must be ready before its group is switched"
    if not row["has_identity"]:
        advice = "SQL refuses with AzureKeyVaultNoServerIdentity: assign one, then plan again"
        yield "no managed identity that could use a key", advice
    if problem := row.get("problem"):
        yield f"the protector is {row['key']}, which {problem}", row["remedy"].rstrip(".")
    if newer := row.get("newer"):
        advice = "SQL takes only the newest version, and may refuse any other: make that one usable"
        yield f"the protector is {row['key']}; the newest version is {newer}", advice
    if old := row.get("unusable_old"):
        advice = (
            "The recovery doesn't need them, and doesn't link them. To restore a database backup"
            " from when one was the protector, first make it usable on the target HSM"
            " (az keyvault key set-attributes) and link it (az sql mi key create)"
        )
        yield f"older linked key versions can't be used: {_named(old)}", advice
    if most := row.get("too_long"):
        text = f"the names of the target and of the key {row['key']} are too long together"
        yield text, f"SQL takes {most} signs: choose a shorter target_hsm"


def _named(names: Sequence[str]) -> str:
    more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
    return f"{', '.join(names[:_SHOWN])}{more}"


def _rotations(rows: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """G03: a key that rotates by itself on one member of a group only blocks later rotations."""
    groups: dict[str, list[Mapping[str, Any]]] = {}
    for row in rows:
        if "rotates" in row:
            groups.setdefault(row["group"], []).append(row)
    for group, members in groups.items():
        now = [str(row["name"]) for row in members if row["rotates"]]
        later = [str(row["name"]) for row in members if row["rotates"] and not row["moves"]]
        for rotating, when in ((now, ""), (later, "after the switch ")):
            if 0 < len(rotating) < len(members):
                text = f"{group}: {when}automatic rotation is on for {', '.join(rotating)} only"
                advice = (
                    "That can block later rotations: use the same setting on both after the switch"
                )
                yield warn("G03", text, advice)
                break


RULES: Final[tuple[Rule, ...]] = (
    rule_of(
        "S01",
        "Members are ready",
        ("group-state",),
        "Azure's state of the instances",
        instances_ready,
    ),
    rule_of(
        "stopped",
        "No instance is stopped",
        ("stopped",),
        SQL_KEYS,
        instances_run,
        reads=("compromised", "key.retiring", "sqlmi.stopped"),
    ),
    rule_of("G01", "Roles have not changed", ("roles",), "the plan", roles_as_planned),
    rule_of(
        "G02",
        "The secondary holds the same key material",
        ("group-keys",),
        f"{SQL_KEYS}; SQL's error SameKeyMaterialNotFoundOnRemoteServer",
        same_material_on_secondary,
    ),
    rule_of("I02", "Members have identities", ("group-state",), SQL_KEYS, identities_may_use_keys),
    rule_of(
        "T02",
        "The auto-heal window",
        ("key-losses",),
        SQL_KEYS,
        auto_heal,
        reads=("autoheal_window", "incident_at"),
    ),
    rule_of(
        "needed-key",
        "The target has the keys that the databases need",
        ("switch",),
        SQL_KEYS,
        has_its_key,
    ),
    rule_of(
        "switch",
        "No known problem blocks switching a protector",
        ("switch",),
        SQL_KEYS,
        switch_is_possible,
        reads=("key.retiring", "sqlmi.stopped"),
    ),
)
