"""Show the result of `drengine recover --what-if`."""

from __future__ import annotations

import shutil
import textwrap
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from drengine.cli import output
from drengine.common.text import one_line
from drengine.estate.consumers.key_users import with_remedy
from drengine.estate.recovery.loss_forecast import BLOCKED, UNKNOWN, Forecast, LossForecast

if TYPE_CHECKING:
    from drengine.evidence.report.readiness import HsmReadiness

_LABEL_WIDTH = 20
_READS_SHOWN = 5


def show_forecast(
    table: Forecast, readiness: HsmReadiness | None, output_format: str, *, verbose: bool
) -> int:
    """Print how each kind of loss would end today, and return the exit code 0.

    The text has one block for each loss, so that it fits a terminal.

    Parameters:
        readiness: the result of the HSM's last daily check; None if no check is known.
    """
    document = {"what_if": table.to_json(), "readiness": readiness and readiness.to_json()}
    lines = _format_forecast(table, readiness, verbose)
    return output.print_result(output_format, "drengine/what-if/v1", document, *lines)


def _format_forecast(
    table: Forecast, readiness: HsmReadiness | None, verbose: bool
) -> Iterator[str]:
    yield f"If {table.hsm} were lost now (nothing was changed, and no plan was written):"
    for row in table.losses:
        yield from ("", f"{_choose_mark(row)} {row.loss.capitalize()}")
        for label, text in row.cells().items():
            yield from _format_cell(label, text)
        if verbose:
            for warning in row.warnings:
                yield from _format_cell("Warnings", warning)
        elif row.warnings:
            yield from _format_cell("Warnings", f"{len(row.warnings)}; --verbose shows them")
    yield from _format_unknowns(table, readiness, verbose)
    yield from _format_findings(readiness)
    yield from ("", table.permissions)


def _format_findings(readiness: HsmReadiness | None) -> Iterator[str]:
    """Yield the last daily check's open and accepted findings, or that no check was read."""
    if readiness is None:
        yield from (
            "",
            "? No daily check was read, so approvers, custodians and the standby aren't covered.",
        )
        return
    yield from ("", f"Last check: {readiness.headline}")
    for finding in readiness.todo:
        yield from _format_cell("✗ Finding" if finding.stops else "⚠ Finding", finding.message)
        yield from _format_cell("  Remedy", finding.advice)
    for accepted in readiness.accepted:
        yield from _format_cell("· Finding", accepted.sentence)


def _choose_mark(row: LossForecast) -> str:
    """Return the symbol for a loss: ✗ if its recovery is blocked, ? if it couldn't be planned.

    Otherwise it is ✓, or ⚠ if there are risks, consumers left without a key or unchecked scopes, if
    the RTO would be missed, or if the auto-heal deadline isn't known to be met.
    """
    if row.state == BLOCKED:
        return "✗"
    if row.state == UNKNOWN:
        return "?"
    is_flawed = row.risks or row.left_behind or row.is_too_slow or not row.auto_heal_met
    return "⚠" if is_flawed or row.gaps else "✓"


def _format_unknowns(
    table: Forecast, readiness: HsmReadiness | None, verbose: bool
) -> Iterator[str]:
    """Yield each failed read with its remedy, and the other scopes that weren't checked.

    Those that the daily check reports are left out: `_format_findings` shows them.
    """
    reported_by_check: set[str] = set()
    if readiness:
        reported_by_check |= {finding.message for finding in readiness.todo}
        reported_by_check |= {accepted.finding.message for accepted in readiness.accepted}
    failed_reads = {read for unread in table.unread for read in unread.reads}
    unchecked_scopes = sorted(
        {gap for row in table.losses for gap in row.gaps} - failed_reads - reported_by_check
    )
    if unchecked_scopes or failed_reads - reported_by_check:
        yield from ("", "? What is unknown")
    for unread in table.unread:
        if reads := [read for read in unread.reads if read not in reported_by_check]:
            yield from _format_cell("Not read", _shorten(reads, verbose))
            yield from _format_cell("To settle it", unread.remedy)
    yield from _format_cell(
        "Unchecked", _shorten([with_remedy(gap) for gap in unchecked_scopes], verbose)
    )


def _shorten(texts: Sequence[str], verbose: bool) -> str:
    """Join texts into lines. Without `verbose`, only the first five and a count of the others."""
    if verbose or len(texts) <= _READS_SHOWN:
        return "\n".join(texts)
    hidden_note = f"{len(texts) - _READS_SHOWN} more; --verbose shows them"
    return "\n".join((*texts[:_READS_SHOWN], hidden_note))


def _format_cell(label: str, text: str) -> Iterator[str]:
    """Yield a text wrapped to the terminal's width, with the label before its first line."""
    width = max(shutil.get_terminal_size((100, 24)).columns - _LABEL_WIDTH, 40)
    wrapper = textwrap.TextWrapper(width, break_long_words=False, break_on_hyphens=False)
    lines = [line for part in text.splitlines() for line in wrapper.wrap(one_line(part))]
    for number, line in enumerate(lines):
        yield f"  {'' if number else label}".ljust(_LABEL_WIDTH) + line
