"""Write a runbook to begin with: `drengine new`."""

from __future__ import annotations

import re
from pathlib import Path

import click

from drengine import __version__
from drengine.cli import output
from drengine.errors import InputError
from drengine.files import require_new, write_new
from drengine.installation import template_folder
from drengine.model.canonical import sha256_hex
from drengine.model.ids import STEP_ID
from drengine.shell import command


@click.command("new")
@click.argument("name", required=False)
@click.option("--extends", metavar="RUNBOOK", help="Add your steps to this shipped runbook.")
@click.option("--from", "source", metavar="RUNBOOK", help="Copy this shipped runbook.")
@output.output_option
def new_command(
    *, name: str | None, extends: str | None, source: str | None, output_format: str
) -> int:
    """Write NAME.yaml, a commented runbook to change, into the current folder.

    It is valid as it is, and no file is written over. It needs no code: people decide, bring
    files and notes, and commands run. With --extends, it adds steps to a shipped runbook and gets
    that runbook's later fixes. With --from, it is a full copy, which doesn't.

    \b
      drengine new move-dns
      drengine new our-recovery --extends mhsm-full-recovery
    """
    if extends and source:
        raise click.UsageError("Give either --extends or --from.")
    if name is None and not extends:
        raise click.UsageError("Missing argument 'NAME'.")
    if name is None:
        name = f"our-{str(extends).removeprefix('mhsm-')}"
    if not STEP_ID.fullmatch(name):
        raise InputError(
            f"{name[:64]!r} cannot be the name of a runbook: lower-case letters, digits and"
            " hyphens, a letter first; nothing was written",
            hint="drengine new move-dns",
        )
    path = Path(f"{name}.yaml")
    require_new(path, "the runbook", option="name")
    text = _extension_text(name, extends) if extends else _template_or_copy(name, source)
    write_new(path, text.encode(), "the runbook", mode=0o644)
    next_command = command("drengine validate {}", path)
    if output_format == "json":
        return output.emit("drengine/new-runbook/v1", {"file": str(path), "next": next_command})
    output.say(f"✓ {path}")
    output.say(f"Next: {next_command}   # after you changed it")
    return 0


def _extension_text(name: str, extends: str) -> str:
    """Return the text of a new runbook that adds steps to the shipped runbook `extends`."""
    from drengine.app.library import Library, catalogue  # noqa: PLC0415 - loads the document model

    last_step = [step for step in Library(catalogue()).shipped(extends).steps if not step.clean_up][
        -1
    ]
    text = (template_folder() / "extension.yaml").read_text("utf-8")
    place = last_step.phase or last_step.id
    return text.replace("NAME", name).replace("BASE", extends).replace("PLACE", place)


def _template_or_copy(name: str, source: str | None) -> str:
    """Return the text of a new runbook: a copy of the shipped `source`, or else the template."""
    if source is None:
        text = (template_folder() / "runbook.yaml").read_text("utf-8")
        return text.replace("NAME.yaml", f"{name}.yaml").replace("name: NAME", f"name: {name}")
    from drengine.app.library import find_shipped  # noqa: PLC0415 - loads the document model

    text = find_shipped(source).text.decode()
    digest = sha256_hex(text.encode())[:16]
    header = (
        f"# A copy of {source} of drengine {__version__} (digest {digest}).\n"
        "# Later versions do not change it. Keep the line above: `drengine lint` reads it.\n"
        "# drengine explain runbooks   the manual of this format\n"
    )
    return header + re.sub(r"^name: .*$", f"name: {name}", text, count=1, flags=re.MULTILINE)
