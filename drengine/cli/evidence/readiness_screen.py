"""Lay out the result of the daily check: the three losses, the findings by cause, and notes.

A summary leaves out advice. To fit a screen, it then counts the further findings of each cause, and
at last leaves the remedies of warnings to the page. It never leaves out a cause, or the remedy for
one that would stop a recovery, even if the screen grows.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from drengine.cli.layout import Layout
from drengine.common.text import format_count, one_line
from drengine.estate.check_findings import (
    PROTECTION,
    Acceptable,
    CheckFinding,
    FindingGroup,
    find_unanswered_reads,
    group_findings,
)
from drengine.evidence.report.readiness import HsmReadiness
from drengine.evidence.text import utc

_SUMMARY_LINES: Final = 25
"""What a terminal of 35 lines has left beside the progress, the headline and the page's path."""

_MOST_EXAMPLES: Final = 3
_MOST_NOTES: Final = 5


def format_summary(readiness: HsmReadiness, layout: Layout) -> list[str]:
    """Return the lines under the headline, with as many findings and remedies as fit."""
    unanswered, causes = _split_findings(readiness)
    attempts = [(examples, len(causes)) for examples in range(_MOST_EXAMPLES, 0, -1)]
    attempts += [(1, remedies) for remedies in reversed(range(len(causes)))]
    lines: list[str] = []
    for examples, remedies in attempts:
        lines = _format_losses(readiness, layout)
        for position, cause in enumerate(causes):
            has_remedy = position < remedies or cause.findings[0].stops
            lines += layout.text(*_format_cause(readiness, cause, examples, has_remedy=has_remedy))
        lines += layout.text(*_format_unanswered(unanswered), *_format_notes(readiness))
        if len(lines) <= _SUMMARY_LINES:
            break
    return lines


def format_details(readiness: HsmReadiness, layout: Layout) -> list[str]:
    """Return every finding and remark. The remarks include a sentence for each loss."""
    lines: list[str] = []
    unanswered, causes = _split_findings(readiness)
    for cause in causes:
        lines += _format_cause(readiness, cause, len(cause.findings), has_remedy=True)
    lines += _format_unanswered(unanswered)
    for finding in unanswered:
        finding_id = f" ({finding.id})" if isinstance(finding, Acceptable) else ""
        lines.append(f"    {one_line(finding.message)}{finding_id}")
    return layout.text(*lines, *(f"· {remark}" for remark in readiness.known))


def _split_findings(readiness: HsmReadiness) -> tuple[list[CheckFinding], list[FindingGroup]]:
    """Return the reads that a lost region may explain, and the other findings by cause."""
    unanswered = find_unanswered_reads(readiness.todo, readiness.last.subjects)
    return unanswered, group_findings(todo for todo in readiness.todo if todo not in unanswered)


def _format_unanswered(unanswered: Sequence[CheckFinding]) -> Iterator[str]:
    """Yield one line for all these findings, because nobody can work in a region that is down."""
    if unanswered:
        yield (
            "⚠ Azure didn't answer some reads, as is usual while a region is down"
            f" ({format_count(len(unanswered), 'finding')}). What they would show is unknown. When"
            " the region is back, run: drengine recover"
        )


def _format_losses(readiness: HsmReadiness, layout: Layout) -> list[str]:
    if readiness.what_if is None:
        return layout.text("No recovery was planned in this check, so there is no forecast.")
    rows = [
        (
            row.loss.capitalize(),
            row.outlook,
            row.short_estimate,
            "; ".join(filter(None, (row.purge_delay, *row.limits))),
        )
        for row in readiness.losses
    ]
    return ["", *layout.table(rows, ("Loss", "Recovery", "Keys back in", "Limits")), ""]


def _format_cause(
    readiness: HsmReadiness, cause: FindingGroup, examples: int, *, has_remedy: bool
) -> Iterator[str]:
    """Yield the first findings of a cause with their remedies, and how many more it has."""
    first, others = cause.findings[0], cause.findings[examples:]
    if others and first.rule == PROTECTION and not first.stops:
        # These are symptoms of a few jobs, and the first of them may be the least important.
        count = len(cause.findings)
        yield f"⚠ {count} findings are left from its recovery. For the open work: drengine status"
        return
    shown = FindingGroup(cause.findings[:examples])
    for remedy, findings in shown.by_remedy().items():
        messages = [_describe(finding, readiness.last.at_ms) for finding in findings]
        if others and findings[-1] is shown.findings[-1]:
            messages[-1] += f" (and {len(others)} more of this kind)"
        yield from messages
        if has_remedy:
            yield from _split_remedy(remedy)


def _describe(finding: CheckFinding, checked_ms: int) -> str:
    """Return a finding's line, with the day on which it was first found unless that is today."""
    mark = "✗" if finding.stops else "⚠"
    first_day = utc(finding.since_ms)[:10]
    since = "" if first_day == utc(checked_ms)[:10] else f" (since {first_day})"
    return f"{mark} {finding.message}{since}"


def _split_remedy(remedy: str) -> Sequence[str]:
    # Each line is indented, so that external text can't pass for a finding. A semicolon only
    # separates commands where the advice is shown as one line.
    parts = (one_line(part).removesuffix(";") for part in remedy.split("\n"))
    return [f"    {part}" for part in parts if part]


def _format_notes(readiness: HsmReadiness) -> list[str]:
    """Return the remarks that aren't mere advice, such as unchecked scopes, and count the rest."""
    notes = [f"· {note}" for note in readiness.notes[:_MOST_NOTES]]
    hidden = {
        "more note": len(readiness.notes) - len(notes),
        "accepted finding": len(readiness.accepted),
        "recommendation": len(readiness.recommendations),
    }
    counts = [format_count(count, noun) for noun, count in hidden.items() if count]
    contents = ", ".join(["all findings, remedies and risks", *counts])
    return [*notes, "", f"On the page, or with --details: {contents}."]
