"""Compare runs and events: `drengine diff` and `trends`."""

from collections.abc import Iterator
from typing import Any

import click

from drengine.cli import output
from drengine.cli.kit.options import kit_options
from drengine.cli.runs.arguments import run_argument
from drengine.cli.terminal import Terminal
from drengine.host.home import Home
from drengine.host.store import find_run
from drengine.kit.options import KitOptions
lazy from drengine.common.text import format_count, format_duration
lazy from drengine.estate.recovery.outcome import Reached
lazy from drengine.evidence.operations.compare import compare_runs, mention_routine_runs
lazy from drengine.evidence.period.events import CANCELLED_EARLY
lazy from drengine.evidence.period.trends import list_trends
lazy from drengine.evidence.text import duration_at_most, utc
lazy from drengine.protect.period.drills import read_drills
lazy from drengine.protect.period.read_events import EventReader, open_history


@click.command("diff")
@run_argument
@click.argument("other")
@output.output_option
def diff_command(*, run: str, other: str, output_format: str) -> int:
    """Compare RUN with OTHER: verdict, objectives, criteria, time of each step."""
    with Home.from_environment().open(only_reads=True) as store:
        difference = compare_runs(store, find_run(store, run), find_run(store, other))
    if output_format == "json":
        return output.emit("drengine/difference/v1", difference)
    for run_id, run_class, lab in zip(
        difference["runs"], difference["classes"], difference["lab"], strict=True
    ):
        output.say(f"{output.banner(run_class, lab=lab)}  {run_id}")
    if not difference["same_runbook"]:
        output.say("⚠ The runbooks differ.")
    for label, name in (("verdict", "result"), ("deviations", "deviations")):
        output.say(f"{label:<12} {difference[name][0]} → {difference[name][1]}")
    for name in ("rto", "rpo"):
        first, second = map(
            _format_recovery_time, difference[name], difference[f"{name}_ms"], strict=True
        )
        output.say(f"{name.upper():<12} {first} → {second}")
    for name, (before, after) in difference["criteria"].items():
        output.say(f"{name:<12} {before} → {after}")
    changed_steps = [
        row
        for row in difference["steps"]
        if row["was"] != row["is"] or row["was_ms"] != row["is_ms"]
    ]
    if not changed_steps:
        output.say("No step differs.")
    for row in changed_steps:
        times = f"{format_duration(row['was_ms'])} → {format_duration(row['is_ms'])}"
        status_change = (
            "" if row["was"] == row["is"] else f"  {row['was'] or '—'} → {row['is'] or '—'}"
        )
        output.say(f"  {row['step']:<40} {times}{status_change}")
    return 0


@click.command("trends")
@kit_options
@output.output_option
def trends_command(*, kit: KitOptions, output_format: str) -> int:
    """Show the result, recovery time and objectives of each incident, test and planned change.

    Each event of this state directory or the kit has one entry, however many runs it took. This
    machine's drills follow.
    """
    home = Home.from_environment()
    reporter = Terminal(home)
    with open_history(home, kit, reporter) as (index, _):
        mention_routine_runs(index.store, reporter)
        reader = EventReader(home, index, reporter)
        rows = list_trends(reader.read(reader.list_events()))
    drill_rows, unread_drills = read_drills(home)
    drills = list_trends((row, (), ()) for row in drill_rows)
    for record in (*reader.unread, *unread_drills):
        reporter.warning(f"⚠ {record.name} was left out: {record.why}")
    if output_format == "json":
        return output.emit("drengine/trends/v1", {"runs": rows, "drills": drills})
    output.say_wrapped(line for row in rows for line in _format_trend(row))
    if drills:
        output.say(output.apply_style("Drills on this machine", bold=True))
        output.say_wrapped(line for row in drills for line in _format_trend(row))
    if not (rows or drills):
        output.say("No incident, test or planned change is recorded. To try one: drengine drill")
    return 0


def _format_trend(row: dict[str, Any]) -> Iterator[str]:
    """Yield an event's result, and below it what was measured."""
    banner = output.banner(row["class"], lab=row["lab"])
    yield f"{banner} {row['event']} {utc(row['began_ms'])}  {row['runbook']}: {row['headline']}"
    if row["result"] == CANCELLED_EARLY or not row["run"]:
        return
    rto, rpo = _format_objective(row, "rto"), _format_objective(row, "rpo")
    label = "Time until the keys were proved" if row["is_for_keys"] else "Recovery time"
    if row["is_for_keys"] and row["rto"] == Reached.MET:
        rto += " for the keys"
    yield f"   {label}: {_format_event_time(row)}{rto}"
    if row["stated_start"]:
        yield f"   {row['stated_start']['text']}"
    if row["rpo_ms"] is not None:
        yield f"   Age of the backup: {format_duration(row['rpo_ms'])}{rpo}"
    counts = [
        format_count(len(row["event_runs"]), "run"),
        format_count(row["deviations"], "deviation"),
    ]
    slowest = ", ".join(f"{name} {format_duration(ms)}" for name, ms in row["slowest"].items())
    yield f"   {', '.join(counts)}{slowest and f'; slowest: {slowest}'}"


def _format_objective(row: dict[str, Any], name: str) -> str:
    """Format the target of the RTO or RPO and whether it was met; empty without a target."""
    target_ms = row[f"{name}_target_ms"]
    return f"; {name.upper()} {format_duration(target_ms)}: {row[name]}" if target_ms else ""


def _format_event_time(row: dict[str, Any]) -> str:
    """Format a recovery time as exactly as it is known, with its change since the previous one."""
    time_ms, previous_ms = row["rto_ms"], row["rto_before_ms"]
    if time_ms is None or row["rto"] == Reached.NOT_YET:
        return "none"
    if row["is_lower_bound"] and row["is_upper_bound"]:
        return "unknown, as neither the start nor the end is exact"
    if row["is_lower_bound"]:
        return f"at least {format_duration(time_ms)}"
    if row["is_upper_bound"]:
        return f"at most {duration_at_most(time_ms)}"
    if previous_ms is None:
        return format_duration(time_ms)
    sign = "+" if time_ms >= previous_ms else "-"
    return f"{format_duration(time_ms)} ({sign}{format_duration(abs(time_ms - previous_ms))})"


def _format_recovery_time(status: str, ms: int | None) -> str:
    """Format a measured RTO or RPO as a duration.

    `status` says whether the objective was reached. It is returned instead if nothing was measured,
    or if it is `not yet` because the run hasn't ended.
    """
    return status if ms is None or status == "not yet" else format_duration(ms)
