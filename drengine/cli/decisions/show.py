"""Show what an approver signs, or has signed, on the approver's own machine: `approval show`."""

from __future__ import annotations

from pathlib import Path

import click

from drengine.app.decisions.show import Shown, describe_signer, read_decision
from drengine.app.home import Home
from drengine.cli import output
from drengine.cli.decisions.request_text import details_option
from drengine.model.times import utc_seconds
from drengine.trust.approval import Standing
from drengine.trust.dsse import Envelope


@click.command("show")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--trust",
    type=click.Path(path_type=Path, file_okay=False),
    help="Your own trust folder, to check the signature.",
)
@details_option
@output.output_option
def show_command(*, file: Path, trust: Path | None, details: bool, output_format: str) -> int:
    """Show the decision in FILE and its code. Works without a network.

    If you decide with a passkey, the page comes from the operator's machine. So check it on your
    own machine. Before you sign, save the file that the page offers, and show it here: code and
    facts must be the same as on the page. After you signed, save the signed decision, and show it
    with your trust folder: this is what your passkey signed. It shows a standing approval, too.

    \b
      drengine approval show decision.json
      drengine approval show signed.json --trust trust/
    """
    decision = read_decision(file)
    if not isinstance(decision, Shown):
        return _show_standing(*decision, trust, output_format)
    payload = decision.approval
    signed_by = describe_signer(decision.envelope, payload.asked, payload.by, trust)
    if output_format == "json":
        facts = {"run": payload.asked.run, "step": payload.asked.step, "by": payload.by}
        facts |= {"decision": payload.decision, "code": decision.code, "signed": signed_by}
        return output.emit("drengine/approval-shown/v1", facts)
    output.say(output.banner(payload.asked.run_class, lab=payload.asked.lab))
    for line in decision.lines(details=details):
        output.say(line)
    output.say(f"Signed    {signed_by}")
    output.say(f"Code      {decision.code}")
    return 0


def _show_standing(
    envelope: Envelope, standing: Standing, trust: Path | None, output_format: str
) -> int:
    """Print what a standing approval allows, and until when."""
    # It belongs to no run. Only a passkey's signature needs one, and passkeys don't sign these.
    signed_by = describe_signer(envelope, None, standing.by, trust)
    runbook_name = standing.runbook["name"]
    until = utc_seconds(standing.expires_ms)
    if output_format == "json":
        facts = {"runbook": standing.runbook, "step": standing.step, "inputs": standing.inputs}
        facts |= {"by": standing.by, "until": until, "decision": "approve", "signed": signed_by}
        return output.emit("drengine/approval-shown/v1", {**facts, "lab": standing.lab})
    has_expired = standing.expires_ms < Home.from_environment().clock().now_ms()
    expiry_note = ": ENDED" if has_expired else ""
    lab_note = ", only in a lab" if standing.lab else ""
    lines = (
        f"Standing approval of {runbook_name} {standing.step}{lab_note}",
        *(f"For       {name} {text}" for name, text in sorted(standing.inputs.items())),
        f"Runbook   SHA-256 {standing.runbook['sha256']}",
        f"By        {standing.by} as {standing.role}",
        f"Reason    {standing.reason}",
        f"Counts    from {utc_seconds(standing.issued_ms)} until {until}{expiry_note}",
        f"Signed    {signed_by}",
    )
    for line in lines:
        output.say(" ".join(line.splitlines()))
    return 0
