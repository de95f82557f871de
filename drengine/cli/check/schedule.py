"""The options of `drengine check` that set up, test and run the scheduled jobs."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from drengine.cli import output
from drengine.cli.options import options
from drengine.errors import StepFailed, UsageError

if TYPE_CHECKING:
    from drengine.app.kit.kit import Kit
    from drengine.app.schedule.write import Schedule
    from drengine.app.sign_in import SignIn

job_options = options(
    click.option(
        "--schedule",
        type=click.Choice(["systemd", "cron", "github"], case_sensitive=False),
        help="Write the daily job's files next to drengine.yaml, and print the commands that"
        " install them. With a standby, its refresh is a second job.",
    ),
    click.option("--overwrite", is_flag=True, help="With --schedule: also replace edited files."),
    click.option(
        "--test-notify",
        is_flag=True,
        help="Send a test message to each address in drengine.yaml, and one heartbeat.",
    ),
    click.option(
        "--refresh-standby",
        is_flag=True,
        help="Replace the standby's keys with the HSM's, under the approval that someone signed"
        " with 'drengine approval standing'.",
    ),
    click.option(
        "--if-due",
        is_flag=True,
        help="With --refresh-standby: only if the standby lacks a key version that is in use.",
    ),
)


def run_job_option(
    kit: Kit,
    sign_in: SignIn,
    job_key_ref: str,
    output_format: str,
    heartbeat: str,
    *,
    schedule: str | None,
    **flags: bool,
) -> int:
    """Do what one of `job_options` asks for, and return the exit code."""
    if bool(schedule) + flags["test_notify"] + flags["refresh_standby"] > 1:
        raise UsageError("give only one of --schedule, --test-notify and --refresh-standby")
    if flags["overwrite"] and not schedule:
        raise UsageError("--overwrite needs --schedule")
    if flags["if_due"] and not flags["refresh_standby"]:
        raise UsageError("--if-due needs --refresh-standby")
    if schedule:
        from drengine.app.schedule.write import write_schedule  # noqa: PLC0415 - not for --help

        written = write_schedule(kit, schedule, sign_in, job_key_ref, overwrite=flags["overwrite"])
        return _show_schedule(written, output_format)
    if flags["refresh_standby"]:
        return _refresh(kit, sign_in, output_format, if_due=flags["if_due"])
    return _test_notify(kit, heartbeat, output_format)


def _show_schedule(written: Schedule, output_format: str) -> int:
    return output.result(
        output_format,
        "drengine/schedule/v1",
        {"files": [*map(str, written.files)], "install": written.install, "notes": written.notes},
        *(f"✓ Wrote {path.name}" for path in written.files),
        *(f"⚠ {note}" for note in written.notes),
        "",
        "Nothing is installed yet. Next, run these commands in bash:",
        *written.install.splitlines(),
    )


def _test_notify(kit: Kit, heartbeat: str, output_format: str) -> int:
    from drengine.app.schedule.notify import send_test  # noqa: PLC0415 - not for --help

    results = send_test(kit, heartbeat)
    has_failed = any(why for _, why in results)
    output.result(
        output_format,
        "drengine/test-notify/v1",
        {"addresses": [{"to": name, "sent": not why, "why": why} for name, why in results]},
        *(f"✗ {name}: {why}" if why else f"✓ {name}: accepted" for name, why in results),
        "Next: correct the address or its secret; see 'drengine explain notifications'."
        if has_failed
        else "Next: confirm that the message has arrived.",
    )
    return StepFailed.exit_code if has_failed else 0


def _refresh(kit: Kit, sign_in: SignIn, output_format: str, *, if_due: bool) -> int:
    from drengine.app.schedule.refresh import refresh_standby  # noqa: PLC0415 - not for --help
    from drengine.cli.runs import foreground  # noqa: PLC0415 - as above
    from drengine.cli.terminal import Terminal  # noqa: PLC0415 - as above

    home, stop = foreground.home_for_driving(), foreground.StopOnSignals()
    kit = replace(kit, home=home, reporter=Terminal(home, quiet=output_format == "json"))
    if (result := refresh_standby(kit, sign_in, stop, if_due=if_due)) is None:
        line = "✓ No refresh is due: the standby has every key version that was found in use."
        return output.result(output_format, "drengine/refresh-due/v1", {"due": False}, line)
    code = foreground.exit_code(result, stop.exit_code)
    with home.open(only_reads=True) as store:
        foreground.show_result(store, result, code, output_format)
    return code
