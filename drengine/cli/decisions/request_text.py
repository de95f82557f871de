"""Lay out the request of a gate for a terminal."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import click

from drengine.cli import output
from drengine.common.text import format_count, one_line
from drengine.engine.state.run import SECOND_PERSON
from drengine.runs.decisions.offline import RequestFile
from drengine.runs.decisions.question import request_lines

details_option = click.option(
    "--details", is_flag=True, help="Also show every signed fact, and the checks that passed."
)


def request_text(
    request: RequestFile,
    *,
    details: bool,
    notes: Iterable[str] = (),
    for_details: str = "--details",
) -> Iterator[str]:
    """Yield the lines of a gate's request for a terminal.

    The order is: heading, details if asked for, description, who must approve, warnings, the
    caller's notes, and the question. `for_details` is how the reader asks for the details.
    """
    asked = request.asked
    shown = request.shown
    prose = request.prose
    banner = output.banner(one_line(asked.run_class), lab=asked.lab)
    yield f"{banner}  {one_line(f'{asked.run} {asked.step}')}"
    if details:
        # Without the first line, which the heading above replaces.
        yield from [*request_lines(shown, "see the warning below")][1:]
        yield f"Request   record {asked.seq}, digest {asked.digest}"
    passed_count = sum(finding["severity"] == "ok" for finding in shown.get("findings", ()))
    roles = one_line(" or ".join(shown.get("roles", ()))) or "any approver"
    if shown.get(SECOND_PERSON):
        roles += ", and a second person"
    needs = f"  Needs {format_count(shown.get('approvals', 1), 'approval')} ({roles})"
    if passed_count:
        needs += f". {format_count(passed_count, 'check')} passed"
    if not details:
        needs += f"; {for_details} shows everything"
    lines = [*prose.lines_with_symbols(), *notes, prose.question]
    lines.insert(len(prose.lines), f"{needs}.")
    yield from lines
