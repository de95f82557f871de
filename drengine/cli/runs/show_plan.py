"""Show a new plan to the person who will run it, as text or as JSON."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any, Final, TypeVar

from drengine.app.connect import other_subscriptions
from drengine.app.decisions.prose.context import environment_of
from drengine.app.decisions.prose.request import describe_finding, names_in
from drengine.app.plans.incident import passed_ms
from drengine.app.plans.make_plan import Planned
from drengine.app.sign_in import USUAL_AUTH
from drengine.app.status import auto_heal
from drengine.azure.auth import AuthKind
from drengine.cli import output
from drengine.model.canonical import canonical
from drengine.model.findings import Finding, Findings, Refusal, named
from drengine.model.follow_up import ACCEPT_MISSING, with_item_id
from drengine.model.known import KIT
from drengine.model.marks import marks_in, summarize_marks
from drengine.model.plan import Plan
from drengine.model.plan_summary import (
    PlannedCommand,
    PlannedFanOut,
    PlannedGate,
    PlannedPoint,
    PlanSummary,
)
from drengine.model.runbook import MOST, InputType, Runbook, RunClass
from drengine.rules.consumers import NEW_ADDRESS
from drengine.rules.sql import KEEP_CACHED_KEY
from drengine.runbook.durations import format_duration
from drengine.runbook.production import PRODUCTION, production_warning
from drengine.runbook.summary import FOR_PEOPLE, NO_CHILD_RUN, SIMULATED
from drengine.shell import command
from drengine.text import one_line, shorten, spell_ms

_SUMMARIZED: Final = {"name-available", NEW_ADDRESS, "pipelines", "stopped"}
"""The rules whose warnings `recover` sums up: as the name, the consumers at risk and what not
to do. It also sums up the auto-heal deadline, and the warnings with the fact `BRIEF`."""

T = TypeVar("T")


class _FanOutOfStep(PlannedFanOut):
    step: str


def plan_json(planned: Planned, out: Path, auth: AuthKind, now_ms: int) -> dict[str, Any]:
    """Return the JSON output for a plan that was written to `out`."""
    plan = planned.plan
    return {
        "plan": str(out),
        "digest": plan.digest,
        "run": str(plan.run_id),
        "class": str(plan.run_class),
        "lab": plan.cloud.lab,
        "cloud": plan.cloud.to_json(),
        "claims": planned.targets,
        "summary": json.loads(canonical(plan.summary)),
        "refused_now": _listed(planned.blocking),
        "warned_now": _listed(planned.warnings),
        "auto_heal": back.to_json() if (back := key_back(planned, now_ms)) else None,
        "next": next_command(plan, out, planned.blocking, auth),
        "clock_begins_now": planned.clock_begins_now,
    }


def show_plan(planned: Planned, out: Path, auth: AuthKind, now_ms: int) -> None:
    """Print a plan that was written to `out`, and the command that runs it."""
    plan = planned.plan
    summary = plan.summary
    cloud = plan.cloud
    say = output.say
    say(output.banner(str(plan.run_class), lab=cloud.lab) + f"  {summary['title']}")
    if warning := production_warning(summary, is_lab=cloud.lab):
        say(f"⚠ {warning} Use --class tabletop to change nothing.")
    say()
    for name in ("reference", "purpose"):
        if said := summary.get(name):
            say(f"{name.capitalize():10}{said}")
    say(f"Plan      {out}")
    say(f"Digest    {plan.digest}")
    say(f"Run       {plan.run_id}   (the only run of this plan)")
    others = other_subscriptions(plan.root.inputs, cloud.subscription)
    where = " and ".join((cloud.subscription, *others))
    say(f"Acts in   {cloud.name}, subscription {where}, as {cloud.principal}")
    say(f"Locks     {locked(planned.targets)}")
    backup = plan.root.discovery.get("backup")
    if isinstance(backup, Mapping):
        say(f"Backup    {backup.get('folder')}")
    say(f"Expected  {_expected(summary)}")
    for line in auto_heal.heal_lines(key_back(planned, now_ms)):
        say(line)
    for line in _time_warnings(planned, now_ms):
        say(line)
    _list("Inputs", list(_inputs(plan, planned.runbook)), lambda each: shorten(each, 320))
    _show_changes(plan)
    _list("Points of no return", summary["points_of_no_return"], _point)
    _list("Gates", summary["gates"], _gate)
    _list("Deliveries", summary["deliveries"], lambda each: f"{each['step']}: {each['ask']}")
    show_commands(plan)
    fans: list[_FanOutOfStep] = [
        {"step": step, **facts} for step, facts in summary["foreach"].items()
    ]
    _list("Child runs", fans, fan_out_line)
    _list("Warnings", summary["warnings"], str)
    _list("Not signed by an owner", [mark.sentence for mark in marks_in(summary)], str)
    refused = planned.blocking
    _show_findings(refused, "would be refused now", "✗")
    _show_findings(planned.warnings, "would begin with warnings", "⚠")
    _show_findings({"Before": planned.reminders}, "you approve", "○")
    say()
    if refused:
        say("This plan can't succeed until each ✗ is fixed: a run sends nothing for these steps.")
        say("If an input is wrong, plan again.")
    say(f"Next: {next_command(plan, out, refused, auth)}")


def show_commands(plan: Plan) -> None:
    """Print the commands that a plan runs, if it has any."""
    commands = plan.summary.get("commands")
    if commands:
        _list("Commands on this host", commands, _command)


def plan_warnings(planned: Planned, now_ms: int, *, in_full: bool) -> Iterator[str]:
    """Yield the warnings about a plan, and then its failed checks, without rule ids.

    Parameters:
        in_full: include what the summary of `recover` says in fewer words.
    """
    summary = planned.plan.summary
    if warning := production_warning(summary, is_lab=planned.plan.cloud.lab):
        yield f"⚠ {warning} Use --class tabletop to change nothing."
    yield from _time_warnings(planned, now_ms, in_full=in_full)
    for warning in summary["warnings"]:
        if in_full or not warning.endswith((FOR_PEOPLE, NO_CHILD_RUN, SIMULATED)):
            yield f"⚠ {warning}"
    yield from (f"⚠ {line}" for line in summarize_marks(marks_in(summary)))
    marked = {
        "○": planned.reminders,
        "⚠": chain(*planned.warnings.values()),
        "✗": chain(*planned.blocking.values()),
    }
    names = names_in([planned.plan.root.inputs, planned.plan.root.discovery])
    for mark, findings in marked.items():
        texts = (_in_full(each) if in_full else _in_short(each, names) for each in findings)
        # Several steps may have the same check.
        yield from (f"{mark} {text}" for text in dict.fromkeys(texts) if text)


def _in_full(finding: Finding) -> str:
    return f"{finding.message.rstrip('.')}. {finding.advice}".rstrip()


def _in_short(finding: Finding, names: set[str]) -> str:
    """Return a finding for the screen of `recover`; empty if that screen has it already."""
    if finding.holds and finding.refusal is not Refusal.CERTAIN:
        if finding.rule in _SUMMARIZED or finding.advice.endswith(KEEP_CACHED_KEY):
            return ""
        if (brief := output.brief_text(finding.to_json())) is not None:
            return brief
    return describe_finding(finding.to_json(), names).rstrip()


def _time_warnings(planned: Planned, now_ms: int, *, in_full: bool = True) -> Iterator[str]:
    if planned.clock_begins_now and in_full:
        yield _clock_warning(planned.plan)
    if late_ms := passed_ms(planned.plan, now_ms):
        rto_ms = planned.plan.summary["objectives"]["rto_ms"]
        assert rto_ms is not None  # noqa: S101 - without an RTO, none has passed
        rto, late = spell_ms(rto_ms), spell_ms(late_ms)
        yield f"⚠ The objective of {rto} was missed {late} ago: is the input incident_at correct?"


def _show_changes(plan: Plan) -> None:
    changes = plan.root.discovery.get("changes")
    if isinstance(changes, Mapping) and "by_run" in changes:
        _list(
            "Settings and resources to restore",
            changes["by_run"],
            lambda change: with_item_id(change["what"], change),
        )
        if changes["by_run"]:
            output.say(f"  To leave one out, plan again with --input {ACCEPT_MISSING}=ID.")


def _clock_warning(plan: Plan) -> str:
    return (
        f"⚠ RTO clock begins now, {plan.root.inputs['incident_at']}: no time was given for the"
        " incident, so the report cannot show the objective as met. Make a new plan with --input"
        " incident_at=UTC, or record the time before the run is sealed:"
        f" {command('drengine incident-time {} UTC', plan.run_id)}"
    )


def locked(targets: list[str]) -> str:
    """Return the names of the resources that the run locks; only the first few of many."""
    names = named([each.rpartition("/")[2].rpartition(":")[2] for each in targets])
    return f"{names}: no other run can change them until this one ends" if names else "nothing"


def _listed(findings: Mapping[str, Findings]) -> dict[str, list[dict[str, object]]]:
    return {step: [finding.to_json() for finding in found] for step, found in findings.items()}


def _show_findings(findings: Mapping[str, Findings], what: str, mark: str) -> None:
    for step, found in findings.items():
        lines = (
            one_line(f"{mark} {finding.rule}: {finding.message.rstrip('.')}. {finding.advice}")
            for finding in found
        )
        if news := [line for line in lines if not output.is_repeated_warning(line)]:
            _list(f"{step} {what}", news, str)


def next_command(
    plan: Plan, out: Path, refused: Mapping[str, Findings], auth: AuthKind = USUAL_AUTH
) -> str:
    """Return the command that runs a plan, or that plans again with corrected inputs."""
    needs_folders = plan.run_class is RunClass.INCIDENT and KIT not in plan.summary
    elsewhere = " --copy-to FOLDER --approvers TRUST" if needs_folders else ""
    advice = (finding.advice for found in refused.values() for finding in found)
    if any(each.startswith(("Plan again", "Correct the")) for each in advice):
        again = "drengine plan {} --class {} --inputs FILE --out {}   # with corrected inputs"
        runbook = "RUNBOOK" if "origin" in plan.summary else plan.root.runbook_name
        return command(again, runbook, plan.run_class, out)
    first = "   # after you correct this, or with another plan" if refused else ""
    signs_in = "" if auth == USUAL_AUTH else command(" --auth {}", auth)
    return command("drengine run {}", out) + signs_in + elsewhere + first


def _inputs(plan: Plan, runbook: Runbook) -> Iterator[str]:
    """Yield one line for each input that is not empty."""
    for name, spec in runbook.inputs.items():
        if (value := plan.root.inputs[name]) not in (None, "", [], {}):
            if name == "public_access" and value and _keeps_firewall(plan):
                value = "only as the source's firewall allows"
            is_time = spec.type is InputType.DURATION and isinstance(value, int)
            yield f"{name}: {format_duration(value) if is_time else _shown(value)}"


def _keeps_firewall(plan: Plan) -> bool:
    network, inputs = plan.root.discovery.get("network"), plan.root.inputs
    is_overridden = inputs.get("allow_all_networks") or inputs.get("operator_addresses")
    return isinstance(network, Mapping) and bool(network.get("firewall")) and not is_overridden


def _shown(value: object) -> str:
    """Return an input as one short text; a file by its path and digest."""
    if isinstance(value, Mapping) and {"path", "sha256"} <= value.keys():
        return f"{value['path']} (SHA-256 {str(value['sha256'])[:12]}…)"
    return value if isinstance(value, str) else canonical(value).decode()


def _list(title: str, entries: Sequence[T], line: Callable[[T], str]) -> None:
    output.say()
    output.say(output.styled(title, bold=True) + ("" if entries else ": none"))
    for entry in entries:
        output.say(f"  {line(entry)}")


def key_back(planned: Planned, now_ms: int) -> auto_heal.KeyBack | None:
    """Return the estimate and the deadline, if databases wait for their key."""
    found = [finding.to_json() for findings in planned.findings.values() for finding in findings]
    plan, is_assumed = planned.plan, planned.clock_begins_now
    return auto_heal.planned(plan.summary, plan.root.inputs, found, now_ms, is_assumed=is_assumed)


def _expected(summary: PlanSummary) -> str:
    rto = summary["objectives"]["rto_ms"]
    legs = summary["critical_path"]
    longest = max(legs, key=lambda leg: leg["expected_ms"] * leg["times"], default=None)
    parts = [spell_ms(summary["expected_ms"]), f"over {len(legs)} steps in a row"]
    if longest:
        spelled = spell_ms(longest["expected_ms"])
        source = f" ({longest['source']})" if longest["source"] else ""
        parts.append(f"the longest is {longest['step']}, {spelled}{source}")
    if rto is not None:
        parts.append(f"objective {spell_ms(rto)}")
    return ", ".join(parts)


def _command(entry: PlannedCommand) -> str:
    parts = (
        json.dumps(entry[name], ensure_ascii=False) for name in ("run", "check") if name in entry
    )
    return f"{entry['step']}: {'; its check: '.join(parts)}{environment_of(entry)}"


def _point(entry: PlannedPoint) -> str:
    when = f", if {entry['when']}" if entry["when"] else ""
    title = entry["title"] + (" (changes production)" if PRODUCTION in entry else "")
    gate = f"after gate {entry['gate']}" if entry["gate"] else "without an approval"
    return f"{entry['step']}: {title}; {gate}{when}"


def _gate(entry: PlannedGate) -> str:
    roles = f" of {', '.join(entry['roles'])}" if entry["roles"] else ""
    asked = "1 approval" if entry["approvals"] == 1 else f"{entry['approvals']} approvals"
    return f"{entry['step']}: {asked}{roles}: {entry['ask']}"


def fan_out_line(entry: _FanOutOfStep) -> str:
    """Describe the child runs of a step: their items, their parallelism and their duration."""
    items = named(entry["items"]) or "no item"
    if "found_by" in entry:
        items = f"whatever {entry['found_by']['step']} finds"
    takes = f": {spell_ms(entry['expected_ms'])} in all" if entry.get("expected_ms") else ""
    if takes and (faster := entry.get("faster")):
        takes += f" ({spell_ms(faster['expected_ms'])} with {faster['parallel']} at once)"
    fails, first = entry["stop_after_failures"], named(entry.get("first", ()))
    order = f"; the others begin once {first} is done or refused" if first else ""
    stops = f"none begins after {fails} failed" if fails < MOST else "one that fails stops no other"
    return (
        f"{entry['step']}: {entry['runbook']} for {items}{order}; {entry['parallel']} at"
        f" once{takes}; {stops}"
    )
