"""List runbooks by situation, or show one in words: `drengine runbooks`."""

from __future__ import annotations

import shutil
import textwrap
from dataclasses import asdict
from pathlib import Path

import click

from drengine.cli import output
from drengine.shell import command
from drengine.text import one_line


@click.command("runbooks")
@click.argument("runbook", required=False)
@click.option(
    "-o",
    "--output",
    "output_format",
    type=click.Choice(["text", "json", "markdown", "mermaid"]),
    default="text",
    show_default=True,
    help="The format of the result. markdown and mermaid need a RUNBOOK.",
)
def runbooks_command(*, runbook: str | None, output_format: str) -> int:
    """List all runbooks by situation, or show one in words.

    The list has the shipped runbooks and those in the current folder. RUNBOOK is a name or a file.
    It is shown for review: who decides, what can't be undone, and every phase, step and check,
    including those of its children. The ids in brackets are those that an extension can name. No
    inputs and no sign-in are needed.

    'drengine explain NAME' prints the page of a shipped one. 'drengine new NAME' writes one of
    your own.

    \b
    Examples:
      drengine runbooks mhsm-full-recovery
      drengine runbooks our-recovery.yaml -o markdown > review.md
    """
    if runbook is not None:
        return _print_runbook(runbook.strip(), output_format)
    if output_format not in ("text", "json"):
        raise click.UsageError(f"-o {output_format} shows one runbook: give its name or file.")
    from drengine.app.runbooks.listing import runbooks_in  # noqa: PLC0415 - loads the document model

    runbooks = runbooks_in(Path.cwd())
    if output_format == "json":
        return output.emit(
            "drengine/runbooks/v1",
            {"runbooks": [asdict(listed_runbook) for listed_runbook in runbooks]},
        )
    width = max(len(listed_runbook.runbook) for listed_runbook in runbooks)
    for shipped in (True, False):
        rows = [listed_runbook for listed_runbook in runbooks if listed_runbook.shipped is shipped]
        if rows and not shipped:
            output.say()
            output.say(output.styled("In this folder", bold=True))
        for listed_runbook in rows:
            error = f": {listed_runbook.error}" if listed_runbook.error else ""
            output.say(
                f"{listed_runbook.runbook:{width}}  {one_line(listed_runbook.situation + error)}"
            )
    output.talk("\nNext: " + command("drengine runbooks NAME   # its steps, approvals and checks"))
    return 0


def _print_runbook(runbook: str, output_format: str) -> int:
    from drengine.app.runbooks import show  # noqa: PLC0415 - loads the actions

    description = show.description_of(runbook)
    if output_format == "json":
        return output.emit("drengine/runbook-description/v1", asdict(description))
    if output_format != "text":
        render = show.markdown if output_format == "markdown" else show.mermaid
        output.say("\n".join(render(description)))
        return 0
    width = min(shutil.get_terminal_size((100, 24)).columns, 100)
    wrapper = textwrap.TextWrapper(width, break_long_words=False, break_on_hyphens=False)
    for index, (depth, text) in enumerate(show.outline(description)):
        wrapper.initial_indent = ("", "  ", "      ", "        - ")[depth]
        wrapper.subsequent_indent = ("", "    ", "        ", "          ")[depth]
        if index and not depth:
            output.say()
        output.say(output.styled(wrapper.fill(text), bold=not depth))
    output.talk(
        "\nNext: " + command("drengine runbooks {} -o markdown   # a page to share", runbook)
    )
    return 0
