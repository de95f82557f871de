"""Sign an approval for every nightly refresh of a standby: `drengine approval standing`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from drengine.app.home import Home
from drengine.app.kit.find import find_kit
from drengine.app.kit.options import KitOptions
from drengine.app.sign_in import SignIn
from drengine.cli import output
from drengine.cli.decisions.approve import reason_option
from drengine.cli.decisions.signer import check_keys, signer_of, signer_options
from drengine.cli.kit.options import kit_options
from drengine.cli.options import auth_option
from drengine.cli.terminal import Terminal
from drengine.model.times import utc_seconds
from drengine.shell import command

if TYPE_CHECKING:
    from drengine.app.decisions.standing import StandingRequest
    from drengine.azure.ports import AuthKind


@click.command("standing", short_help="Approve all refreshes of a standby HSM until a date.")
@click.argument("source_hsm", default="")
@click.argument("standby_hsm", default="")
@click.option(
    "--until",
    default="",
    metavar="UTC",
    help="Its last day, or a time: at most a year from now, which is the default with a kit.",
)
@click.option("--as", "name", help="Who approves; by default the current user.")
@click.option("--role", default="", help="The role of the approver that the gate asks for.")
@click.option(
    "--runbook",
    metavar="FILE",
    help="Your copy of the refresh runbook, if the schedule runs that one.",
)
@reason_option
@signer_options
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    help="Write it to this new file, and don't use a kit.",
)
@kit_options
@auth_option
@output.output_option
def standing_command(
    *,
    source_hsm: str,
    standby_hsm: str,
    until: str,
    name: str | None,
    role: str,
    runbook: str | None,
    reason: str,
    out: Path | None,
    kit: KitOptions,
    auth: AuthKind | None,
    output_format: str,
    **keys: Any,
) -> int:
    """Approve that STANDBY_HSM gets the keys of SOURCE_HSM again and again, until a date.

    Each refresh replaces every key and role of the standby, without asking a person. Only a
    refresh with a warning still asks. The approval is for this pair of HSMs and this version of the
    runbook mhsm-standby-refresh, or of your copy of it.

    With a kit, give no arguments: drengine asks for your passphrase, and stores the approval in the
    kit for the scheduled refresh. Without a kit, give both HSMs, --until, --role, a key and --out;
    that works without a network.

    To end it early, revoke the key that signed it, or stop the schedule.
    """
    from drengine.app.decisions.standing import StandingRequest, write_standing  # noqa: PLC0415 - loads the runbooks

    check_keys(**keys)
    request = StandingRequest(source_hsm, standby_hsm, until, role, name or "", reason, runbook)
    home = Home.from_environment()
    if out is None:
        located_kit = find_kit(home, kit, Terminal(home), source_hsm or "")
        if located_kit or not source_hsm:
            return _store_standing_in_kit(
                home, located_kit or kit, SignIn(auth), request, output_format, keys
            )
    required = {
        "SOURCE_HSM": source_hsm,
        "STANDBY_HSM": standby_hsm,
        "--until": until,
        "--role": role,
    }
    if out is None or not all(required.values()):
        missing = ", ".join(
            name for name, argument in {**required, "--out": out}.items() if not argument
        )
        raise click.UsageError(f"Missing {missing}. With a kit, leave out the HSMs and --out.")
    standing, keyid = write_standing(home, request, out, lambda: signer_of(**keys))
    until_text = utc_seconds(standing.expires_ms)
    next_command = command("drengine run PLAN --approvers FOLDER --standing {} --no-copy", out)
    facts = {"file": str(out), "by": standing.by, "until": until_text, "keyid": keyid}
    return output.result(
        output_format,
        "drengine/approval/v1",
        {**facts, **standing.inputs, "next": next_command},
        f"✓ {out}: {standing.by} approves until {until_text}",
        f"  that each refresh replaces all keys of {standby_hsm} by those of {source_hsm}",
        f"  {command('To check it: drengine approval show {} --trust FOLDER', out)}",
        f"Next, each night: {next_command}",
    )


def _store_standing_in_kit(
    home: Home,
    kit_choice: KitOptions,
    sign_in: SignIn,
    request: StandingRequest,
    output_format: str,
    keys: dict[str, Any],
) -> int:
    from drengine.app.kit.open import Use, open_kit  # noqa: PLC0415 - only with a kit
    from drengine.app.schedule.standing import approve_refreshes  # noqa: PLC0415 - as above
    from drengine.cli.kit.person import Person  # noqa: PLC0415 - as above

    person = Person(home, keys["passphrase"])
    with open_kit(home, kit_choice, sign_in, Use.CHANGE, Terminal(home)) as kit:
        standing, keyid = approve_refreshes(
            kit,
            replace(request, by=request.by or person.joined().name),
            lambda: signer_of(**keys) or person.signer(person.joined()),
        )
    until_text = utc_seconds(standing.expires_ms)
    return output.result(
        output_format,
        "drengine/approval/v1",
        {
            "kit": kit.address,
            "by": standing.by,
            "until": until_text,
            "keyid": keyid,
            **standing.inputs,
        },
        f"✓ {standing.by} approves each refresh of {kit.config.standby} until {until_text}",
        "The refresh reads the approval from the kit. The daily check says when to renew it.",
    )
