"""Show which controls the events support: `drengine coverage`."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from textwrap import shorten
from typing import Any, Final

import click

from drengine.cli import output
from drengine.cli.evidence.frameworks import framework_option
from drengine.cli.kit.options import kit_options
from drengine.cli.options import option_ms
from drengine.cli.terminal import Terminal
from drengine.host.home import Home
from drengine.kit.options import KitOptions
lazy from drengine.evidence.controls.coverage import (
    FRAMEWORKS,
    NOT_REVIEWED,
    Covered,
    choose_frameworks,
)
lazy from drengine.evidence.operations.compare import mention_routine_runs
lazy from drengine.evidence.text import utc
lazy from drengine.protect.period.coverage import ControlCoverage, read_coverage
lazy from drengine.protect.period.read_events import EventReader, open_history

_SCENARIOS_IN_SUMMARY: Final = 5
_TITLE_COLUMNS: Final = 58


@click.command("coverage")
@framework_option
@click.option(
    "--every", default="365d", show_default=True, help="How often a control must be tested."
)
@click.option("--overdue", is_flag=True, help="Show only what is overdue.")
@click.option("--count-lab", is_flag=True, help="Accept a run in a lab as a test.")
@kit_options
@output.output_option
def coverage_command(
    *,
    frameworks: Sequence[str],
    every: str,
    overdue: bool,
    count_lab: bool,
    kit: KitOptions,
    output_format: str,
) -> int:
    """Show which controls and scenarios the stored runs support, and which tests are overdue.

    It reads the runs of this state directory and the kit. Without --framework, each framework has
    one line, and JSON has all controls.

    A run in a lab does not test your real systems: it is listed, but a control that was tested
    only in a lab stays overdue, unless you give --count-lab.
    """
    home = Home.from_environment()
    every_ms = option_ms("--every", every)
    chosen = choose_frameworks(frameworks, default=FRAMEWORKS)
    reporter = Terminal(home)
    with open_history(home, kit, reporter) as (index, opened_kit):
        mention_routine_runs(index.store, reporter)
        reader = EventReader(home, index, reporter)
        covered = read_coverage(reader, opened_kit, chosen, every_ms, count_lab=count_lab)
    for record in reader.unread:
        reporter.warning(f"⚠ {record.name} was left out: {record.why}")
    rows = covered.overdue if overdue else covered.controls
    if output_format == "json":
        controls = [_describe_control(row, is_overdue=row in covered.overdue) for row in rows]
        document = {"controls": controls, "scenarios": covered.scenarios, "count_lab": count_lab}
        return output.emit("drengine/coverage/v1", document)

    if frameworks:
        lines = [*_format_scenarios(covered.scenarios), *_format_controls(rows, covered.overdue)]
    else:
        lines = list(_format_summary(covered, rows))
    lines.append("")
    if not rows:
        lines.append("No control is overdue.")
    if any(row.is_lab for row in rows):
        effect = "--count-lab counts it here" if count_lab else "--count-lab would count it"
        lines.append(f"A run in a lab shows nothing about your real systems; {effect}.")
    lines.append(NOT_REVIEWED)
    if not frameworks:
        lines.append("To see a framework's controls: drengine coverage --framework soc2")
    output.say_wrapped(lines)
    return 0


def _describe_control(row: Covered, *, is_overdue: bool) -> dict[str, Any]:
    return {
        "framework": row.framework,
        "id": row.id,
        "level": row.level,
        "title": row.title,
        "run": row.run or None,
        "lab": row.is_lab,
        "at_ms": row.ms,
        "overdue": is_overdue,
        "missing": list(row.missing),
    }


def _format_scenarios(scenarios: Sequence[dict[str, Any]]) -> Iterator[str]:
    for scenario in scenarios:
        banner = output.banner(scenario["class"], lab=scenario["lab"])
        day = utc(scenario["ended_ms"])[:10]
        yield f"{banner} {scenario['runbook']}  {scenario['result']}  {day}  {scenario['run']}"
    if not scenarios:
        yield "No run is recorded in this state directory or a kit, so no test is known."


def _format_summary(covered: ControlCoverage, rows: Sequence[Covered]) -> Iterator[str]:
    """Yield the newest scenarios, and a line for each framework that has one of `rows`."""
    newest_first = sorted(covered.scenarios, key=lambda row: (row["lab"], -row["ended_ms"]))
    yield from _format_scenarios(newest_first[:_SCENARIOS_IN_SUMMARY])
    if hidden := newest_first[_SCENARIOS_IN_SUMMARY:]:
        yield f"… and {len(hidden)} more, which --framework shows."
    if rows:
        yield ""
        yield output.apply_style("Framework   Supported  Partly  Overdue  Title", bold=True)
    for framework in sorted({row.framework_id for row in rows}):
        controls = [row for row in covered.controls if row.framework_id == framework]
        tested = [row for row in controls if row not in covered.overdue]
        partly = sum(bool(row.missing) for row in tested)
        counts = f"{len(tested) - partly:>9}  {partly:>6}  {len(controls) - len(tested):>7}"
        title = shorten(controls[0].framework, _TITLE_COLUMNS, placeholder=" …")
        yield f"{FRAMEWORKS[framework]:<10}  {counts}  {title}"


def _format_controls(rows: Sequence[Covered], overdue: Sequence[Covered]) -> Iterator[str]:
    for framework, controls in groupby(rows, key=lambda row: row.framework):
        yield ""
        yield output.apply_style(framework, bold=True)
        for row in controls:
            mark = "◐" if row.missing else "✓"
            if row in overdue:
                mark = "⚠ overdue"
            day = "" if row.ms is None else utc(row.ms)[:10]
            yield f"  {mark:<9} {row.id}  {row.title}"
            yield f"            {', '.join(filter(None, (row.level, day, row.run)))}"
            yield from (f"            missing: {message}" for message in row.missing)
