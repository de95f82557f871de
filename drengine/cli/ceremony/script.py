"""Print the script for a ceremony: `ceremony script`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from drengine.app.home import Home
from drengine.cli import output
from drengine.cli.ceremony import prompts
from drengine.cli.ceremony.prompts import FILE, STANDARD, class_option
from drengine.cli.ceremony.register import say_remarks

if TYPE_CHECKING:
    from drengine.ceremony.documents.domain import SecurityDomain
    from drengine.ceremony.documents.script import Script


@click.command("script")
@click.option("--sd-file", type=FILE, required=True, help="The security-domain file.")
@click.option("--runbook", default="mhsm-full-recovery", show_default=True, help="Name or path.")
@click.option("--request", type=FILE, help="The request of the open ceremony, to print its code.")
@click.option("--register", type=FILE, help="The custodian register, for names.")
@class_option
@click.option(
    "--out",
    type=FILE,
    required=True,
    help="FILE.html for printing, any other name for text, '-' for standard output.",
)
@output.output_option
def script_command(
    *,
    sd_file: Path,
    runbook: str,
    request: Path | None,
    register: Path | None,
    run_class: str | None,
    out: Path,
    output_format: str,
) -> int:
    """Write the script of a ceremony for printing: steps, roles, fields for time and initials."""
    from drengine.evidence.report.render import render_script  # noqa: PLC0415 - lazy for --help

    domain = prompts.read_domain(sd_file)
    script = _build_script(domain, runbook, request, register, prompts.chosen_class(run_class))
    html = out.suffix in (".html", ".htm")
    prompts.write_message(out, render_script(script, html=html).encode(), "the script")
    if output_format == "json" and out != STANDARD:
        output.emit("drengine/ceremony-script/v1", {"out": str(out), "steps": len(script.steps)})
    elif out != STANDARD:
        output.say(f"✓ {len(script.steps)} steps: {out}")
    return 0


def _build_script(
    domain: SecurityDomain,
    runbook: str,
    request: Path | None,
    register: Path | None,
    run_class: str,
) -> Script:
    from drengine.app.library import (  # noqa: PLC0415 - lazy for --help
        Library,
        catalogue,
        find_document,
    )
    from drengine.ceremony.documents.register import Register  # noqa: PLC0415 - lazy for --help
    from drengine.ceremony.documents.request import MAX_REQUEST_BYTES, parse_request  # noqa: PLC0415
    from drengine.ceremony.documents.script import make_script  # noqa: PLC0415 - lazy for --help
    from drengine.ceremony.register.store import read_register  # noqa: PLC0415 - lazy for --help

    open_request = None
    if request is not None:
        request_bytes = prompts.read_message(request, "the ceremony request", MAX_REQUEST_BYTES)
        open_request = parse_request(request_bytes.removesuffix(b"\n"))
    custodian_register = Register() if register is None else read_register(register)
    say_remarks(custodian_register)
    now_ms = Home.from_environment().clock().now_ms()
    enrolments = [custodian_register.of(x5t_256, now_ms) for x5t_256 in domain.custodians]
    names = ["" if enrolment is None else enrolment.name for enrolment in enrolments]
    if open_request is not None:
        names = [custodian.name for custodian in open_request.custodians]
    return make_script(
        Library(catalogue()).load(find_document(runbook)),
        run_class=open_request.run_class if open_request else run_class,
        required=domain.required,
        custodians=len(domain.custodians),
        names=names,
        request=open_request,
    )
