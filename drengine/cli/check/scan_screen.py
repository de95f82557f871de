"""Show the progress and the result of `drengine scan`, and write its page."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from drengine.cli import output
from drengine.cli.evidence.ready import TO_DO
from drengine.cli.layout import Layout, current_layout
from drengine.common.files import replace_file
from drengine.common.shell import text_for_lab
from drengine.common.text import format_count
from drengine.estate.access.chain import Link, LinkState
from drengine.estate.recovery.rows import abbreviate
from drengine.present.read import Progress
from drengine.protect.scan.findings import Level, ScanFinding
from drengine.protect.scan.result import Dependency, ScanResult

_SCREEN_ROWS: Final = 30
_NAMES_WIDTH: Final = 24
_BAR_WIDTH: Final = 20
_HEADINGS: Final = ["Store" if link is Link.HSM else link.heading for link in Link]
_SYMBOLS: Final = {LinkState.OK: "✓", LinkState.BROKEN: "✗", LinkState.UNREAD: "?"}
_MARKS: Final = {Level.BROKEN: "✗", Level.WARNING: "⚠", Level.UNCHECKED: "? Not checked:"}


@contextmanager
def show_progress() -> Iterator[Progress]:
    """Yield a function that draws a bar on a terminal's stderr; it is erased at the end."""

    def draw(text: str) -> None:
        if not output.is_plain(sys.stderr):
            sys.stderr.write(f"\r\x1b[K{output.fit_to_encoding(text, sys.stderr)}")
            sys.stderr.flush()

    def draw_bar(what: str, done: int, total: int) -> None:
        bar = "▓" * (_BAR_WIDTH * done // max(total, done))
        draw(f"{bar:░<{_BAR_WIDTH}} {what}: {done} of {total}")

    draw("● Signing in")
    try:
        yield draw_bar
    finally:
        draw("")


def show_scan(result: ScanResult, *, output_format: str, details: bool, page: Path | None) -> int:
    """Print a result, write its page, and return the exit code."""
    layout = current_layout()
    if output_format == "json":
        output.emit("drengine/scan/v1", result.to_json())
    elif details or not sys.stdout.isatty():  # a job's log may be all that anyone sees
        output.say_lines(render_everything(result, layout, with_requests=details))
    else:
        output.say_lines(render_first_screen(result, layout))
    if page is not None:
        from drengine.evidence.report.render import render_page  # noqa: PLC0415 - loads Jinja

        values = {"headings": _HEADINGS, "symbols": _SYMBOLS, "text_for_lab": text_for_lab}
        html = render_page("scan.html.j2", scan=result, **values)
        replace_file(page, html.encode(errors="replace"), "the page")
        output.say_to_stderr(f"Page: {page}")
    return TO_DO if result.findings else 0


def render_first_screen(result: ScanResult, layout: Layout) -> list[str]:
    """Return at most 30 rows: with the remedies if they fit, or else the most urgent lines."""
    rows = _group_rows(result.dependencies)
    findings = _interleave(result.findings)
    lines = _render_screen(result, layout, rows, findings, with_remedies=True)
    most = _SCREEN_ROWS
    while _count_rows(lines, layout) > _SCREEN_ROWS and most:
        lines = _render_screen(result, layout, rows[:most], findings[:most], with_remedies=False)
        most -= 1
    return lines


def _count_rows(lines: Sequence[str], layout: Layout) -> int:
    """Count the rows that lines fill. A command is one line, which the terminal wraps."""
    return sum(1 + max(0, len(line) - 1) // layout.width for line in lines)


def _interleave(findings: Sequence[ScanFinding]) -> list[ScanFinding]:
    """Return the broken findings, and then the others by turns, so that no rule hides another."""
    counts: dict[str, int] = {}
    turns = {}
    for finding in findings:
        turns[finding] = counts[finding.rule] = counts.get(finding.rule, 0) + 1
    return sorted(findings, key=lambda finding: (finding.level is not Level.BROKEN, turns[finding]))


def _group_rows(dependencies: Sequence[Dependency]) -> list[list[Dependency]]:
    """Group the consumers of one key whose links are in the same state."""
    groups: dict[object, list[Dependency]] = {}
    for row in dependencies:
        groups.setdefault((row.store.in_use.host, row.key.lower(), row.states), []).append(row)
    return list(groups.values())


def _render_screen(
    result: ScanResult,
    layout: Layout,
    rows: Sequence[Sequence[Dependency]],
    findings: Sequence[ScanFinding],
    *,
    with_remedies: bool,
) -> list[str]:
    lines = [*layout.text(result.headline), *_render_table(rows, layout)]
    if hidden := len(result.dependencies) - sum(map(len, rows)):
        lines += layout.text(f"… and {format_count(hidden, 'more consumer')}")
    lines.append("")
    for finding in sorted(findings, key=lambda finding: list(Level).index(finding.level)):
        lines += _render_finding(finding, layout, with_remedy=with_remedies)
    if hidden := len(result.findings) - len(findings):
        lines += layout.text(f"… and {hidden} more")
    if result.ignored:
        lines += layout.text(f"Ignored: {abbreviate([row.id for row in result.ignored], 80)}")
    more = "all databases" if with_remedies else "the remedies and all databases"
    summary = f"{result.tally}. For {more}, add --details or --page FILE."
    following = [f"Next: {line}" for line in result.next_commands[:2]]
    return [*lines, *layout.text(*result.notes[:4], summary, *following)]


def _render_table(groups: Sequence[Sequence[Dependency]], layout: Layout) -> list[str]:
    """Return columns with symbols if the terminal has them, and otherwise lines with words."""
    if not groups:
        return []
    rows, lines = [["", "", *_HEADINGS]], []
    for group in groups:
        first = group[0]
        key = f"{first.store.name}/{first.key}"
        names = abbreviate([row.chain.consumer.name for row in group], _NAMES_WIDTH)
        rows.append([key, names, *(_SYMBOLS[state] for state in first.states)])
        words = (f"{name} {state}" for name, state in zip(_HEADINGS, first.states, strict=True))
        lines.append(f"{key}, {names}: {', '.join(words)}")
    return ["", *(layout.columns(rows) or layout.text(*lines))]


def _render_finding(finding: ScanFinding, layout: Layout, *, with_remedy: bool) -> list[str]:
    paragraphs = [f"{_MARKS[finding.level]} {finding.message}."]
    if with_remedy:
        paragraphs += [f"  {text}" for text in (finding.advice, finding.command) if text]
    return layout.text(*paragraphs)


def render_everything(result: ScanResult, layout: Layout, *, with_requests: bool) -> list[str]:
    """Return every consumer with its databases, and every finding with its remedy and id."""
    lines = [
        *layout.text(result.headline),
        *_render_table(_group_rows(result.dependencies), layout),
    ]
    for row in result.dependencies:
        databases = f": {', '.join(row.databases)}" if row.databases else ""
        unread = [
            f"  ? {heading}: {row.chain.links[link].evidence}"
            for heading, link in zip(_HEADINGS, Link, strict=True)
            if with_requests and row.chain.links[link].state is LinkState.UNREAD
        ]
        uses = f"{row.chain.consumer.name} uses {row.chain.access.key_in_use}{databases}"
        lines += layout.text(*[""] * (row is result.dependencies[0]), uses, *unread)
    for finding in result.findings:
        lines += ["", *_render_finding(finding, layout, with_remedy=True)]
        lines += layout.text(f"  To accept it: --ignore {finding.id}")
    lines += ["", *layout.text(*(f"Ignored: {row.id} ({row.message})" for row in result.ignored))]
    if with_requests:
        requests = [
            [kind.kind, kind.api_version, f"{kind.outcome} {kind.code}".strip(), str(kind.count)]
            for kind in result.requests
        ]
        lines += [*layout.table(requests, ["Request", "API version", "Outcome", "Sent"]), ""]
    following = [f"Next: {line}" for line in result.next_commands]
    return [*lines, *layout.text(*result.notes, f"{result.tally}.", *following)]
